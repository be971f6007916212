//! The progress of a run, for the API and the command line.

use muster_kinds::pipeline::{RunSpec, RunStatus, state};
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Progress, TaskState};
use muster_state::State;

use super::parsed::ParsedRun;
use super::{describe_run, records};

/// A run's spec and progress.
#[derive(Debug, Clone)]
pub struct RunProgress {
    /// The spec of the run.
    pub spec: RunSpec,
    /// The state of the run and of its tasks.
    pub progress: Progress,
}

/// Returns the progress of a run, or `None` if the run does not exist.
#[must_use]
pub fn run_progress(state: &State, key: &ObjectKey) -> Option<RunProgress> {
    let object = state.tables().objects.get(key)?;
    let parsed: ParsedRun = object.spec()?;
    let status = RunStatus::read(object.status.as_deref());
    let run = describe_run(key, object, &parsed, &status);
    let ParsedRun { spec, pipeline, .. } = parsed;
    let latest_attempt = |path: &str| records::latest_attempt(state, &run, &status, path);
    let mut progress = pipeline.progress(&run, &latest_attempt);
    if state::is_final(status.state_after(spec.retries)) {
        for task in progress.tasks.iter_mut().filter(|task| !task.state.is_final()) {
            let has_started = task.step.is_some();
            task.state = if has_started { TaskState::Canceled } else { TaskState::Skipped };
        }
    }
    Some(RunProgress { spec, progress })
}

/// Returns the spec of the run with this uid.
#[must_use]
pub fn run_spec(state: &State, id: &str) -> Option<RunSpec> {
    let key = state.object_by_uid(&Uid(id.to_owned()))?;
    state.tables().objects.get(key)?.spec()
}
