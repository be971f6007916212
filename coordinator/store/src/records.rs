//! The applied state as records in sled: a cache that can always be rebuilt.
//!
//! sled 0.34 can lose acknowledged writes in a power failure (it calls `sync_file_range`, which
//! flushes neither the disk's cache nor the file's metadata), and its files may be unreadable
//! afterwards. So this module does not rely on them:
//!
//! - Records are written in one atomic batch with the index up to which they are applied.
//! - The batch includes the caller's digest of its state. After loading the records, the caller
//!   compares digests; a difference is treated like any other corruption.
//! - A folder that is missing, damaged, from another format or cluster, ahead of the log or behind
//!   the snapshot is not an error but [`Opened::Vacant`]: the caller rebuilds it from snapshot and
//!   log.
//! - The log does not depend on it: it is compacted up to snapshots only.
//!
//! sled reports some corruption by panicking. Panics are caught around every call and treated as
//! corruption; the panic hook still prints its message. The caller should call
//! [`RecordStore::flush`] after each snapshot and before the process ends.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error as ThisError;

use crate::files::{is_full, sync_dir};
use crate::types::{ClusterId, Index};

mod database;
mod keys;

use database::Database;
use keys::{Stamp, record_key, split_key};

/// sled's cache size in bytes. It can be small, because records are only read at start.
const CACHE_BYTES: u64 = 8 << 20;

/// How often sled's flush thread runs. It also moves the last live pages out of old segments, which
/// writes alone do too slowly to keep the file from growing. It runs rarely, because its fsync
/// competes with that of the log.
const CLEANUP_INTERVAL_MILLIS: u64 = 10_000;

/// Records per batch while rebuilding.
const REBUILD_BATCH: usize = 1000;

/// sled's threads keep a store's files open for a moment after it was dropped, so that opening the
/// same folder again fails. If it fails for longer than this, another process has locked it.
const LOCK_ATTEMPTS: u32 = 200;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// sled's message for a locked folder. sled does not preserve the error kind.
const LOCK_ERROR_TEXT: &str = "could not acquire lock";

/// A table number, defined by the caller.
pub type TableId = u8;

/// One record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The table that holds the record.
    pub table: TableId,
    /// The key within the table.
    pub key: Bytes,
    /// The encoded value.
    pub value: Bytes,
}

/// One change of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordWrite {
    /// The table that holds the record.
    pub table: TableId,
    /// The key within the table.
    pub key: Bytes,
    /// The new value; `None` deletes.
    pub value: Option<Bytes>,
}

/// The position up to which records are applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The last applied entry.
    pub index: Index,
    /// The caller's digest of the state after that entry.
    pub digest: Bytes,
}

/// The range that the log covers. Records are usable if they are applied up to an entry in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRange {
    /// The snapshot that a rebuild would start from.
    pub snapshot: Index,
    /// The last entry of the log.
    pub last: Index,
}

/// Why records have to be rebuilt, which happens automatically.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum Rebuild {
    /// There are no records yet.
    #[error("there are no applied records yet")]
    Missing,
    /// The records cannot be read completely.
    #[error("the applied records are damaged: {0}")]
    Damaged(String),
    /// Written by a version with another format.
    #[error(
        "the applied records have format {found}, and this version uses {}",
        keys::FORMAT_VERSION
    )]
    Format {
        /// The format version of the records.
        found: u32,
    },
    /// The records belong to another cluster.
    #[error("the applied records belong to cluster {0}")]
    Cluster(ClusterId),
    /// The records include entries that the log does not have.
    #[error(
        "the records are applied up to entry {applied}, ahead of the log, which ends at {last}"
    )]
    Ahead {
        /// The last applied entry.
        applied: Index,
        /// The last entry of the log.
        last: Index,
    },
    /// The snapshot is newer than the records.
    #[error("the records are applied up to entry {applied}, and the snapshot to {snapshot}")]
    Behind {
        /// The last applied entry.
        applied: Index,
        /// The index of the snapshot.
        snapshot: Index,
    },
}

/// Why records cannot be written. The caller can continue without them and rebuild them later.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The disk is full.
    #[error("the disk of {} is full; free some space there", .0.display())]
    DiskFull(PathBuf),
    /// An error from sled or the file system.
    #[error("cannot {action} the applied records in {}: {what}", dir.display())]
    Failed {
        /// The operation that failed.
        action: &'static str,
        /// The records' folder.
        dir: PathBuf,
        /// The error message.
        what: String,
    },
}

