//! The store of one member: its log and its snapshots.

use std::path::{Path, PathBuf};

use thiserror::Error as ThisError;

use crate::error::Error;
use crate::files::make_dir;
use crate::lock::DirLock;
use crate::snapshot::{SnapshotMeta, Snapshots};
use crate::types::{Batch, ClusterId, Entry, HardState, Index, Position};
use crate::wal::{MIN_SEGMENT_BYTES, TornWrite, Wal};

/// A store's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The cluster that the directory belongs to.
    pub cluster: ClusterId,
    /// The size of a log segment in bytes; a multiple of 4096. There are up to four on disk even if
    /// the log is almost empty.
    pub segment_bytes: u64,
}

/// Invalid options.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
#[error(
    "store options: `segment_bytes` is {0} and must be a multiple of {MIN_SEGMENT_BYTES}, at most \
     1 GiB"
)]
pub struct OptionsError(u64);

/// A member's state at start, read from disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The last hard state that was written.
    pub hard_state: HardState,
    /// The position before the first entry.
    pub base: Position,
    /// All entries after the base, without a gap.
    pub entries: Vec<Entry>,
    /// The newest intact snapshot that matches the log, between base and last entry.
    pub snapshot: SnapshotMeta,
    /// A torn write that was cut off the end. It was never acknowledged.
    pub cut: Option<TornWrite>,
}

/// The log and the snapshots of one member. All calls are blocking; only one process can open a
/// directory.
///
/// ```text
///   <dir>/LOCK          held while the store is open
///   <dir>/wal/          segments of the log, see the module `wal`
///   <dir>/snapshots/    see the module `snapshot`
/// ```
#[derive(Debug)]
pub struct LogStore {
    dir: PathBuf,
    wal: Wal,
    snapshots: Snapshots,
    _lock: DirLock,
}

impl Options {
    /// The default options for a cluster.
    pub fn new(cluster: ClusterId) -> Self {
        Self { cluster, segment_bytes: 16 << 20 }
    }

    /// Checks the options.
    ///
    /// # Errors
    /// Fails if `segment_bytes` is invalid.
    pub fn validate(&self) -> Result<(), OptionsError> {
        let bytes = self.segment_bytes;
        let is_valid = bytes >= MIN_SEGMENT_BYTES
            && bytes.is_multiple_of(MIN_SEGMENT_BYTES)
            && bytes <= 1 << 30;
        if is_valid { Ok(()) } else { Err(OptionsError(bytes)) }
    }
}

impl LogStore {
    /// Opens a directory, and creates it if it is missing. A new one has no recovered state and
    /// needs [`LogStore::bootstrap`].
    ///
    /// # Errors
    /// If another process uses it, it belongs to another cluster or a newer version, it is damaged,
    /// or an I/O error occurs. See [`Error`].
    pub fn open(dir: &Path, options: &Options) -> Result<(Self, Option<Recovered>), Error> {
        options.validate().map_err(|error| Error::Refused(error.to_string()))?;
        make_dir(dir)?;
        let lock = DirLock::acquire(dir)?;
        let cluster = options.cluster;
        let wal_dir = dir.join("wal");
        let snapshots = Snapshots::open(&dir.join("snapshots"), cluster)?;
        if !wal_dir.exists() && !snapshots.positions().is_empty() {
            return Err(Error::LogMissing { dir: dir.to_owned() });
        }

        let (wal, found) = Wal::open(&wal_dir, cluster, options.segment_bytes)?;
        let store = Self { dir: dir.to_owned(), wal, snapshots, _lock: lock };
        if !found.is_initialized {
            return Ok((store, None));
        }

        let snapshot = store.snapshots.anchor(|at| store.is_in_log(at))?;
        let snapshot = snapshot.ok_or_else(|| Error::NoSnapshot {
            dir: dir.to_owned(),
            base: store.wal.base().index,
            last: store.wal.last().index,
        })?;

        let recovered = Recovered {
            hard_state: found.hard_state,
            base: store.wal.base(),
            entries: found.entries.into(),
            snapshot,
            cut: found.cut,
        };

        Ok((store, Some(recovered)))
    }

