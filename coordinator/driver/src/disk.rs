//! What a member writes while it runs: log, snapshots and applied records.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use muster_consensus as raft;
use muster_coordinator_core::NoRoom;
use muster_state::{Changes, CodecError, Index, State};
use muster_store::{
    Applied, Batch, ClusterId, Entry, Error as StoreError, LogStore, Opened as Records, Position,
    Reach, Record, RecordError, RecordStore, RecordWrite, SnapshotMeta,
};
use thiserror::Error;
use tracing::{error, info, warn};

use crate::convert::{to_entry, to_hard_state, to_position};
use crate::recorder::Recorder;
use crate::request_batches::RequestBatches;
use crate::snapshot;

/// A snapshot is written after so many bytes of entries, or as many as the last one has, if that is more: else a large state
/// would be written again and again.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// After so many entries a quarter of the last one's bytes is enough.
const SNAPSHOT_ENTRIES: u64 = 10_000;
/// With less than this free, changes are refused instead of running into the end of the disk.
const RESERVE_BYTES: u64 = 4 << 20;
/// So many entries before a snapshot are kept, so that a follower that was away for a moment needs none.
const TAIL_ENTRIES: u64 = 2_000;
/// How long to wait before a write that found the disk full is tried again.
const FULL_PAUSE: Duration = Duration::from_millis(500);

