//! A member's storage: the log, snapshots and applied records.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use muster_consensus as raft;
use muster_coordinator_core::NoRoom;
use muster_state::{Changes, CodecError, Index, Keys, State};
use muster_store::{
    Applied, Batch, ClusterId, Entry, Error as StoreError, LogRange, LogStore, Opened as Records,
    Position, RebuildTarget, RecordError, RecordStore, RecordWrite, SnapshotMeta,
};
use thiserror::Error;
use tracing::{error, info, warn};

use crate::convert::{to_entry, to_hard_state};
use crate::keys::KeyError;
use crate::purge::Purge;
use crate::recorder::{Recorder, rebuild};
use crate::request_batches::RequestBatches;
use crate::snapshot;

/// A snapshot is due after this many bytes of entries, or after the size of the last snapshot if
/// that is larger, so that a large state is not rewritten constantly.
const SNAPSHOT_BYTES: u64 = 64 << 20;
/// After this many entries, a quarter of the last snapshot's size is enough to trigger a snapshot.
const SNAPSHOT_ENTRIES: u64 = 10_000;
/// The entries since the last snapshot are in memory, too. A member that has had no entry for this
/// long drops them all, if they have at least `IDLE_SNAPSHOT_BYTES`.
const IDLE_SNAPSHOT_DELAY: Duration = Duration::from_secs(3);
const IDLE_SNAPSHOT_BYTES: u64 = 4 << 20;
/// With less free space than this, the disk counts as full.
const RESERVE_BYTES: u64 = 4 << 20;
/// Entries kept before a snapshot, so that a briefly absent follower needs no snapshot.
const TAIL_ENTRIES: u64 = 2_000;
/// Delay before retrying a write that found the disk full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A storage error.
#[derive(Debug, Error)]
pub enum DiskError {
    /// There is no room for a snapshot.
    #[error("{0}")]
    Full(String),
    /// The log or a snapshot cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The applied records cannot be read or written.
    #[error(transparent)]
    Records(#[from] RecordError),
    /// A snapshot or a record does not decode.
    #[error("the stored state cannot be read: {0}")]
    Codec(#[from] CodecError),
    /// A snapshot is corrupt.
    #[error("the snapshot at {at} {problem}; restore the directory from a copy")]
    Snapshot {
        /// The index of the snapshot.
        at: u64,
        problem: snapshot::SnapshotError,
    },
    /// The log ends before the last applied entry.
    #[error(
        "{} ends at entry {last}, but entry {applied} had been applied: acknowledged entries are \
         missing. Restore the directory from a copy; or, if other members have the entries, \
         remove this member, empty its data directory and let it join again",
        .dir.display()
    )]
    LogLost {
        /// The log directory.
        dir: PathBuf,
        /// The last entry that was applied.
        applied: u64,
        /// The last entry in the log.
        last: u64,
    },
    /// A snapshot's membership does not decode.
    #[error("the snapshot's membership cannot be read: {0}")]
    Membership(#[from] raft::MembershipError),
    /// The first key of a new cluster cannot be stored.
    #[error("cannot store the key that encrypts Secrets: {0}")]
    Key(#[from] KeyError),
    /// The cluster file, or another path in the data directory, is unusable.
    #[error("{path}: {problem}")]
    Cluster {
        /// The affected path.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
}

/// The files of one member.
pub(crate) struct Disk {
    pub(crate) dir: PathBuf,
    pub(crate) log: LogStore,
    /// `None` after a failed write. The next start rebuilds the records.
    pub(crate) records: Option<Recorder>,
    pub(crate) cluster: ClusterId,
    /// The entry that was applied last.
    pub(crate) applied: raft::Position,
    /// The newest snapshot that corresponds to a log position.
    pub(crate) newest: raft::SnapshotMeta,
    pub(crate) snapshot_at: u64,
    pub(crate) bytes_since_snapshot: u64,
    pub(crate) last_applied_at: Instant,
    pub(crate) writing: Option<PendingSnapshot>,
    /// The size of the last snapshot that this process wrote, or 0.
    pub(crate) snapshot_bytes: u64,
    pub(crate) logged_disk_full: bool,
    pub(crate) purge: Purge,
}

/// A snapshot that a background thread is writing.
pub(crate) struct PendingSnapshot {
    raft_meta: raft::SnapshotMeta,
    /// The number of entries before it that stay in the log.
    tail: u64,
    /// Returns the size of the snapshot in bytes.
    thread: JoinHandle<Result<u64, StoreError>>,
}

/// Returns the free space, or `u64::MAX` if the file system does not report it.
fn free_bytes(dir: &Path) -> u64 {
    muster_store::free_bytes(dir).unwrap_or(u64::MAX)
}

/// Whether the file system of `dir` has enough free space to accept changes.
pub fn has_room(dir: &Path) -> bool {
    free_bytes(dir) >= RESERVE_BYTES
}

impl Disk {
    /// Returns a handle for sending and receiving snapshots independently of the log.
    pub(crate) fn snapshots(&self) -> muster_store::Snapshots {
        self.log.snapshots()
    }

    /// Makes a round's write durable.
    pub(crate) fn persist(&mut self, write: &raft::Write) -> Result<(), DiskError> {
        self.append(write, None)
    }

    /// Persists a write whose snapshot is already in the directory. The snapshot replaces the log
    /// and the records.
    pub(crate) fn install(
        &mut self,
        snapshot: &raft::Snapshot,
        write: &raft::Write,
        keys: Keys,
    ) -> Result<State, DiskError> {
        let at = snapshot.meta.at;
        let bytes = self.log.snapshots().read(at)?.read_all()?;
        let mut state = snapshot::from_snapshot(Index(at.index.0), &bytes)
            .map_err(|problem| DiskError::Snapshot { at: at.index.0, problem })?;
        state.set_keys(keys);
        self.append(write, Some(at))?;

        // A snapshot that is still being written is older, and therefore obsolete.
        self.writing = None;
        self.applied = snapshot.meta.at;
        self.newest = snapshot.meta.clone();
        self.snapshot_at = at.index.0;
        self.bytes_since_snapshot = 0;

        let rebuild_target = match self.records.take().and_then(Recorder::finish) {
            Some(records) => Some(records.discard()),
            None => {
                let log_range = LogRange { snapshot: at.index, last: at.index };
                let opened = RecordStore::open(&self.dir.join("records"), self.cluster, log_range);
                unless_disk_full(&self.dir, opened)?.map(|opened| match opened {
                    Records::Ready(records, _) => records.discard(),
                    Records::Vacant(rebuild_target, _) => rebuild_target,
                })
            }
        };

        if let Some(rebuild_target) = rebuild_target {
            self.records = rebuild_records(&self.dir, rebuild_target, &state)?;
        }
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
                // Consensus cannot continue without this write, so wait for space. Normally new
                // changes are refused before this happens.
                Err(full @ StoreError::DiskFull { .. }) => {
                    error!(%full, "waiting for room");
                    std::thread::park_timeout(DISK_FULL_RETRY_INTERVAL);
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Writes the records that an applied entry changed. The records are a cache: if they cannot be
    /// written, the member continues without them.
    pub(crate) fn record(&mut self, at: raft::Position, changes: &Changes, state: &State) {
        self.applied = at;
        self.last_applied_at = Instant::now();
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

    /// Returns the size of the log, excluding preallocated space.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Checks that the disk has space for further changes.
    pub(crate) fn check_free_space(&mut self) -> Result<(), NoRoom> {
        let free = free_bytes(&self.dir);
        if free >= RESERVE_BYTES && self.log.preallocate() {
            self.logged_disk_full = false;
            return Ok(());
        }
        if !self.logged_disk_full {
            error!(path = %self.dir.display(), free, "the disk is full; changes are refused if \
                they add work");
            self.logged_disk_full = true;
        }
        Err(NoRoom { directory: self.dir.display().to_string(), free_bytes: free })
    }

    /// Whether the log has grown enough for a new snapshot.
    pub(crate) fn snapshot_is_due(&self) -> bool {
        let entries = self.applied.index.0.saturating_sub(self.snapshot_at);
        let bytes = self.bytes_since_snapshot;
        let last = self.snapshot_bytes;
        let has_many_entries = entries >= SNAPSHOT_ENTRIES && bytes >= last / 4;
        has_many_entries
            || self.purge_awaits_snapshot()
            || (entries > 0 && (bytes >= SNAPSHOT_BYTES.max(last) || self.is_idle_with_long_log()))
    }

    fn is_idle_with_long_log(&self) -> bool {
        self.bytes_since_snapshot >= IDLE_SNAPSHOT_BYTES.max(self.snapshot_bytes / 2)
            && self.last_applied_at.elapsed() >= IDLE_SNAPSHOT_DELAY
    }

    /// Returns the newest snapshot that corresponds to a log position. A member that has just
    /// joined has none.
    pub(crate) fn newest_snapshot(&self) -> Option<raft::SnapshotMeta> {
        (self.newest.at.index.0 > 0).then(|| self.newest.clone())
    }

    /// Starts writing a snapshot on a separate thread: a large snapshot takes seconds, and a leader
    /// that is silent for that long loses leadership. Does nothing while another snapshot is
    /// being written.
    pub(crate) fn begin_snapshot(&mut self, raft_meta: &raft::SnapshotMeta, state: &State) {
        if self.writing.is_some() {
            return;
        }

        let keeps_tail = !self.is_idle_with_long_log() && !self.purge.is_pending();
        let tail = if keeps_tail { TAIL_ENTRIES } else { 0 };
        // Reset the counters now, so that a failed snapshot is not retried immediately.
        self.snapshot_at = self.applied.index.0;
        self.purge.delay_retry();
        self.bytes_since_snapshot = 0;
        let meta = SnapshotMeta { at: raft_meta.at, meta: raft_meta.membership.to_bytes().into() };
        let snapshots = self.log.snapshots();

        let state = state.clone();
        let write = move || {
            let mut writer = snapshots.begin(&meta)?;
            let mut bytes = 0;
            for piece in snapshot::snapshot_chunks(&state) {
                bytes += piece.len() as u64;
                writer.add(&piece)?;
            }
            writer.finish()?;
            Ok(bytes)
        };

        match std::thread::Builder::new().name("snapshot".into()).spawn(write) {
            Ok(thread) => {
                self.writing = Some(PendingSnapshot { raft_meta: raft_meta.clone(), tail, thread })
            }
            Err(error) => error!(%error, "no thread can be started to write a snapshot"),
        }
    }

    /// If the background snapshot has finished, compacts the log and returns the compaction index.
    pub(crate) fn snapshot_written(&mut self) -> Result<Option<raft::Index>, DiskError> {
        let is_done = |writing: &mut PendingSnapshot| writing.thread.is_finished();
        let Some(PendingSnapshot { raft_meta, tail, thread }) = self.writing.take_if(is_done)
        else {
            return Ok(None);
        };
        let full = |error: StoreError| match error {
            StoreError::DiskFull { .. } => DiskError::Full(error.to_string()),
            other => DiskError::Store(other),
        };
        let written = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.snapshot_bytes = written.map_err(full)?;
        let compact_to = raft_meta.at.index.0.saturating_sub(tail).max(self.log.base().index.0);
        self.log.compact(muster_store::Index(compact_to)).map_err(full)?;
        info!(index = raft_meta.at.index.0, bytes = self.snapshot_bytes, "snapshot written");
        self.newest = raft_meta;
        if let Some(records) = &self.records {
            records.flush();
        }
        Ok(Some(raft::Index(compact_to)))
    }

    /// Flushes the applied records before shutdown.
    pub(crate) fn close(&mut self) {
        if let Some(records) = self.records.take().and_then(Recorder::finish)
            && let Err(error) = records.flush()
        {
            warn!(%error, "the applied records were not flushed");
        }
    }
}

/// Ignores a failure of the applied records on a full disk. They are only a cache, and the member
/// is needed to free space. sled reports such a failure in several ways.
pub(crate) fn unless_disk_full<T>(
    dir: &Path,
    result: Result<T, RecordError>,
) -> Result<Option<T>, DiskError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error, RecordError::DiskFull(_)) || !has_room(dir) => {
            warn!(%error, "continuing without the applied records until the next start");
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Replaces the applied records with those of `state`. Returns `None` if the disk is full.
pub(crate) fn rebuild_records(
    dir: &Path,
    target: RebuildTarget,
    state: &State,
) -> Result<Option<Recorder>, DiskError> {
    let store = unless_disk_full(dir, rebuild(target, state))?;
    store.map(|store| start_recorder(dir, store, RequestBatches::default())).transpose()
}

/// Starts the thread that writes the applied records.
pub(crate) fn start_recorder(
    dir: &Path,
    records: RecordStore,
    batches: RequestBatches,
) -> Result<Recorder, DiskError> {
    let failed = |error: std::io::Error| DiskError::Cluster {
        path: dir.join("records"),
        problem: format!("no thread can be started for it: {error}"),
    };
    Recorder::start(records, batches).map_err(failed)
}
