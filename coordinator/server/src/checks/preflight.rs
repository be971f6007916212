//! Runs preflight checks for the gangs that wait for one. A new leader restarts unfinished checks.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_model::{Fence, GangPhase, JobId, NodeId};
use muster_sessions::AgentCalls;
use muster_state::{Body, Gang, Preflight, PreflightFinished, State};
use tokio::task::JoinSet;

use super::Check;
use super::report::Report;

/// The delay before a retry. Agents that do not respond may be reconnecting to a new leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of findings in an event.
const MAX_FINDINGS_PER_EVENT: usize = 6;

/// Starts a check for each gang that needs one. The caller drops this future when leadership
/// is lost.
pub(crate) async fn run_preflights(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    let mut states = driver.states();
    let mut previous = Arc::new(State::new());
    let mut state = driver.snapshot().await?;
    let mut running = JoinSet::new();
    loop {
        for job in state.tables().gangs.changed_since(&previous.tables().gangs) {
            if let Some(fence) = pending_fence(&state, *job)
                .filter(|fence| pending_fence(&previous, *job) != Some(*fence))
            {
                let agents = Arc::clone(agents);
                let state = Arc::clone(&state);
                let check = Check {
                    agents,
                    state,
                    job: Some(*job),
                    ignores_job_variables: false,
                    timeout: Check::DEFAULT_TIMEOUT,
                    min_bandwidth: 0,
                };
                running.spawn(preflight(driver.clone(), check, *job, fence));
            }
        }

        tokio::select! {
            changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
            Some(_) = running.join_next() => {}
        }
        previous = std::mem::replace(&mut state, Arc::clone(&states.borrow_and_update()));
    }
}

/// A check waits until all replicas are ready. They then hold their GPUs, their environments exist,
/// and building those no longer disturbs the measurement.
fn pending_fence(state: &State, job: JobId) -> Option<Fence> {
    state
        .gang(job)
        .filter(|gang| gang.awaits_preflight && gang.phase == GangPhase::Preparing)
        .filter(|gang| state.job(job).is_some_and(|job| gang.all_ready(&job.gang)))
        .map(Gang::fence)
}

async fn preflight(driver: Driver, check: Check, job: JobId, fence: Fence) {
    let nodes: BTreeSet<NodeId> =
        check.state.replicas_of(job).map(|(_, replica)| replica.node).collect();
    let nodes = Vec::from_iter(nodes);
    let mut report = check.run(&driver, &nodes).await;
    if report.is_worth_retrying() {
        tokio::time::sleep(RETRY_INTERVAL).await;
        report = check.run(&driver, &nodes).await;
    }
    let mut sentences = Vec::new();
    let uses_gpus =
        check.state.job(job).is_some_and(|job| job.gang.roles.iter().any(|role| role.uses_gpus()));
    if uses_gpus {
        for node in acquit(&driver, &check, &nodes, &mut report).await {
            sentences.push(format!(
                "node {} is not cordoned, because it was blamed only with the job's variables; \
                 check the job's NCCL_*, FI_* and UCX_*",
                check.name(node)
            ));
        }
    }
    sentences.extend(report.describe(&check));
    sentences.truncate(MAX_FINDINGS_PER_EVENT);
    let message = sentences.join("; ");
    let bad = report.bad_nodes();
    let outcome = if !bad.is_empty() {
        tracing::warn!(%message, "a preflight has found bad nodes");
        Preflight::Bad(bad.into_iter().collect())
    } else if report.evidence.wrong_sums.is_some() {
        Preflight::WrongSums
    } else if report.bandwidth().is_some() {
        Preflight::Passed
    } else {
        Preflight::Inconclusive
    };
    let checked = Body::PreflightFinished(PreflightFinished { job, fence, outcome, message });
    // Retry until the result is committed, because nothing else unblocks the gang.
    while driver.submit(None, checked.clone()).await.is_err() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Repeats a check that has blamed nodes in pairs, now with the agents' own variables, so that a
/// job's setting cannot close a node. Removes the nodes that are not blamed again from the report,
/// and returns them.
async fn acquit(
    driver: &Driver,
    check: &Check,
    nodes: &[NodeId],
    report: &mut Report,
) -> BTreeSet<NodeId> {
    let is_faulty = |node: &NodeId| report.evidence.faulty.contains_key(node);
    let mut suspects = report.bad_nodes();
    suspects.retain(|node| !is_faulty(node));
    if suspects.is_empty() {
        return suspects;
    }

    let nodes: Vec<NodeId> = nodes.iter().copied().filter(|node| !is_faulty(node)).collect();
    let retest = Check { ignores_job_variables: true, ..check.clone() };
    let confirmed = retest.run(driver, &nodes).await.bad_nodes();
    let acquitted = &suspects - &confirmed;
    for part in &mut report.parts {
        part.findings.nodes.retain(|node, _| !acquitted.contains(node));
    }
    acquitted
}