/// Why a disk cannot be used.
#[derive(Debug, Error)]
pub enum DiskError {
    /// There is no room for a snapshot.
    #[error("{0}")]
    Full(String),
    /// Log or snapshots.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The applied records.
    #[error(transparent)]
    Records(#[from] RecordError),
    /// A snapshot or a record does not decode.
    #[error("the stored state cannot be read: {0}")]
    Codec(#[from] CodecError),
    /// A snapshot is not what it says.
    #[error("the snapshot at {at} {what}; restore the directory from a copy")]
    Snapshot {
        /// Which.
        at: u64,
        /// What is wrong.
        what: String,
    },
    /// The log ends before what was applied from it.
    #[error(
        "{} ends at entry {last}, but entry {applied} had been applied: acknowledged entries are missing. Restore the \
         directory from a copy; or, if other members have the entries, remove this member, empty its data directory and \
         let it join again", .dir.display()
    )]
    LogLost {
        /// The log.
        dir: PathBuf,
        /// The last entry that was applied.
        applied: u64,
        /// The last entry that is there.
        last: u64,
    },
    /// The membership of a snapshot.
    #[error("the snapshot's membership cannot be read: {0}")]
    Membership(#[from] raft::MembershipError),
    /// The cluster file.
    #[error("{path}: {what}")]
    Cluster {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
}

/// The files of one member.
pub(crate) struct Disk {
    pub(crate) dir: PathBuf,
    pub(crate) log: LogStore,
    /// `None` after a write failed: the next start makes them anew.
    pub(crate) records: Option<Recorder>,
    pub(crate) cluster: ClusterId,
    /// The entry that was applied last.
    pub(crate) applied: raft::Position,
    /// The newest snapshot that is a point of the log.
    pub(crate) newest: raft::SnapshotMeta,
    pub(crate) snapshot_at: u64,
    pub(crate) bytes_since_snapshot: u64,
    pub(crate) writing: Option<Writing>,
    /// How large the newest snapshot is, as far as this process has written one.
    pub(crate) snapshot_bytes: u64,
    pub(crate) told_full: bool,
}

/// A snapshot that a thread writes.
pub(crate) struct Writing {
    of: raft::SnapshotMeta,
    /// Answers how many bytes it has.
    thread: JoinHandle<Result<u64, StoreError>>,
}

/// A file system that does not tell how much is free may have enough.
fn free_bytes(dir: &Path) -> u64 {
    muster_store::free_bytes(dir).unwrap_or(u64::MAX)
}

/// Whether a member with its files in this directory has room for changes.
#[must_use]
pub fn has_room(dir: &Path) -> bool {
    free_bytes(dir) >= RESERVE_BYTES
}

impl Disk {
    /// The snapshots, to be sent and received beside the log.
    pub(crate) fn snapshots(&self) -> muster_store::Snapshots {
        self.log.snapshots()
    }

    /// Makes a round's write durable.
    pub(crate) fn persist(&mut self, write: &raft::Write) -> Result<(), DiskError> {
        self.append(write, None)
    }

    /// Makes a write durable whose snapshot lies in the directory already. The snapshot replaces log and records.
    pub(crate) fn install(
        &mut self,
        snapshot: &raft::Snapshot,
        write: &raft::Write,
    ) -> Result<State, DiskError> {
        let at = to_position(snapshot.meta.at);
        let bytes = self.log.snapshots().read(at)?.read_all()?;
        let state = snapshot::from_snapshot(Index(at.index.0), &bytes)
            .map_err(|what| DiskError::Snapshot { at: at.index.0, what })?;
        self.append(write, Some(at))?;
        // What is still being written is older, and of no use any more.
        self.writing = None;
        self.applied = snapshot.meta.at;
        self.newest = snapshot.meta.clone();
        self.snapshot_at = at.index.0;
        self.bytes_since_snapshot = 0;
        let records = state.export().map(|(version, write)| snapshot::record(version, &write));
        let applied = Applied { index: at.index, digest: Bytes::from(state.digest().to_string()) };
        let vacancy = match self.records.take().and_then(Recorder::finish) {
            Some(records) => records.discard(),
            None => {
                let reach = Reach { snapshot: at.index, last: at.index };
                match RecordStore::open(&self.dir.join("records"), self.cluster, reach)? {
                    Records::Ready(records, _) => records.discard(),
                    Records::Vacant(vacancy, _) => vacancy,
                }
            }
        };
        let records = vacancy.rebuild(records.collect::<Vec<Record>>(), &applied)?;
        self.records = Some(record(&self.dir, records, RequestBatches::default())?);
        Ok(state)
    }

    fn append(&mut self, write: &raft::Write, reset: Option<Position>) -> Result<(), DiskError> {
        let entries: Vec<Entry> = write.entries.iter().map(to_entry).collect();
        let batch = Batch {
            reset,
            entries: &entries,
            hard_state: write.hard_state.map(to_hard_state),
            sync: write.sync,
        };
        self.bytes_since_snapshot += entries.iter().map(|e| e.data.len() as u64).sum::<u64>();
        loop {
            match self.log.append(&batch) {
                Ok(()) => return Ok(()),
                // Consensus waits for this write, so all that can be done is to wait for room. New
                // changes are refused before it comes to this.
                Err(full @ StoreError::DiskFull { .. }) => {
                    error!(%full, "waiting for room");
                    std::thread::park_timeout(FULL_PAUSE);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Writes the records that an applied entry changed. The records are a cache: when they cannot be written,
    /// the member goes on without them.
    pub(crate) fn record(&mut self, at: raft::Position, changes: &Changes, state: &State) {
        self.applied = at;
        let Some(records) = &self.records else { return };
        let index = Index(at.index.0);
        let writes: Vec<RecordWrite> =
            changes.writes().map(|w| snapshot::record_write(index, w)).collect();
        let digest = Bytes::from(state.digest().to_string());
        let applied = Applied { index: muster_store::Index(index.0), digest };
        if !records.record(writes, applied) {
            self.records = None;
        }
    }

    /// How many bytes the log takes, without what it has made in advance.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Whether there is room for changes.
    pub(crate) fn has_room(&mut self) -> Result<(), NoRoom> {
        let free = free_bytes(&self.dir);
        if free >= RESERVE_BYTES {
            self.told_full = false;
            return Ok(());
        }
        if !self.told_full {
            error!(path = %self.dir.display(), free, "the disk is full; changes are refused");
            self.told_full = true;
        }
        Err(NoRoom { directory: self.dir.display().to_string(), free_bytes: free })
    }

    /// Whether so much has happened that a snapshot should be written.
    pub(crate) fn snapshot_is_due(&self) -> bool {
        let entries = self.applied.index.0.saturating_sub(self.snapshot_at);
        let (bytes, last) = (self.bytes_since_snapshot, self.snapshot_bytes);
        let are_many = entries >= SNAPSHOT_ENTRIES && bytes >= last / 4;
        are_many || (entries > 0 && bytes >= SNAPSHOT_BYTES.max(last))
    }

    /// The newest snapshot that is a point of the log; none in a member that has just joined.
    pub(crate) fn newest_snapshot(&self) -> Option<raft::SnapshotMeta> {
        (self.newest.at.index.0 > 0).then(|| self.newest.clone())
    }

    /// Begins to write a snapshot of the applied state, on a thread of its own: a large one takes seconds, and a leader that
    /// is silent for so long is none any more. Does nothing while one is being written.
    pub(crate) fn begin_snapshot(&mut self, of: &raft::SnapshotMeta, state: &State) {
        if self.writing.is_some() {
            return;
        }
        // Whether it succeeds or not, the next try comes only after as much more has happened.
        self.snapshot_at = self.applied.index.0;
        self.bytes_since_snapshot = 0;
        let meta = SnapshotMeta { at: to_position(of.at), meta: of.membership.to_bytes().into() };
        let (snapshots, state) = (self.log.snapshots(), state.clone());
        let write = move || {
            let mut writer = snapshots.begin(&meta)?;
            let mut bytes = 0;
            for piece in snapshot::snapshot_pieces(&state) {
                bytes += piece.len() as u64;
                writer.add(&piece)?;
            }
            writer.finish()?;
            Ok(bytes)
        };
        match std::thread::Builder::new().name("snapshot".into()).spawn(write) {
            Ok(thread) => self.writing = Some(Writing { of: of.clone(), thread }),
            Err(error) => error!(%error, "no thread can be started to write a snapshot"),
        }
    }

    /// When the snapshot that was begun is there: lets the log forget what is long before it, and answers up to where.
    pub(crate) fn snapshot_written(&mut self) -> Result<Option<raft::Index>, DiskError> {
        let is_done = |writing: &mut Writing| writing.thread.is_finished();
        let Some(Writing { of, thread }) = self.writing.take_if(is_done) else { return Ok(None) };
        let full = |error: StoreError| match error {
            StoreError::DiskFull { .. } => DiskError::Full(error.to_string()),
            other => DiskError::Store(other),
        };
        let written = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.snapshot_bytes = written.map_err(full)?;
        let forget = of.at.index.0.saturating_sub(TAIL_ENTRIES).max(self.log.base().index.0);
        self.log.compact(muster_store::Index(forget)).map_err(full)?;
        info!(index = of.at.index.0, bytes = self.snapshot_bytes, "snapshot written");
        self.newest = of;
        if let Some(records) = &self.records {
            records.flush();
        }
        Ok(Some(raft::Index(forget)))
    }

    /// Leaves everything in order.
    pub(crate) fn close(&mut self) {
        if let Some(records) = self.records.take().and_then(Recorder::finish)
            && let Err(error) = records.flush()
        {
            warn!(%error, "the applied records were not flushed");
        }
    }
}

/// Starts the thread that writes the applied records.
pub(crate) fn record(
    dir: &Path,
    records: RecordStore,
    batches: RequestBatches,
) -> Result<Recorder, DiskError> {
    let failed = |error: std::io::Error| DiskError::Cluster {
        path: dir.join("records"),
        what: format!("no thread can be started for it: {error}"),
    };
    Recorder::start(records, batches).map_err(failed)
}
