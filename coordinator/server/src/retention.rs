//! Deletes expired jobs that ran in copies of their folders, once their nodes have confirmed that
//! they wrote nothing there. The controllers leave such jobs alone, because the copies are deleted
//! with the job, and may hold the only copy of a model.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use muster_controllers::JobsWithCopies;
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::retention::Retention;
use muster_model::{Generation, JobId, Millis, NodeId, ReplicaId, Timestamp};
use muster_proto::v1 as wire;
use muster_sessions::AgentCalls;
use muster_state::{Body, Expire, Owned, State};
use tracing::{debug, info};

const SCAN_INTERVAL: Duration = Duration::from_secs(5);
/// How long a node may take to compare a copy with the folder that was sent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a job is left alone after its nodes could not tell.
const RETRY_INTERVAL: Millis = Millis(600_000);
/// How long a job is left alone after its nodes had files.
const RECHECK_INTERVAL: Millis = Millis(86_400_000);
/// An archive that is longer than this counts as output, whatever it holds.
const MAX_ARCHIVE_BYTES: usize = 128 << 10;

/// Whether a job has written files into the copies of its folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outputs {
    Absent,
    Present,
    Unknown,
}

/// Inspects expired jobs whenever this member leads, until the coordinator stops.
pub(crate) async fn expire_jobs_without_outputs(
    driver: Driver,
    agents: Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    let mut with_copies = JobsWithCopies::default();
    let mut postponed: BTreeMap<JobId, Timestamp> = BTreeMap::new();
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        driver.leads().await?;
        let state = Arc::clone(&driver.states().borrow());
        let now = Clock.now();
        postponed.retain(|_, until| *until > now);

        for job in with_copies.expired(&state, now) {
            if postponed.contains_key(&job) {
                continue;
            }
            // An archived job stays unpacked for as long as the copy of the state exists.
            let state = State::clone(&state);
            match outputs(&state, &agents, job).await {
                Outputs::Absent => expire(&driver, &state, job).await,
                Outputs::Present => {
                    info!(%job, "an expired job is kept, because only its nodes have its files");
                    postponed.insert(job, now.plus(RECHECK_INTERVAL));
                }
                Outputs::Unknown => {
                    debug!(%job, "an expired job is kept, because its nodes may have files");
                    postponed.insert(job, now.plus(RETRY_INTERVAL));
                }
            }
        }
    }
}

async fn expire(driver: &Driver, inspected: &State, job: JobId) {
    // The policy may have changed while the nodes were asked.
    let policy = |state: &State| state.tables().objects.version(&Retention::key());
    if driver.read_applied(policy) != policy(inspected) {
        return;
    }

    let expire = Expire { targets: vec![Owned::Job(job)], unchanged_since: inspected.applied() };
    if let Err(error) = driver.submit(None, Body::Expire(expire)).await {
        debug!(%job, %error, "an expired job is not deleted; retrying");
    }
}

async fn outputs(state: &State, agents: &Arc<AgentCalls>, job: JobId) -> Outputs {
    let Some(nodes) = all_nodes(state, job) else { return Outputs::Unknown };
    // Outputs may have been moved to a node on which the job has never run.
    let has_moved =
        |node| state.job(job).is_some_and(|job| state.node_with_files(job, node) != node);
    if state.replicas_of(job).any(|(_, replica)| has_moved(replica.node)) {
        return Outputs::Present;
    }
    for node in nodes {
        let asking = outputs_on(state, agents, job, node);
        match tokio::time::timeout(ANSWER_TIMEOUT, asking).await {
            Ok(Outputs::Absent) => {}
            Ok(outputs) => return outputs,
            Err(_) => return Outputs::Unknown,
        }
    }
    Outputs::Absent
}

/// Returns the remaining nodes on which a job has ever run, or `None` if they are not recorded.
fn all_nodes(state: &State, id: JobId) -> Option<BTreeSet<NodeId>> {
    let mut nodes: BTreeSet<NodeId> = state.status(id)?.constant_nodes.iter().copied().collect();
    if state.job(id)?.gang.scheduling.array.is_some() {
        for (_, index) in state.replicas_of(id) {
            if index.fence.generation > Generation(1) {
                return None;
            }
            nodes.insert(index.node);
        }
    }

    let was_placed = state.gang(id)?.generation > Generation(0);
    if was_placed && nodes.is_empty() {
        return None;
    }
    nodes.retain(|node| state.node(*node).is_some());
    Some(nodes)
}

async fn outputs_on(state: &State, agents: &Arc<AgentCalls>, id: JobId, node: NodeId) -> Outputs {
    let (Some(job), Some(gang)) = (state.job(id), state.gang(id)) else { return Outputs::Unknown };

    // A job that ran in a shared folder has only what it left in its private `/tmp`.
    let has_copies = job.gang.roles.iter().any(|role| role.pod.options().folder().is_some());
    let path = if has_copies { "." } else { "/tmp" };

    // An agent answers only for its own replicas, whose records may have been deleted.
    for (rank, ..) in job.gang.ranks() {
        let record = state.replica(ReplicaId { job: id, rank });
        if record.is_some_and(|record| record.node != node) {
            continue;
        }

        let files = wire::FilesWanted {
            path: path.into(),
            name: "outputs".into(),
            written: true,
            directory: job.submit_dir.clone().unwrap_or_default(),
            ..wire::FilesWanted::default()
        };
        let call = wire::FilesCall {
            job_uid: job.uid.to_string(),
            replica: job.gang.rank_name(rank),
            generation: record.map_or(gang.generation, |record| record.fence.generation).0,
            files: Some(files),
            ..wire::FilesCall::default()
        };
        match has_files(agents, node, call).await {
            Ok(true) => return Outputs::Present,
            Ok(false) => return Outputs::Absent,
            Err(error) => debug!(job = %id, %node, %error, "a node does not list a job's files"),
        }
    }
    Outputs::Unknown
}

/// Whether the archive that a node sends has anything but directories.
async fn has_files(
    agents: &Arc<AgentCalls>,
    node: NodeId,
    call: wire::FilesCall,
) -> io::Result<bool> {
    let mut pieces = agents.read_files(Some(node), call);
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.try_next().await.map_err(io::Error::other)? {
        bytes.extend_from_slice(&piece);
        if bytes.len() > MAX_ARCHIVE_BYTES {
            return Ok(true);
        }
    }

    // Even an archive without entries has an end marker.
    if bytes.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    for entry in tar::Archive::new(&bytes[..]).entries()? {
        if !entry?.header().entry_type().is_dir() {
            return Ok(true);
        }
    }
    Ok(false)
}
