//! Deletes expired jobs that ran in copies of their folders, once their nodes have confirmed that
//! they wrote nothing there. The controllers leave such jobs alone, because the copies are deleted
//! with the job, and may hold the only copy of a model. The same goes for jobs that have just
//! ended, whose temporary files no inventory has seen yet.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_controllers::{Expired, JobsWithCopies};
use muster_driver::{Clock, Driver, DriverError};
use muster_kinds::retention::Retention;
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
        with_copies.start(now);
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
    let is_recorded = state.holders_of_outputs(job).is_some_and(|holders| holders.is_complete)
        || has_run_once_in_place(state, job);
    let Ok(nodes) = agents.nodes_with_outputs(state, job, None) else { return Outputs::Unknown };
    let Ok(listing) = tokio::time::timeout(ANSWER_TIMEOUT, nodes.list()).await else {
        return Outputs::Unknown;
    };

    if listing.files().next().is_some() {
        Outputs::Present
    } else if is_recorded && listing.gaps.is_empty() && listing.superseded.is_empty() {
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
