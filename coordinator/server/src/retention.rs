//! Deletes expired jobs that may have files on their nodes, once the nodes have confirmed that they
//! hold no file's only copy. The controllers leave such jobs alone: those that ran in copies of
//! their folders, runs whose outputs in place were copied, and jobs whose temporary files no
//! inventory has seen yet, because they have just ended or their node has been away.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_controllers::{Expired, JobsWithCopies};
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::retention::Retention;
use muster_model::observation::OtherRuns;
use muster_model::{Generation, JobId, Millis, Timestamp};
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
/// How many jobs a preview inspects at once.
const MAX_INSPECTIONS: usize = 16;
/// In a larger cluster, a job whose nodes are not recorded waits for the inventories instead.
const MAX_SEARCHED_NODES: usize = 100;

/// Whether a job has written files that only its nodes have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outputs {
    Absent,
    Present,
    Unknown,
}

/// What the last inspection of a job has found, and when the next one is due.
type Postponed = BTreeMap<JobId, (Outputs, Timestamp)>;

/// Inspects expired jobs whenever this member leads, until the coordinator stops.
pub(crate) async fn expire_jobs_without_outputs(
    driver: Driver,
    agents: Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    let mut postponed = Postponed::new();
    loop {
        driver.leads().await?;
        postponed.retain(|_, (outputs, _)| *outputs == Outputs::Present);
        tokio::select! {
            never = inspect_expired_jobs(&driver, &agents, &mut postponed) => never,
            ended = driver.deposed() => {
                if matches!(ended, DriverError::Stopping) {
                    return Err(ended);
                }
            }
        }
    }
}

/// Runs for one leadership. The controllers wait for the inventories anew in each, so under
/// frequent changes of the leader, only this deletes jobs.
async fn inspect_expired_jobs(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
    postponed: &mut Postponed,
) -> ! {
    let mut with_copies = JobsWithCopies::default();
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        let state = Arc::clone(&driver.states().borrow());
        let now = Clock.now();
        with_copies.start(now);
        postponed.retain(|_, (_, until)| *until > now);

        for job in with_copies.expired(&state, now) {
            if postponed.contains_key(&job) {
                continue;
            }
            // An archived job stays unpacked for as long as the copy of the state exists.
            let state = State::clone(&state);
            match outputs(&state, agents, job).await {
                Outputs::Absent => expire(driver, &state, job).await,
                Outputs::Present => {
                    info!(%job, "an expired job is kept, because only its nodes have its files");
                    postponed.insert(job, (Outputs::Present, now.plus(RECHECK_INTERVAL)));
                }
                Outputs::Unknown => {
                    debug!(%job, "an expired job is kept, because its nodes may have files");
                    postponed.insert(job, (Outputs::Unknown, now.plus(RETRY_INTERVAL)));
                }
            }
        }
    }
}

/// Returns what a policy would delete now. It asks the nodes as the deletion does.
pub(crate) async fn preview(
    state: &State,
    agents: &Arc<AgentCalls>,
    expired: Expired,
) -> Vec<Owned> {
    let Expired { mut targets, unless_with_outputs } = expired;
    let inspections = unless_with_outputs.into_iter().map(|job| {
        // An archived job stays unpacked for as long as the copy of the state exists.
        let state = state.clone();
        let agents = Arc::clone(agents);
        async move { (job, outputs(&state, &agents, job).await) }
    });
    let mut inspections = stream::iter(inspections).buffered(MAX_INSPECTIONS);
    while let Some((job, outputs)) = inspections.next().await {
        if outputs == Outputs::Absent {
            targets.push(Owned::Job(job));
        }
    }
    targets.sort();
    targets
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
    match muster_run_records::outputs::has_only_copies(state, agents, job).await {
        Some(true) => Outputs::Present,
        Some(false) => private_outputs(state, agents, job).await,
        None => Outputs::Unknown,
    }
}

async fn private_outputs(state: &State, agents: &Arc<AgentCalls>, job: JobId) -> Outputs {
    let is_recorded = state.holders_of_outputs(job).is_some_and(|holders| holders.is_complete)
        || has_run_once_in_place(state, job);
    // Files that an inventory has seen may be on a removed node, or between two nodes.
    let asks_all_nodes = !is_recorded
        && state.job(job).is_some_and(|job| !state.has_files_on_nodes(job))
        && state.tables().nodes.len() <= MAX_SEARCHED_NODES;
    let nodes = if asks_all_nodes {
        agents.all_nodes_for_outputs(state, job)
    } else {
        agents.nodes_with_outputs(state, job, None, OtherRuns::Refused)
    };
    let Some(nodes) = nodes else { return Outputs::Unknown };
    let Ok(listing) = tokio::time::timeout(ANSWER_TIMEOUT, nodes.list()).await else {
        return Outputs::Unknown;
    };

    let has_all_answers = listing.gaps.is_empty() && listing.superseded.is_empty();
    if listing.files().next().is_some() {
        Outputs::Present
    } else if (is_recorded || asks_all_nodes) && has_all_answers {
        Outputs::Absent
    } else {
        Outputs::Unknown
    }
}

/// The nodes of a manifest are not recorded, but without a restart they are those of its replicas.
fn has_run_once_in_place(state: &State, job: JobId) -> bool {
    let latest = state.replicas_of(job).map(|(_, replica)| replica.fence.generation).max();
    latest.is_some_and(|latest| latest <= Generation(1))
        && state.job(job).is_some_and(|job| !job.has_private_workspace())
}
