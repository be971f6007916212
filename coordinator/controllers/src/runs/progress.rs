//! How far a run is, for whoever wants to see it.

use muster_kinds::pipeline::{RunSpec, RunStatus, state};
use muster_model::{ObjectKey, Uid};
use muster_pipelines::{Progress, TaskState};
use muster_state::State;

use super::parsed::ParsedRun;
use super::{facts, records};

/// See the module.
#[derive(Debug, Clone)]
pub struct RunProgress {
    /// What runs.
    pub spec: RunSpec,
    /// How far it is.
    pub progress: Progress,
}

/// How far a run is; `None` if there is none of this name.
#[must_use]
pub fn run_progress(state: &State, key: &ObjectKey) -> Option<RunProgress> {
    let object = state.tables().objects.get(key)?;
    let parsed: ParsedRun = object.spec()?;
    let status = RunStatus::read(object.status.as_deref());
    let run = facts(key, object, &parsed, &status);
    let ParsedRun { spec, pipeline, .. } = parsed;
    let look = |path: &str| records::of(state, &run, &status, path);
    let mut progress = pipeline.progress(&run, &look);
    if state::is_final(status.state_after(spec.retries)) {
        for task in progress.tasks.iter_mut().filter(|task| !task.state.is_final()) {
            let has_begun = task.step.is_some();
            task.state = if has_begun { TaskState::Canceled } else { TaskState::Skipped };
        }
    }
    Some(RunProgress { spec, progress })
}

/// What runs, by the id of the run.
#[must_use]
pub fn run_spec(state: &State, id: &str) -> Option<RunSpec> {
    let key = state.object_by_uid(&Uid(id.to_owned()))?;
    state.tables().objects.get(key)?.spec()
}
