//! Reads the attempts of a run's steps from the state.

use muster_kinds::pipeline::{CachedResult, RESULTS, RunStatus};
use muster_model::{JobId, JobPhase, ObjectKey, Uid};
use muster_pipelines::{Attempt, Record, Run, Step, StepId};
use muster_state::State;
use serde::Deserialize;

use super::storage;
use crate::controller::View;

/// Returns the latest attempt of a step. An attempt that failed before the run was retried does not
/// count.
pub(super) fn latest_attempt(
    state: &State,
    run: &Run,
    status: &RunStatus,
    path: &str,
) -> Option<(Attempt, Record)> {
    let first = Attempt { run_retries: run.retries, step_retries: 0 };
    if let Some(CachedResult { step, folder, files }) = status.cached.get(path) {
        let (id, folder, files) = (StepId(step.clone()), folder.clone(), files.clone());
        return Some((first, Record::Cached { id, folder, files }));
    }
    if let Some(reason) = status.impossible.get(path) {
        return Some((first, Record::Failed { reason: reason.clone(), at: None }));
    }
    (0..=run.retries).rev().find_map(|run_retries| {
        let jobs = (0..).map_while(|step_retries| {
            let attempt = Attempt { run_retries, step_retries };
            Some((attempt, state.job_by_uid(&Uid(StepId::new(&run.id, path, attempt).0))?))
        });
        let (attempt, job) = jobs.last()?;
        let record = record(state, job);
        let counts = run_retries == run.retries
            || !matches!(record, Record::Failed { .. } | Record::Canceled);
        counts.then_some((attempt, record))
    })
}

fn record(state: &State, id: JobId) -> Record {
    let (Some(job), Some(status)) = (state.job(id), state.status(id)) else {
        return Record::Running;
    };
    if job.deleting.is_some() {
        return Record::Canceled;
    }
    match status.phase {
        JobPhase::Succeeded => {
            let outputs = state.step_outputs(job);
            match outputs.error {
                Some(reason) => Record::Failed { reason, at: None },
                None => Record::Succeeded { files: outputs.values },
            }
        }
        JobPhase::Failed => {
            // Report only the cause: the job's own message would say whether it restarts, but
            // retries are up to the run.
            let generation = state.gang(id).map(|gang| gang.generation);
            let message =
                match status.failures.last().filter(|last| Some(last.generation) == generation) {
                    Some(last) => format!("{}.", last.cause),
                    None => status
                        .conditions
                        .last()
                        .map(|last| last.message.clone())
                        .unwrap_or_default(),
                };
            let failure = state.gang(id).and_then(|gang| gang.failure.as_ref());
            let message =
                failure.and_then(|failure| storage::explain(&failure.status)).unwrap_or(message);
            let last_lines = state.step_outputs(job).error.unwrap_or_default();
            let reason = match &*last_lines {
                "" => message,
                lines => format!("{message}\n{lines}"),
            };
            Record::Failed { reason, at: status.completed.map(|at| at.0) }
        }
        _ => Record::Running,
    }
}

/// Returns the key of the StepResult with this cache key.
pub(super) fn result_key(run: &ObjectKey, fingerprint: &str) -> ObjectKey {
    let name = fingerprint.chars().take(40).collect();
    ObjectKey { resource: RESULTS.into(), namespace: run.namespace.clone(), name }
}

#[derive(Deserialize)]
struct ResultSpec {
    step: String,
    folder: String,
}

/// Returns the result of an earlier successful step with the same cache key.
pub(super) fn cached_result(view: &View<'_>, step: &Step) -> Option<CachedResult> {
    let key = result_key(view.key, step.fingerprint.as_deref()?);
    let object = view.state.tables().objects.get(&key)?;
    let ResultSpec { step, folder } = object.spec()?;
    let job = view.state.job_by_uid(&Uid(step.clone()))?;
    match record(view.state, job) {
        Record::Succeeded { files } => Some(CachedResult { step, folder, files }),
        _ => None,
    }
}
