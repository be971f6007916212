//! The progress of a run, for the API and the command line.

use std::collections::BTreeSet;

use muster_kinds::pipelines::{RunSpec, RunStatus};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{JobId, ObjectKey, Uid};
use muster_pipelines::{Progress, Record, StepId, TaskProgress, TaskState};
use muster_state::State;

use super::parsed::ParsedRun;
use super::{describe_run, records};
use crate::warnings;

/// A run's spec and progress.
#[derive(Debug, Clone)]
pub struct RunProgress {
    /// The spec of the run, with the macros in its parameters expanded.
    pub spec: RunSpec,
    /// The status of the run.
    pub status: RunStatus,
    /// The state of the run and of its tasks.
    pub progress: Progress,
    /// The uid of the run.
    uid: Uid,
}

/// An attempt of a step that another one has replaced.
#[derive(Debug, Clone)]
pub struct EarlierAttempt {
    /// Its job.
    pub job: JobId,
    /// Why it failed, if it did.
    pub error: Option<String>,
}

impl RunProgress {
    /// Returns the warnings of the run and of the current attempts of its steps. One that several
    /// steps have names the step that had it first.
    pub fn warnings(&self, state: &State) -> Vec<String> {
        let mut found = Vec::new();
        for task in self.progress.tasks.iter().filter(|task| task.state != TaskState::Cached) {
            let job = task.step.as_ref().and_then(|step| state.job_by_uid(&Uid(step.0.clone())));
            let Some(job) = job else { continue };
            found.extend(warnings::of_job(state, job).map(|(id, text)| (id, text, &task.path)));
        }
        found.sort();

        let mut all = self.status.warnings.clone();
        let mut seen = BTreeSet::new();
        for (_, text, path) in found {
            if seen.insert(text) {
                warnings::add(&mut all, format!("{path}: {text}"));
            }
        }
        all
    }

    /// Returns the attempts of a task other than its current one, oldest first.
    pub fn earlier_attempts(&self, state: &State, task: &TaskProgress) -> Vec<EarlierAttempt> {
        let run = &*self.uid.0;
        let path = &*task.path;
        let retries = 0..=self.spec.retries;
        retries
            .flat_map(|retry| records::attempts(state, run, path, retry))
            .filter(|(attempt, _)| task.step != Some(StepId::new(run, path, *attempt)))
            .map(|(_, job)| match records::record(state, job) {
                Record::Failed { reason, .. } => EarlierAttempt { job, error: Some(reason) },
                _ => EarlierAttempt { job, error: None },
            })
            .collect()
    }
}

/// Returns the progress of a run, or `None` if the run does not exist.
///
/// # Errors
/// The manifest or the status of the run does not parse.
pub fn run_progress(
    state: &State,
    key: &ObjectKey,
) -> Result<Option<RunProgress>, UnreadableStatus> {
    let Some(object) = state.tables().objects.get(key) else { return Ok(None) };
    let parsed: ParsedRun = object.spec(key)?;
    let status = RunStatus::read(key, object.status.as_deref())?;

    let run = describe_run(key, object, &parsed, &status);
    let ParsedRun { mut spec, pipeline, .. } = parsed;
    spec.parameters = spec.expanded_parameters(&object.uid.0, object.created);
    let latest_attempt = |path: &str| records::latest_attempt(state, &run, &status, path);
    let mut progress = pipeline.progress(&run, &latest_attempt);
    if status.state_after(spec.retries).is_final() {
        for task in progress.tasks.iter_mut().filter(|task| !task.state.is_final()) {
            let has_started = task.step.is_some();
            task.state = if has_started { TaskState::Canceled } else { TaskState::Skipped };
        }
    }
    Ok(Some(RunProgress { spec, status, progress, uid: object.uid.clone() }))
}

/// Returns the spec of the run with this uid, with the macros in its parameters expanded.
///
/// # Errors
/// The manifest of the run does not parse.
pub fn run_spec(state: &State, id: &str) -> Result<Option<RunSpec>, UnreadableStatus> {
    let Some(key) = state.object_by_uid(&Uid(id.to_owned())) else { return Ok(None) };
    let Some(object) = state.tables().objects.get(key) else { return Ok(None) };
    let spec: RunSpec = object.spec(key)?;
    Ok(Some(RunSpec { parameters: spec.expanded_parameters(id, object.created), ..spec }))
}
