//! Backups: the whole state in one file, from which a new single-member cluster can be created.
//!
//! ```text
//!   "MUSTERBK"  version (4 bytes)  header length (4 bytes)  header (JSON)
//!   the state, as in a snapshot
//! ```
//!
//! The state carries its digest, so that a file that was truncated or modified is detected. Numbers
//! are big-endian.

mod recover;
mod schedule;

use std::path::{Path, PathBuf};

use muster_consensus::{Index as LogIndex, Position, Term};
use muster_controllers::ended_at;
use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::pipelines::RUNS;
use muster_model::Timestamp;
use muster_state::{Body, Command, Index, Policy, State, Token, TokenPurpose, decide};
use serde::{Deserialize, Serialize};
use thiserror::Error as ThisError;

use muster_driver::{Clock, DiskError};

pub(crate) use recover::finish_interrupted as finish_interrupted_recovery;
pub use recover::{Error as RecoverError, recover};
pub(crate) use schedule::BackupMetrics;
pub use schedule::BackupSchedule;

const MAGIC: &[u8; 8] = b"MUSTERBK";
const FORMAT_VERSION: u32 = 1;
/// The approximate size of the chunks in which a backup is streamed.
const CHUNK_BYTES: usize = 256 << 10;
/// More than the number of members that are expected to have joined since a backup.
const MEMBER_GAP: u64 = 100;

/// Why a backup cannot be restored.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file is not a backup, or is incomplete or corrupt.
    #[error("{path} {what}")]
    Damaged {
        /// The path of the file.
        path: PathBuf,
        /// The kind of corruption.
        what: Damage,
    },
    /// The path is a directory.
    #[error(
        "{0} is a directory; name a backup file, or rebuild the cluster from a member's data \
         directory with `muster recover --data-dir {0}`"
    )]
    Directory(PathBuf),
    /// The directory is in use.
    #[error("{0} already belongs to a member; restore into an empty --data-dir")]
    InUse(PathBuf),
    /// The directory cannot be written.
    #[error("{0}")]
    Store(String),
}

/// The ways in which a backup file can be invalid.
#[derive(Debug, ThisError)]
pub enum Damage {
    #[error("is not a Muster backup")]
    NotABackup,
    #[error("is truncated: it is not a complete backup")]
    Truncated,
    #[error("has format {0}, and this version of Muster reads {FORMAT_VERSION}")]
    Format(u32),
    #[error("is damaged: {0}")]
    Header(#[from] serde_json::Error),
    #[error("{0}")]
    State(muster_driver::SnapshotError),
}

/// The header that precedes the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    cluster: String,
    index: u64,
    term: u64,
    taken_ms: u64,
    version: String,
}

impl Header {
    fn new(state: &State, cluster: &str, term: u64) -> Self {
        Self {
            cluster: cluster.to_owned(),
            index: state.applied().0,
            term,
            taken_ms: Clock.now().0,
            version: env!("CARGO_PKG_VERSION").into(),
        }
    }
}

/// A summary of a restored backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The cluster's uid.
    pub cluster: String,
    /// The index of the last log entry that the backup includes.
    pub index: u64,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The number of jobs and the number of nodes.
    pub counts: (usize, usize),
    /// The jobs that had not finished, as `KIND NAMESPACE/NAME`. They run again, even if they have
    /// finished since the backup.
    pub unfinished: Vec<String>,
    /// The experiments that had not finished, as `NAMESPACE/NAME`. They repeat the trials that
    /// began after the backup.
    pub unfinished_experiments: Vec<String>,
    /// The same for pipeline runs and their steps.
    pub unfinished_runs: Vec<String>,
    /// The id of the cluster's only member.
    pub member: u64,
    /// The tokens that are valid, even if they have been removed or used up since the backup.
    pub tokens: Vec<String>,
}

