//! Checks the nodes of gangs that wait for it. A new leader begins again.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_model::{Fence, GangPhase, JobId, NodeId};
use muster_sessions::AgentCalls;
use muster_state::{Body, Checked, Gang, Preflight, State};
use tokio::task::JoinSet;

use super::{Check, Outcome};

/// Agents that do not answer may be on their way to a new leader: they are asked again after this time.
const AGAIN_AFTER: Duration = Duration::from_secs(5);
/// How many findings an event names.
const SENTENCES: usize = 6;

/// Runs until it is dropped with the leadership.
pub(crate) async fn preflights(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
) -> Result<Infallible, DriverError> {
    let mut states = driver.states();
    let (mut seen, mut state) = (Arc::new(State::new()), driver.snapshot().await?);
    let mut running = JoinSet::new();
    loop {
        for job in state.tables().gangs.changed_since(&seen.tables().gangs) {
            if let Some(fence) =
                waiting(&state, *job).filter(|fence| waiting(&seen, *job) != Some(*fence))
            {
                let (agents, state) = (Arc::clone(agents), Arc::clone(&state));
                let check = Check {
                    agents,
                    state,
                    job: Some(*job),
                    timeout: Check::TIMEOUT,
                    min_bandwidth: 0,
                };
                running.spawn(preflight(driver.clone(), check, *job, fence));
            }
        }
        tokio::select! {
            changed = states.changed() => changed.map_err(|_| DriverError::Stopping)?,
            Some(_) = running.join_next() => {}
        }
        seen = std::mem::replace(&mut state, Arc::clone(&states.borrow_and_update()));
    }
}

fn waiting(state: &State, job: JobId) -> Option<Fence> {
    state
        .gang(job)
        .filter(|gang| gang.unchecked && gang.phase == GangPhase::Preparing)
        .map(Gang::fence)
}

async fn preflight(driver: Driver, check: Check, job: JobId, fence: Fence) {
    let nodes: BTreeSet<NodeId> = check.state.replicas_of(job).map(|(_, one)| one.node).collect();
    let nodes = Vec::from_iter(nodes);
    let mut findings = check.run(&driver, &nodes).await;
    if matches!(findings.whole, Outcome::Unknown(_)) {
        tokio::time::sleep(AGAIN_AFTER).await;
        findings = check.run(&driver, &nodes).await;
    }
    let mut sentences = check.sentences(&findings);
    sentences.truncate(SENTENCES);
    let message = sentences.join("; ");
    let outcome = match findings.whole {
        Outcome::Passed { .. } => Preflight::Passed,
        _ if findings.nodes.is_empty() => Preflight::Inconclusive,
        _ => {
            tracing::warn!(%message, "a preflight has found bad nodes");
            Preflight::Bad(findings.nodes.into_keys().collect())
        }
    };
    let checked = Body::Checked(Checked { job, fence, outcome, message });
    // The gang waits for nothing else.
    while driver.submit(None, checked.clone()).await.is_err() {
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
