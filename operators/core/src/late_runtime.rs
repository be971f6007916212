//! A TrainJob whose runtime does not exist yet. Tools that apply a folder of manifests create the
//! two in any order.

use muster_model::Millis;
use serde_json::json;

use crate::action::{Observation, Outcome};
use crate::ledger::Phase;
use crate::status::waiting_since;

/// Runtimes are not watched. A job looks again after a quarter of the time that it has waited,
/// within these bounds.
const MIN_INTERVAL: Millis = Millis(1_000);
const MAX_INTERVAL: Millis = Millis(30_000);

/// Whether the job has yet to start.
pub(crate) fn can_wait(seen: &Observation<'_>) -> bool {
    let ledger = seen.job.ledger.as_ref();
    seen.pods.is_empty()
        && seen.predecessor.is_none()
        && !seen.job.has_final_condition()
        && ledger.is_none_or(|ledger| matches!(ledger.phase, Phase::Waiting { .. }))
}

/// Reports which runtime is missing, and sets the time to look for it again.
pub(crate) fn wait(seen: &Observation<'_>) -> Outcome {
    const REASON: &str = "RuntimeNotFound";

    let job = seen.job;
    let reference = &job.manifest["spec"]["runtimeRef"];
    let name = reference["name"].as_str().unwrap_or_default();
    let runtime = if reference["kind"] == "TrainingRuntime" {
        format!("TrainingRuntime {}/{name}", job.namespace)
    } else {
        format!("ClusterTrainingRuntime {name}")
    };
    let message = format!("{runtime} does not exist. The job starts when it is created.");

    let mut status = json!({});
    job.status.add_waiting_condition(&mut status, REASON, &message, seen.now);
    let since = waiting_since(&status);
    let waited = seen.now.since(since.unwrap_or(seen.now));

    let mut outcome = Outcome::default();
    outcome.actions.extend(job.status.replace_with(status));
    outcome.warn(REASON, message);
    outcome.wake_at(seen.now.plus(Millis(waited.0 / 4).clamp(MIN_INTERVAL, MAX_INTERVAL)));
    outcome
}