    /// Initialises the log of a new member with a snapshot of its initial state.
    ///
    /// # Errors
    /// As [`LogStore::append`]; refused if the log is already initialised.
    pub fn bootstrap(
        &mut self,
        meta: &SnapshotMeta,
        state: &[u8],
        hard_state: HardState,
    ) -> Result<(), Error> {
        if self.wal.is_initialized() {
            let dir = self.dir.display();
            return Err(Error::Refused(format!("{dir} already has the log of a member")));
        }
        let mut writer = self.snapshots.begin(meta)?;
        writer.add(state)?;
        let reset = Some(writer.finish()?);
        self.append(&Batch { reset, hard_state: Some(hard_state), ..Batch::default() })
    }

    /// Writes a batch.
    ///
    /// # Errors
    /// After [`Error::DiskFull`] the log is unchanged and the call can be retried. After any other
    /// error but [`Error::Refused`] the store stops, and the process has to restart to see what was
    /// written.
    pub fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        if let Some(to) = batch.reset
            && !self.snapshots.positions().contains(&to)
        {
            return Err(Error::NoDurableSnapshot { to, newest: None });
        }
        self.wal.append(batch)?;
        if let Some(at) = batch.reset {
            self.snapshots.set_anchor(at);
        }
        Ok(())
    }

    /// Compacts the log up to and including `to`, at most up to the newest durable snapshot.
    /// Keeping some entries before that snapshot avoids sending it to slow followers. Does nothing
    /// if the log is already compacted that far.
    ///
    /// # Errors
    /// [`Error::NoDurableSnapshot`], and as [`LogStore::append`].
    pub fn compact(&mut self, to: Index) -> Result<(), Error> {
        let newest = self.snapshots.newest(|at| self.is_in_log(at));
        match newest {
            Some(newest) if to <= newest.index => {
                self.wal.compact(to)?;
                self.snapshots.set_anchor(newest);
                Ok(())
            }
            _ => {
                let term = self.wal.term_at(to).unwrap_or_default();
                Err(Error::NoDurableSnapshot { to: Position::new(to, term), newest })
            }
        }
    }

    /// Continues the log in a new segment. Once it is compacted up to the current last entry, no
    /// segment holds anything that was written before.
    ///
    /// # Errors
    /// As [`LogStore::append`].
    pub fn start_segment(&mut self) -> Result<(), Error> {
        self.wal.start_segment()
    }

    /// Deletes the compacted segments, and the snapshots before `index`, to which the log must have
    /// been compacted.
    ///
    /// # Errors
    /// A file cannot be deleted. The call can be repeated.
    pub fn delete_obsolete(&mut self, index: Index) -> Result<(), Error> {
        if index > self.wal.base().index {
            return Err(Error::Refused(format!("the log is not compacted up to {index}")));
        }
        self.wal.try_delete_compacted()?;
        self.snapshots.delete_before(index)
    }

    /// The snapshots, which can be read and written concurrently with the log.
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    /// The position before the first entry.
    pub fn base(&self) -> Position {
        self.wal.base()
    }

    /// The size of the log in bytes, without preallocated segments.
    pub fn bytes(&self) -> u64 {
        self.wal.bytes()
    }

    /// The size of the largest entry that can be appended without free space on the disk.
    pub fn preallocated_bytes(&self) -> u64 {
        self.wal.preallocated_bytes()
    }

    /// Starts to replace the preallocated space that was used while the disk was full. Returns
    /// `false` if the disk still has no room for it.
    pub fn preallocate(&self) -> bool {
        self.wal.preallocate()
    }

    /// The position of the last entry.
    pub fn last(&self) -> Position {
        self.wal.last()
    }

    /// Whether the log has, or had, an entry with this index and term.
    fn is_in_log(&self, at: Position) -> bool {
        self.wal.term_at(at.index) == Some(at.term)
    }
}