/// The result of opening a folder.
#[derive(Debug)]
pub enum Opened {
    /// Usable records, and the position up to which they are applied.
    Ready(RecordStore, Applied),
    /// The records must be rebuilt, and why.
    Vacant(RebuildTarget, Rebuild),
}

/// A folder without usable records.
#[derive(Debug)]
pub struct RebuildTarget {
    dir: PathBuf,
    cluster: ClusterId,
}

/// The applied records of one member.
#[derive(Debug)]
pub struct RecordStore {
    db: Database,
    dir: PathBuf,
    cluster: ClusterId,
}

impl RecordStore {
    /// Opens the records in a folder. `log_range` is the range that snapshot and log cover.
    ///
    /// # Errors
    /// If the folder cannot be used at all, for example because another process has locked it.
    pub fn open(dir: &Path, cluster: ClusterId, log_range: LogRange) -> Result<Opened, Error> {
        let vacant = |reason| {
            let rebuild_target = RebuildTarget { dir: dir.to_owned(), cluster };
            Ok(Opened::Vacant(rebuild_target, reason))
        };
        if !dir.exists() {
            return vacant(Rebuild::Missing);
        }

        let store = match Self::open_db(dir, cluster) {
            Ok(store) => store,
            Err(SledError::Damage(what)) => return vacant(Rebuild::Damaged(what)),
            Err(error) => return Err(error.during("open", dir)),
        };

        let stamp = match catch_sled(|| store.db.get(keys::STAMP_KEY)) {
            Ok(Some(bytes)) => Stamp::read(&bytes),
            Ok(None) => return vacant(Rebuild::Damaged("a rebuild was not finished".into())),
            Err(error) => return vacant(Rebuild::Damaged(error.text())),
        };

        let Some(stamp) = stamp else {
            return vacant(Rebuild::Damaged("its stamp is invalid".into()));
        };
        if stamp.version != keys::FORMAT_VERSION {
            return vacant(Rebuild::Format { found: stamp.version });
        }
        if stamp.cluster != cluster {
            return vacant(Rebuild::Cluster(stamp.cluster));
        }

        let applied = stamp.applied.index;
        let LogRange { snapshot, last } = log_range;
        if applied > last {
            return vacant(Rebuild::Ahead { applied, last });
        }
        if applied < snapshot {
            return vacant(Rebuild::Behind { applied, snapshot });
        }

        Ok(Opened::Ready(store, stamp.applied))
    }

    /// Visits every record, ordered by table and key.
    ///
    /// # Errors
    /// [`Rebuild::Damaged`]: the records visited so far must not be used.
    pub fn load(&self, mut visit: impl FnMut(Record)) -> Result<(), Rebuild> {
        let scan = || {
            for item in self.db.scan_prefix([keys::RECORD_PREFIX]) {
                let (key, value) = item?;
                let Some((table, key)) = split_key(&key) else {
                    return Ok(false);
                };
                let key = Bytes::copy_from_slice(key);
                let value = Bytes::copy_from_slice(&value);
                visit(Record { table, key, value });
            }
            Ok(true)
        };
        match catch_sled(scan) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Rebuild::Damaged("a key without a table".into())),
            Err(error) => Err(Rebuild::Damaged(error.text())),
        }
    }

    /// Atomically writes the records of one or more entries, and the position up to which they are
    /// applied.
    ///
    /// # Errors
    /// See [`Error`]; the records are unchanged.
    pub fn apply(&self, writes: &[RecordWrite], applied: &Applied) -> Result<(), Error> {
        let mut batch = sled::Batch::default();
        for write in writes {
            let key = record_key(write.table, &write.key);
            match &write.value {
                Some(value) => batch.insert(key, &value[..]),
                None => batch.remove(key),
            }
        }
        batch.insert(keys::STAMP_KEY, self.stamp(applied));
        catch_sled(|| self.db.apply_batch(batch)).map_err(|error| error.during("write", &self.dir))
    }

    /// Syncs everything written so far, as far as sled and an additional fdatasync can.
    pub fn flush(&self) -> Result<(), Error> {
        catch_sled(|| self.db.flush()).map_err(|error| error.during("flush", &self.dir))?;
        // sled stores everything but large values in this file, and does not fsync it.
        let synced = fs::File::open(self.dir.join("db")).and_then(|file| file.sync_data());
        synced.map_err(|error| failed("flush", &self.dir, error.to_string()))
    }

    /// Discards the records so that they can be rebuilt, for example because the digest of the
    /// loaded state does not match.
    pub fn discard(self) -> RebuildTarget {
        RebuildTarget { dir: self.dir, cluster: self.cluster }
    }

    fn open_db(dir: &Path, cluster: ClusterId) -> Result<Self, SledError> {
        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(CACHE_BYTES)
            .flush_every_ms(Some(CLEANUP_INTERVAL_MILLIS))
            .mode(sled::Mode::LowSpace);
        let mut attempts = LOCK_ATTEMPTS;
        loop {
            match catch_sled(|| config.open()) {
                Err(SledError::Failure(what)) if what.contains(LOCK_ERROR_TEXT) && attempts > 0 => {
                    attempts -= 1;
                    // sled does not report when its threads have closed the files.
                    std::thread::park_timeout(LOCK_RETRY_INTERVAL);
                }
                result => {
                    return Ok(Self { db: Database::new(result?), dir: dir.to_owned(), cluster });
                }
            }
        }
    }

    /// Encodes the stamp: the record that holds the format version, the cluster and the applied
    /// position.
    fn stamp(&self, applied: &Applied) -> Vec<u8> {
        Stamp { version: keys::FORMAT_VERSION, cluster: self.cluster, applied: applied.clone() }
            .to_bytes()
    }
}