/// Encodes a backup of `state` as a sequence of chunks.
pub(crate) fn encode_chunks(
    state: &State,
    cluster: &str,
    term: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let header = Header::new(state, cluster, term);
    let header = serde_json::to_vec(&header).expect("a header is plain data");
    let mut first = MAGIC.to_vec();
    first.extend(FORMAT_VERSION.to_be_bytes());
    first.extend(u32::try_from(header.len()).expect("a header is short").to_be_bytes());
    first.extend(header);
    let mut rows = std::iter::once(first).chain(muster_driver::snapshot_chunks(state));
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES {
            let Some(row) = rows.next() else { break };
            chunk.extend(row);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}

/// Creates the data directory of a single-member cluster from a backup. Other members must join it
/// as new members. Agents of the old cluster recognize the restored one.
///
/// # Errors
/// See [`Error`]. After an error the directory is either unchanged or not a valid member directory.
pub fn restore(file: &Path, data: &Path) -> Result<Restored, Error> {
    if file.is_dir() {
        return Err(Error::Directory(file.to_path_buf()));
    }
    let damaged = |what| Error::Damaged { path: file.to_path_buf(), what };
    let bytes =
        std::fs::read(file).map_err(|source| Error::File { path: file.to_path_buf(), source })?;
    let (header, rows) = split_header(&bytes).map_err(damaged)?;
    let state = muster_driver::from_snapshot(Index(header.index), rows)
        .map_err(|error| damaged(Damage::State(error)))?;

    let dir = data.join("coordinator");
    if muster_driver::is_member(&dir) {
        return Err(Error::InUse(dir));
    }
    create_private_dir(data).map_err(|source| Error::File { path: data.to_path_buf(), source })?;
    create_member(&dir, header, state).map_err(|error| Error::Store(error.to_string()))
}

/// Creates the files of a member that continues from `state` alone.
fn create_member(dir: &Path, header: Header, mut state: State) -> Result<Restored, DiskError> {
    let counts = (state.job_count(), state.tables().nodes.len());
    let statuses = state.tables().statuses.iter();
    let unfinished = statuses.filter(|(_, status)| !status.phase.is_final());
    let unfinished = unfinished.filter_map(|(id, _)| Some(state.job(*id)?.key.to_string()));
    let unfinished = unfinished.collect();

    let [unfinished_experiments, unfinished_runs] =
        [EXPERIMENTS, RUNS].map(|resource| unfinished_objects(&state, resource));
    let body = Body::Restore(Timestamp(header.taken_ms));
    let command = Command { request: None, at: Clock.now(), body };
    let changes = decide(&state, &Policy::default(), &command).changes;
    let at = Position::new(LogIndex(header.index + 1), Term(header.term));
    state.apply(Index(at.index.0), &changes);

    let tokens = state.tables().tokens.iter().filter(|(_, token)| is_valid(token, Clock.now()));
    let tokens = tokens.map(|(id, _)| id.to_string()).collect();

    // With an id that no old member had, it takes none of their Raft messages for its own.
    let member = (state.meta().last_member.0 / MEMBER_GAP + 1) * MEMBER_GAP + 1;
    muster_driver::create_from_state(dir, &header.cluster, member, at, &state)?;
    Ok(Restored {
        cluster: header.cluster,
        index: header.index,
        taken_ms: header.taken_ms,
        counts,
        unfinished,
        unfinished_experiments,
        unfinished_runs,
        member,
        tokens,
    })
}

fn is_valid(token: &Token, now: Timestamp) -> bool {
    let is_used_up = match &token.purpose {
        TokenPurpose::Join { uses, used_by, .. } => used_by.len() >= *uses as usize,
        TokenPurpose::User { .. } => false,
    };
    !is_used_up && token.expires.is_none_or(|expires| expires > now)
}

fn unfinished_objects(state: &State, resource: &str) -> Vec<String> {
    let objects = state.objects_of(resource);
    let unfinished = objects.filter(|(key, object)| ended_at(state, key, object).is_none());
    unfinished.map(|(key, _)| format!("{}/{}", key.namespace, key.name)).collect()
}

fn create_private_dir(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

fn split_header(bytes: &[u8]) -> Result<(Header, &[u8]), Damage> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(Damage::NotABackup)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let version = u32::from_be_bytes(*version);
    if version != FORMAT_VERSION {
        return Err(Damage::Format(version));
    }
    let (length, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| Damage::NotABackup)?;
    let (header, rows) = rest.split_at_checked(length).ok_or(Damage::Truncated)?;
    let header = serde_json::from_slice(header)?;
    Ok((header, rows))
}

#[cfg(test)]
mod tests {
    use muster_model::MemberId;
    use muster_state::AnnounceMember;

    use super::*;

    fn state() -> State {
        let announce =
            AnnounceMember { id: MemberId(1), address: "a:1".into(), version: "0".into() };
        let at = muster_model::Timestamp(1);
        let command = Command { request: None, at, body: Body::AnnounceMember(announce) };
        let mut state = State::new();
        let decision = decide(&state, &Policy::default(), &command);
        state.apply(Index(7), &decision.changes);
        state
    }

    #[test]
    fn a_backup_is_restored_without_its_members_and_never_over_a_member() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = uuid::Uuid::new_v4().to_string();
        let bytes: Vec<u8> = encode_chunks(&state(), &cluster, 3).flatten().collect();
        let file = folder.path().join("backup");
        let data = folder.path().join("data");
        // A backup that is truncated, or modified after the header, is rejected and nothing
        // is created.
        for cut in [0, 5, 14, 40, bytes.len() - 1] {
            std::fs::write(&file, &bytes[..cut]).unwrap();
            let error = restore(&file, &data).unwrap_err();
            assert!(matches!(error, Error::Damaged { .. }), "{error}");
            assert!(!data.exists());
        }
        let mut changed = bytes.clone();
        *changed.last_mut().unwrap() ^= 1;
        std::fs::write(&file, &changed).unwrap();
        assert!(restore(&file, &data).is_err());
        std::fs::write(&file, &bytes).unwrap();
        let restored = restore(&file, &data).unwrap();
        assert_eq!((restored.cluster, restored.index), (cluster, 7));
        assert!(matches!(restore(&file, &data), Err(Error::InUse(_))));
    }
}
