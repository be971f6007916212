//! Errors of log and snapshots.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error as ThisError;

use crate::types::{ClusterId, Index, Position};

/// Why the log or a snapshot could not be read or written.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The disk is full. Nothing was written: the log is unchanged, and retrying later is safe.
    #[error(
        "the disk of {} is full: {needed} bytes are needed and {free} are free; free some space \
         there, and the member will continue",
        dir.display()
    )]
    DiskFull {
        /// The directory on the full disk.
        dir: PathBuf,
        /// How much is needed, in bytes.
        needed: u64,
        /// How much is available, in bytes.
        free: u64,
    },
    /// An fsync failed. Earlier writes may or may not be on disk, and the kernel may have dropped
    /// the dirty pages, so that a second fsync would succeed without writing anything (Rebello et
    /// al., "Can Applications Recover from fsync Failures?", USENIX ATC 2020). So it is never
    /// repeated: the process must end, and reads the disk at its next start.
    #[error(
        "cannot make {} durable: {source}; check the disk, then start this member again",
        path.display()
    )]
    SyncFailed {
        /// The file that could not be synced.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// After an earlier error the contents of the disk are unknown.
    #[error("the log has stopped after an earlier error; start this member again")]
    Stopped,
    /// Another I/O error.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "{} is in use by {}; stop it first, or use another directory for this member",
        dir.display(),
        holder(*pid)
    )]
    Locked {
        /// The locked directory.
        dir: PathBuf,
        /// That process, if known.
        pid: Option<u32>,
    },
    /// The log is corrupt. Truncating it there would lose acknowledged entries.
    #[error(
        "the log is damaged: {} at byte {offset}: {what}. This is not a torn write from a crash. \
         Do not delete single files: restore the directory from a backup, or, if the other \
         members are healthy, remove this member, empty the directory and add it again",
        file.display()
    )]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The position in the file, in bytes.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// Written by a newer version.
    #[error(
        "{} has format {found}, and this version reads up to {supported}: start it with the newer \
         version of Muster that wrote it",
        file.display()
    )]
    NewerFormat {
        /// The file with the newer format.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest supported version.
        supported: u32,
    },
    /// A file belongs to another cluster.
    #[error(
        "{} belongs to cluster {found}, and this member to {expected}: check its data directory",
        file.display()
    )]
    WrongCluster {
        /// The file of the other cluster.
        file: PathBuf,
        /// The cluster ID in the file.
        found: ClusterId,
        /// The cluster ID in the configuration.
        expected: ClusterId,
    },
    /// There are snapshots but no log.
    #[error(
        "{} has snapshots but no log: its files were deleted or moved. Restore them, or, if the \
         other members are healthy, remove this member, empty the directory and add it again",
        dir.display()
    )]
    LogMissing {
        /// The store's directory.
        dir: PathBuf,
    },
    /// No snapshot matches the log.
    #[error(
        "{} has no intact snapshot between entries {base} and {last}, the first and last of its \
         log. Restore one from a backup, or, if the other members are healthy, remove this \
         member, empty the directory and add it again",
        dir.display()
    )]
    NoSnapshot {
        /// The store's directory.
        dir: PathBuf,
        /// The start of the log.
        base: Index,
        /// The end of the log.
        last: Index,
    },
    /// A snapshot file is damaged; others may be intact.
    #[error("the snapshot {} is damaged: {what}", file.display())]
    DamagedSnapshot {
        /// The damaged file.
        file: PathBuf,
        /// A description of the damage.
        what: &'static str,
    },
    /// The caller's request is invalid, which is a bug. Nothing was written.
    #[error("refused to write: {0}")]
    Refused(String),
    /// The log can only be compacted up to a durable snapshot.
    #[error(
        "refused to compact the log up to {to}: there is no durable snapshot of it (the newest is \
         at {newest:?})"
    )]
    NoDurableSnapshot {
        /// The requested position.
        to: Position,
        /// The newest snapshot that matches the log.
        newest: Option<Position>,
    },
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_owned(), source }
    }

    pub(crate) fn sync(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::SyncFailed { path: path.to_owned(), source }
    }
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}
