//! Snapshots: files that are written atomically.
//!
//! ```text
//!   snapshots/00000000000000001234-00000000000000000007.snap        index-term
//!   +------------------------------+--------------------------+-----+------------------------+
//!   | head: magic, version, crc32, | chunk: length, crc32,    | ... | end: length 0, crc32,  |
//!   | cluster, position, meta      | up to 256 KiB of state   |     | total bytes, crc32 of  |
//!   |                              |                          |     | the whole state        |
//!   +------------------------------+--------------------------+-----+------------------------+
//! ```
//!
//! - A snapshot is written under a temporary name, synced and renamed; then its directory is
//!   synced. Only then may the log be compacted up to it.
//! - The newest two are kept, and always the newest one that the log continues from. A damaged file
//!   is skipped with a warning, and an older one is used if the log reaches back to it.
//! - A snapshot from a leader is ahead of the log until the log is reset to it.

mod format;
mod reader;
mod writer;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tracing::warn;

use crate::error::Error;
use crate::files::{list, make_dir, sync_dir};
use crate::types::{ClusterId, Index, Position, Term};

pub use reader::SnapshotReader;
pub use writer::SnapshotWriter;

/// How many snapshots are kept.
const RETAINED_SNAPSHOTS: usize = 2;

const SUFFIX: &str = "snap";

/// Describes a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry that it includes.
    pub at: Position,
    /// Data that the caller needs before it reads the state, such as the membership. At most 1 MiB.
    pub meta: Bytes,
}

/// The snapshots of one member. Clones share them, so that one thread can write a snapshot while
/// another appends to the log.
#[derive(Debug, Clone)]
pub struct Snapshots {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    cluster: ClusterId,
    catalog: Mutex<Catalog>,
}

#[derive(Debug, Default)]
struct Catalog {
    /// Durable snapshots, oldest first.
    files: BTreeMap<Position, PathBuf>,
    /// The snapshot that the log continues from. It is never deleted.
    anchor: Option<Position>,
    /// No snapshot before this index is kept, even if it is still being written or received.
    floor: Index,
}

impl Snapshots {
    pub(crate) fn open(dir: &Path, cluster: ClusterId) -> Result<Self, Error> {
        make_dir(dir)?;
        let mut catalog = Catalog::default();
        for path in list(dir)? {
            match position(&path) {
                Some(at) => drop(catalog.files.insert(at, path)),
                // An incomplete file from before a crash.
                None if path.extension().is_some_and(|suffix| suffix == "tmp") => {
                    fs::remove_file(&path).map_err(Error::io("remove", &path))?;
                }
                None => {}
            }
        }
        let shared = Shared { dir: dir.to_owned(), cluster, catalog: Mutex::new(catalog) };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Starts to write a snapshot.
    ///
    /// # Errors
    /// [`Error::DiskFull`] or another I/O error.
    pub fn begin(&self, meta: &SnapshotMeta) -> Result<SnapshotWriter, Error> {
        SnapshotWriter::begin(self.clone(), meta)
    }

    /// Opens a snapshot to read its state.
    ///
    /// # Errors
    /// If there is none at this position, or its head is damaged.
    pub fn read(&self, at: Position) -> Result<SnapshotReader, Error> {
        SnapshotReader::open(&self.path(at), self.shared.cluster)
    }

    /// The positions of the durable snapshots, oldest first.
    pub fn positions(&self) -> Vec<Position> {
        self.lock().files.keys().copied().collect()
    }

    /// Finds the newest snapshot that matches the log and is completely intact, and makes it the
    /// anchor. It is kept until the log moves to a newer one.
    pub(crate) fn anchor(
        &self,
        is_in_log: impl Fn(Position) -> bool,
    ) -> Result<Option<SnapshotMeta>, Error> {
        for at in self.positions().into_iter().rev().filter(|at| is_in_log(*at)) {
            match self.read(at).and_then(SnapshotReader::verify) {
                Ok(meta) => {
                    self.lock().anchor = Some(at);
                    return Ok(Some(meta));
                }
                Err(
                    error @ (Error::DamagedSnapshot { .. }
                    | Error::Io { .. }
                    | Error::NewerFormat { .. }),
                ) => {
                    warn!(%error, "skipped a snapshot; trying an older one");
                    self.lock().files.remove(&at);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The newest durable snapshot that matches the log, without reading the file again.
    pub(crate) fn newest(&self, is_in_log: impl Fn(Position) -> bool) -> Option<Position> {
        self.positions().into_iter().rev().find(|at| is_in_log(*at))
    }

    /// Records that the log now continues from this snapshot.
    pub(crate) fn set_anchor(&self, at: Position) {
        self.lock().anchor = Some(at);
        self.prune();
    }

    /// Deletes the snapshots before `index`, including damaged ones.
    pub(crate) fn delete_before(&self, index: Index) -> Result<(), Error> {
        let mut catalog = self.lock();
        catalog.floor = index;
        for path in list(&self.shared.dir)? {
            if let Some(at) = position(&path).filter(|at| at.index < index) {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
                catalog.files.remove(&at);
            }
        }
        sync_dir(&self.shared.dir)
    }

    fn path(&self, at: Position) -> PathBuf {
        self.shared.dir.join(format!("{:020}-{:020}.{SUFFIX}", at.index.0, at.term.0))
    }

    /// Adds a snapshot that has become durable.
    fn register(&self, at: Position, path: PathBuf) {
        self.lock().files.insert(at, path);
        self.prune();
    }

    fn prune(&self) {
        let mut catalog = self.lock();
        let surplus = catalog.files.len().saturating_sub(RETAINED_SNAPSHOTS);
        let below_floor = catalog.files.keys().filter(|at| at.index < catalog.floor).count();
        let surplus = surplus.max(below_floor);
        let anchor = catalog.anchor;
        let old: Vec<_> =
            catalog.files.keys().copied().take(surplus).filter(|at| Some(*at) != anchor).collect();
        for at in old {
            let Some(path) = catalog.files.get(&at) else { continue };
            // If the removal is not durable, the file is removed again after the next start.
            match fs::remove_file(path) {
                Ok(()) => drop(catalog.files.remove(&at)),
                Err(error) => {
                    warn!(path = %path.display(), %error, "cannot delete an old snapshot")
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Catalog> {
        self.shared.catalog.lock().expect("nothing that holds this lock panics")
    }
}

/// The position in a snapshot's file name.
fn position(path: &Path) -> Option<Position> {
    if path.extension()? != SUFFIX {
        return None;
    }
    let (index, term) = path.file_stem()?.to_str()?.split_once('-')?;
    Some(Position::new(Index(index.parse().ok()?), Term(term.parse().ok()?)))
}

#[cfg(test)]
mod tests;
