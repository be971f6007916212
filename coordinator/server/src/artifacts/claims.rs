//! Has the agents delete the artifacts that deleted runs have left in the claims of their
//! namespaces.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{ISOLATION_LABEL, Uid};
use muster_proto::v1::{ArtifactSweep, answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;
use tracing::warn;

use super::SCAN_INTERVAL;

/// While the set of runs stays the same, the agents are asked only once in this many scans. That
/// covers nodes that were away, and runs that existed only between two scans.
const SCANS_PER_SWEEP: u32 = 60;
/// An agent that takes longer goes on deleting, and is asked again in the next sweep.
const SWEEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Sweeps the claims whenever this member leads and the set of runs has changed.
pub(crate) async fn sweep_claims(
    driver: Driver,
    agents: Arc<AgentCalls>,
    cluster: String,
) -> Result<Infallible, DriverError> {
    let mut known_runs = BTreeSet::new();
    let mut scans: u32 = 0;
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        driver.leads().await?;
        let state = Arc::clone(&driver.states().borrow());
        if !state.tables().nodes.iter().any(|(_, node)| node.label(ISOLATION_LABEL).is_some()) {
            continue;
        }
        let runs: BTreeSet<Uid> = state.objects_of(RUNS).map(|(_, run)| run.uid.clone()).collect();
        let is_due = runs != known_runs || scans.is_multiple_of(SCANS_PER_SWEEP);
        (known_runs, scans) = (runs, scans.wrapping_add(1));
        if is_due {
            sweep(&driver, &agents, &cluster).await;
        }
    }
}

async fn sweep(driver: &Driver, agents: &Arc<AgentCalls>, cluster: &str) {
    let listing = ArtifactSweep { cluster: cluster.to_owned(), ..ArtifactSweep::default() };
    let question = question::About::ArtifactSweep(listing.clone());
    let answers = agents.ask_all(question, SWEEP_TIMEOUT).await;
    // Read the state after the listing, so that a run missing from it has really been deleted.
    let Ok(state) = driver.snapshot().await else { return };
    let stored = answers.into_values().flat_map(|answer| match answer {
        answer::What::StoredRuns(runs) => runs.uids,
        _ => Vec::new(),
    });
    let deleted: BTreeSet<String> =
        stored.filter(|uid| state.object_by_uid(&Uid(uid.clone())).is_none()).collect();
    if deleted.is_empty() {
        return;
    }

    let deleted_runs = deleted.iter().cloned().collect();
    let find_reused = move || reused_steps(&state, &deleted);
    let Ok(reused) = tokio::task::spawn_blocking(find_reused).await else { return };
    match reused {
        Ok(kept_steps) => {
            let sweep = ArtifactSweep { kept_steps, deleted_runs, ..listing };
            agents.ask_all(question::About::ArtifactSweep(sweep), SWEEP_TIMEOUT).await;
        }
        Err(error) => warn!(%error, "artifacts in claims are not cleaned up"),
    }
}

/// Returns the ids of those steps of `runs` whose results an existing run has reused.
fn reused_steps(state: &State, runs: &BTreeSet<String>) -> Result<Vec<String>, UnreadableStatus> {
    let mut steps = BTreeSet::new();
    for (key, run) in state.objects_of(RUNS) {
        for result in RunStatus::read(key, run.status.as_deref())?.cached.into_values() {
            if result.folder.split('/').any(|part| runs.contains(part)) {
                steps.insert(result.step);
            }
        }
    }
    Ok(steps.into_iter().collect())
}
