//! Recovers a member from its data directory, or initializes an empty directory.
//!
//! ```text
//!   <data>/cluster      the cluster's uid and this member's id, written once
//!   <data>/log/         write-ahead log and snapshots: the source of truth
//!   <data>/records/     the applied records: a cache that is rebuilt when it is missing or damaged
//!   <data>/purged       up to which index the earlier forms of Secrets have been removed
//! ```

use std::fs;
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Instant;

use muster_consensus as raft;
use muster_state::{Change, Changes, CodecError, Encryption, Index, State};
use muster_store::{
    Applied, ClusterId, LogRange, LogStore, Opened as Records, Options, Rebuild, RebuildTarget,
    Record, RecordStore, Recovered, SnapshotMeta,
};
use thiserror::Error;
use tracing::info;
use uuid::Uuid;

use crate::clock::Clock;
use crate::convert::{from_entry, to_hard_state};
use crate::disk::{Disk, DiskError, rebuild_records, start_recorder, unless_disk_full};
use crate::keys::{Key, KeyDirectory};
use crate::purge::Purge;
use crate::recorder::Recorder;
use crate::request_batches::{BATCH_TABLE, BatchReader, RequestBatches};
use crate::snapshot;

/// How many records pass from the thread that reads them to the one that decodes them at a time,
/// and how many such chunks may wait.
const LOAD_CHUNK_RECORDS: usize = 256;
const LOAD_QUEUE_CHUNKS: usize = 4;

/// An opened disk and the state recovered from it.
pub(crate) struct Recovery {
    pub(crate) disk: Disk,
    pub(crate) boot: raft::Boot,
    pub(crate) state: State,
    pub(crate) cluster: String,
    pub(crate) member: u64,
    pub(crate) applied: raft::Position,
}

/// How to initialize an empty data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The first member of a new cluster.
    NewCluster,
    /// A member that was added to an existing cluster.
    Joined {
        /// The cluster's uid.
        cluster: String,
        /// The id assigned to the member.
        member: u64,
    },
}

/// Opens a member's files, creating them for a new member.
pub(crate) fn open(
    dir: &Path,
    origin: &Origin,
    keys: &KeyDirectory,
    segment_bytes: Option<u64>,
) -> Result<Recovery, DiskError> {
    let Identity { uuid, member } = load_or_create_identity(dir, origin)?;
    let cluster = ClusterId(uuid.into_bytes());
    let (mut log, recovered) =
        LogStore::open(&dir.join("log"), &log_options(cluster, segment_bytes))?;
    let recovered = match recovered {
        Some(recovered) => recovered,
        None => bootstrap(&mut log, member, keys)?,
    };
    if let Some(cut) = &recovered.cut {
        info!(?cut, "a torn write was cut off the end of the log; it was never acknowledged");
    }

    let log_range = LogRange { snapshot: recovered.snapshot.at.index, last: log.last().index };
    let opened = RecordStore::open(&dir.join("records"), cluster, log_range);
    let (records, mut state) = match unless_disk_full(dir, opened)? {
        Some(Records::Ready(records, applied)) => match load(&records, &applied) {
            Ok((state, batches)) => (Some(start_recorder(dir, records, batches)?), state),
            Err(reason) => rebuild(dir, &log, &recovered, records.discard(), &reason.to_string())?,
        },
        // Only durable entries are applied, so the log has lost data. Do not rebuild from it: a
        // single member's log is the only copy.
        Some(Records::Vacant(_, Rebuild::Ahead { applied, last })) => {
            return Err(DiskError::LogLost {
                dir: dir.join("log"),
                applied: applied.0,
                last: last.0,
            });
        }
        Some(Records::Vacant(rebuild_target, reason)) => {
            rebuild(dir, &log, &recovered, rebuild_target, &reason.to_string())?
        }
        None => (None, read_snapshot(&log, &recovered)?),
    };

    // Without its keys, the member starts all the same. The coordinator reports what is wrong.
    state.set_keys(keys.load().0.to_keys());

    let boot = boot(recovered, &state)?;
    let applied = position_of(&boot, state.applied());
    let disk = Disk {
        dir: dir.to_path_buf(),
        log,
        records,
        cluster,
        applied,
        newest: boot.snapshot.clone(),
        snapshot_at: boot.snapshot.at.index.0,
        bytes_since_snapshot: 0,
        last_applied_at: Instant::now(),
        writing: None,
        snapshot_bytes: 0,
        logged_disk_full: false,
        purge: Purge::load(dir),
    };

    Ok(Recovery { disk, boot, state, cluster: uuid.to_string(), member, applied })
}

