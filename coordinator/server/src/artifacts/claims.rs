//! Has the agents delete the artifacts that deleted runs have left on the nodes: in the claims of
//! their namespaces, in the coordinator's root, and as copies.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_driver::{Driver, DriverError};
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{ISOLATION_LABEL, Uid};
use muster_pipelines::StepFolder;
use muster_proto::v1::{ArtifactSweep, answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;
use tracing::warn;

use super::SCAN_INTERVAL;
use crate::backup::KnownRuns;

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
    root: String,
) -> Result<Infallible, DriverError> {
    let mut known_runs = BTreeSet::new();
    let mut known = KnownRuns::default();
    let mut scans: u32 = 0;
    // A single node that does not isolate users has nothing to sweep, unless it once had company.
    let mut was_needed = false;
    let listing = ArtifactSweep { cluster, root, ..ArtifactSweep::default() };
    // The runs of a restored backup may be deleted before the first scan.
    driver.leads().await?;
    known.observe(&driver.applied());

    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        driver.leads().await?;
        let state = Arc::clone(&driver.states().borrow());
        let nodes = &state.tables().nodes;
        was_needed |= nodes.iter().nth(1).is_some()
            || nodes.iter().any(|(_, node)| node.label(ISOLATION_LABEL).is_some());
        if !was_needed {
            continue;
        }
        known.observe(&state);
        let runs: BTreeSet<Uid> = state.objects_of(RUNS).map(|(_, run)| run.uid.clone()).collect();
        let is_due = runs != known_runs || scans.is_multiple_of(SCANS_PER_SWEEP);
        (known_runs, scans) = (runs, scans.wrapping_add(1));
        if is_due {
            sweep(&driver, &agents, listing.clone(), &known).await;
        }
    }
}

async fn sweep(
    driver: &Driver,
    agents: &Arc<AgentCalls>,
    listing: ArtifactSweep,
    known: &KnownRuns,
) {
    let question = question::About::ArtifactSweep(listing.clone());
    let answers = agents.ask_all(question, SWEEP_TIMEOUT).await;
    // Read the state after the listing, so that a run missing from it has really been deleted.
    let Ok(state) = driver.snapshot().await else { return };
    let stored = answers.into_values().flat_map(|answer| match answer {
        answer::What::StoredRuns(runs) => runs.uids,
        _ => Vec::new(),
    });
    // A root may also hold folders that no run has made.
    let stored = stored.filter(|uid| uuid::Uuid::try_parse(uid).is_ok());
    let deleted: BTreeSet<String> =
        stored.filter(|uid| known.was_deleted(&state, &Uid(uid.clone()))).collect();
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

/// Returns the ids of those steps of `runs` whose results an existing run has reused, or that
/// an unfinished step has imported.
fn reused_steps(state: &State, runs: &BTreeSet<String>) -> Result<Vec<String>, UnreadableStatus> {
    let mut steps = BTreeSet::new();
    for (key, run) in state.objects_of(RUNS) {
        for result in RunStatus::read(key, run.status.as_deref())?.cached.into_values() {
            if result.folder.split('/').any(|part| runs.contains(part)) {
                steps.insert(result.step);
            }
        }
    }

    for (id, job) in state.tables().jobs.iter() {
        if state.status(*id).is_some_and(|status| !status.phase.is_final())
            && let Some(role) = job.gang.roles.first()
            && let Ok(inputs) = role.pod.options().step_inputs()
        {
            let folders = inputs.keys().filter_map(|uri| StepFolder::of_artifact(uri));
            let imported = folders.filter(|folder| runs.contains(folder.run));
            steps.extend(imported.map(|folder| folder.step.to_owned()));
        }
    }
    Ok(steps.into_iter().collect())
}