impl RebuildTarget {
    /// Deletes the folder and writes all records again. After a crash in between,
    /// [`RecordStore::open`] requests another rebuild.
    pub fn rebuild(
        self,
        records: impl IntoIterator<Item = Record>,
        applied: &Applied,
    ) -> Result<RecordStore, Error> {
        let Self { dir, cluster } = self;
        let io = |error: std::io::Error| {
            if is_full(&error) {
                Error::DiskFull(dir.clone())
            } else {
                failed("replace", &dir, error.to_string())
            }
        };
        if dir.exists() {
            fs::remove_dir_all(&dir).map_err(io)?;
        }
        if let Some(parent) = dir.parent().filter(|parent| parent.is_dir()) {
            sync_dir(parent).map_err(|error| failed("replace", &dir, error.to_string()))?;
        }

        let store =
            RecordStore::open_db(&dir, cluster).map_err(|error| error.during("create", &dir))?;
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut batch = sled::Batch::default();
            for record in records.by_ref().take(REBUILD_BATCH) {
                batch.insert(record_key(record.table, &record.key), &record.value[..]);
            }
            catch_sled(|| store.db.apply_batch(batch))
                .map_err(|error| error.during("rebuild", &dir))?;
        }

        // The stamp is written last: without it the rebuild counts as unfinished.
        store.apply(&[], applied)?;
        store.flush()?;
        Ok(store)
    }
}

/// An error from sled.
enum SledError {
    /// The files are corrupt.
    Damage(String),
    /// Another error; the files may be intact.
    Failure(String),
    /// The disk is full.
    Full,
}

impl SledError {
    fn text(self) -> String {
        match self {
            Self::Damage(text) | Self::Failure(text) => text,
            Self::Full => "the disk is full".to_owned(),
        }
    }

    fn during(self, action: &'static str, dir: &Path) -> Error {
        match self {
            Self::Full => Error::DiskFull(dir.to_owned()),
            error => failed(action, dir, error.text()),
        }
    }
}

/// Calls sled, treating a panic as corruption. The call shares no state with us, so a panic cannot
/// leave any half changed.
fn catch_sled<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, SledError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(error))) if is_full(&error) => Err(SledError::Full),
        Ok(Err(sled::Error::Io(error))) => match error.kind() {
            std::io::ErrorKind::UnexpectedEof | std::io::ErrorKind::InvalidData => {
                Err(SledError::Damage(error.to_string()))
            }
            _ => Err(SledError::Failure(error.to_string())),
        },
        Ok(Err(error)) => Err(SledError::Damage(error.to_string())),
        Err(panic) => {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied());
            Err(SledError::Damage(text.unwrap_or("sled panicked").to_owned()))
        }
    }
}

fn failed(action: &'static str, dir: &Path, what: String) -> Error {
    Error::Failed { action, dir: dir.to_owned(), what }
}

#[cfg(test)]
mod tests;