pub(crate) fn log_options(cluster: ClusterId, segment_bytes: Option<u64>) -> Options {
    let defaults = Options::new(cluster);
    Options { segment_bytes: segment_bytes.unwrap_or(defaults.segment_bytes), ..defaults }
}

/// The cluster and member that a data directory belongs to.
pub(crate) struct Identity {
    pub(crate) uuid: Uuid,
    pub(crate) member: u64,
}

/// Reads the directory's identity, or creates it from `origin` if the directory is empty.
pub(crate) fn load_or_create_identity(dir: &Path, origin: &Origin) -> Result<Identity, DiskError> {
    let path = dir.join("cluster");
    let invalid = |problem: String| DiskError::Cluster { path: path.clone(), problem };
    let uuid_of = |text: &str| -> Result<Uuid, DiskError> {
        text.parse().map_err(|_| invalid("does not contain a valid cluster uid".into()))
    };
    match fs::read_to_string(&path) {
        Ok(text) => {
            let mut lines = text.lines().map(str::trim);
            let uuid = uuid_of(lines.next().unwrap_or_default())?;
            // Older versions wrote no id for a cluster's first member.
            let member = lines.next().map_or(Ok(1), str::parse);
            let member =
                member.map_err(|_| invalid("does not contain a valid member id".into()))?;
            Ok(Identity { uuid, member })
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            if dir.join("log").exists() {
                return Err(invalid(
                    "is missing beside a log; restore it, or the whole directory, from a copy"
                        .into(),
                ));
            }
            let (uuid, member) = match origin {
                Origin::NewCluster => (Uuid::new_v4(), 1),
                Origin::Joined { cluster, member } => (uuid_of(cluster)?, *member),
            };
            let identity = Identity { uuid, member };
            write_identity(dir, &identity).map_err(|error| invalid(error.to_string()))?;
            Ok(identity)
        }
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Creates the data directory of a cluster's only member from an existing state, such as a backup.
///
/// # Errors
/// The directory already belongs to a member, or cannot be written.
pub fn create_from_state(
    dir: &Path,
    cluster: &str,
    member: u64,
    at: raft::Position,
    state: &State,
) -> Result<(), DiskError> {
    let invalid = |problem: String| DiskError::Cluster { path: dir.to_path_buf(), problem };
    let uuid = Uuid::parse_str(cluster)
        .map_err(|_| invalid(format!("cannot belong to {cluster:?}, which is no cluster uid")))?;
    let (mut log, found) =
        LogStore::open(&dir.join("log"), &Options::new(ClusterId(uuid.into_bytes())))?;
    if found.is_some() {
        return Err(invalid("holds the log of a member already".into()));
    }

    let membership = raft::Membership::of_voters([raft::MemberId(member)]);
    let meta = SnapshotMeta { at, meta: membership.to_bytes().into() };
    let bytes: Vec<u8> = snapshot::snapshot_chunks(state).flatten().collect();
    let hard_state = raft::HardState { term: at.term, vote: None, commit: at.index };
    log.bootstrap(&meta, &bytes, to_hard_state(hard_state))?;

    // The identity comes last, so that no member starts from an incomplete directory.
    write_identity(dir, &Identity { uuid, member }).map_err(|error| invalid(error.to_string()))
}

/// Whether a directory belongs to a member already.
pub fn is_member(dir: &Path) -> bool {
    dir.join("cluster").exists()
}

fn write_identity(dir: &Path, identity: &Identity) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    let text = format!("{}\n{}\n", identity.uuid, identity.member);
    let path = dir.join("cluster");
    muster_disk::write_atomic(&path, text.as_bytes(), muster_disk::Durability::Synced)
}

/// Creates the log of a new member: as the only voter of a new cluster, or empty when joining.
fn bootstrap(log: &mut LogStore, member: u64, keys: &KeyDirectory) -> Result<Recovered, DiskError> {
    let first = match member {
        1 => raft::Boot::first_start(raft::Membership::of_voters([raft::MemberId(1)])),
        _ => raft::Boot::joining(),
    };
    let meta =
        SnapshotMeta { at: first.snapshot.at, meta: first.snapshot.membership.to_bytes().into() };

    // A new cluster has its key before it can accept a Secret.
    let mut changes = Vec::new();
    if member == 1 {
        let key = Key::generate();
        keys.store(&key)?;
        let encryption = Encryption::initial(key.id(), Clock.now());
        changes.push(Change::Encryption((), Some(encryption.into())));
    }

    let mut initial = State::new();
    initial.apply(Index(first.applied.0), &Changes::new(changes));
    let state: Vec<u8> = snapshot::snapshot_chunks(&initial).flatten().collect();
    let hard_state = to_hard_state(first.hard_state);
    log.bootstrap(&meta, &state, hard_state)?;
    Ok(Recovered { hard_state, base: log.base(), entries: Vec::new(), snapshot: meta, cut: None })
}

/// Why the applied records cannot be used, and are rebuilt.
#[derive(Debug, Error)]
enum LoadError {
    #[error(transparent)]
    Store(#[from] muster_store::Rebuild),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("a batch of requests is missing or truncated")]
    IncompleteBatch,
    #[error("their digest does not match the stored digest")]
    Digest,
}

/// Loads the state from the applied records, and verifies its digest.
fn load(records: &RecordStore, applied: &Applied) -> Result<(State, RequestBatches), LoadError> {
    let (sender, chunks) = sync_channel(LOAD_QUEUE_CHUNKS);
    let (batches, state) = std::thread::scope(|scope| {
        let reading = scope.spawn(move || read_records(records, &sender));
        let rows = chunks.into_iter().flatten().filter_map(|record| snapshot::row(&record));
        let state = State::import(Index(applied.index.0), rows);
        (reading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), state)
    });
    let batches = batches?;
    let state = state?;
    if state.digest().to_string().as_bytes() == &applied.digest[..] {
        Ok((state, batches))
    } else {
        Err(LoadError::Digest)
    }
}

/// Sends all records in chunks, so that they are decoded while they are read, and are never in
/// memory twice.
fn read_records(
    records: &RecordStore,
    chunks: &SyncSender<Vec<Record>>,
) -> Result<RequestBatches, LoadError> {
    let mut rows = Vec::new();
    let mut reader = BatchReader::default();
    let mut is_complete = true;
    // The receiver goes away only if a record does not decode, and reports that itself.
    let send = |rows: Vec<Record>| drop(chunks.send(rows));
    records.load(|record| {
        match record.table {
            BATCH_TABLE => is_complete &= reader.read(&record),
            _ => rows.push(record),
        }
        if rows.len() == LOAD_CHUNK_RECORDS {
            send(std::mem::take(&mut rows));
        }
    })?;
    if !is_complete {
        return Err(LoadError::IncompleteBatch);
    }
    let (outcomes, batches) = reader.finish();
    rows.extend(outcomes);
    send(rows);
    Ok(batches)
}

/// Rebuilds the records from the newest snapshot. Later log entries are applied when consensus
/// delivers them.
fn rebuild(
    dir: &Path,
    log: &LogStore,
    recovered: &Recovered,
    rebuild_target: RebuildTarget,
    reason: &str,
) -> Result<(Option<Recorder>, State), DiskError> {
    let state = read_snapshot(log, recovered)?;
    let snapshot = recovered.snapshot.at.index.0;
    info!(%reason, snapshot, "making the applied records from snapshot and log");
    Ok((rebuild_records(dir, rebuild_target, &state)?, state))
}

fn read_snapshot(log: &LogStore, recovered: &Recovered) -> Result<State, DiskError> {
    let at = recovered.snapshot.at;
    snapshot::from_snapshot(Index(at.index.0), &log.snapshots().read(at)?.read_all()?)
        .map_err(|problem| DiskError::Snapshot { at: at.index.0, problem })
}

/// Converts the recovered log into the initial state of consensus.
fn boot(recovered: Recovered, state: &State) -> Result<raft::Boot, DiskError> {
    let membership = raft::Membership::from_bytes(&recovered.snapshot.meta)?;
    Ok(raft::Boot {
        hard_state: raft::HardState {
            term: recovered.hard_state.term,
            vote: (recovered.hard_state.vote != 0)
                .then_some(raft::MemberId(recovered.hard_state.vote)),
            commit: recovered.hard_state.commit,
        },
        base: recovered.base,
        snapshot: raft::SnapshotMeta { at: recovered.snapshot.at, membership },
        entries: recovered.entries.iter().map(from_entry).collect(),
        applied: raft::Index(state.applied().0),
    })
}

/// Returns the position of the applied index, from the snapshot or from a log entry.
fn position_of(boot: &raft::Boot, applied: Index) -> raft::Position {
    let entries = boot.entries.iter().map(raft::Entry::position);
    let mut known = [boot.base, boot.snapshot.at].into_iter().chain(entries);
    let found = known.find(|position| position.index.0 == applied.0);
    found.unwrap_or(boot.snapshot.at)
}
