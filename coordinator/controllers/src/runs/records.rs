//! What the state knows of the steps of a run.

use muster_kinds::pipeline::{RESULTS, RunStatus, Taken};
use muster_model::{JobId, JobPhase, ObjectKey, Uid};
use muster_pipelines::{Attempt, Record, Run, Step, StepId};
use muster_state::State;
use serde::Deserialize;

use super::storage;
use crate::controller::View;

/// The newest attempt of a step. One that had failed before the run was tried again does not count.
pub(super) fn of(
    state: &State,
    run: &Run,
    status: &RunStatus,
    path: &str,
) -> Option<(Attempt, Record)> {
    let first = Attempt { of_run: run.retries, of_step: 0 };
    if let Some(Taken { step, folder, files }) = status.cached.get(path) {
        let (id, folder, files) = (StepId(step.clone()), folder.clone(), files.clone());
        return Some((first, Record::Cached { id, folder, files }));
    }
    if let Some(why) = status.impossible.get(path) {
        return Some((first, Record::Failed { why: why.clone(), at: None }));
    }
    (0..=run.retries).rev().find_map(|of_run| {
        let jobs = (0..).map_while(|of_step| {
            let attempt = Attempt { of_run, of_step };
            Some((attempt, state.job_by_uid(&Uid(StepId::new(&run.id, path, attempt).0))?))
        });
        let (attempt, job) = jobs.last()?;
        let record = record(state, job);
        let counts =
            of_run == run.retries || !matches!(record, Record::Failed { .. } | Record::Canceled);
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
                Some(why) => Record::Failed { why, at: None },
                None => Record::Succeeded { files: outputs.values },
            }
        }
        JobPhase::Failed => {
            // Only the cause: whether a step is tried again is not for its job to say.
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
            let why = match &*last_lines {
                "" => message,
                lines => format!("{message}\n{lines}"),
            };
            Record::Failed { why, at: status.completed.map(|at| at.0) }
        }
        _ => Record::Running,
    }
}

/// How the result of a step is stored that others may take.
pub(super) fn result_key(run: &ObjectKey, fingerprint: &str) -> ObjectKey {
    let name = fingerprint.chars().take(40).collect();
    ObjectKey { resource: RESULTS.into(), namespace: run.namespace.clone(), name }
}

#[derive(Deserialize)]
struct ResultSpec {
    step: String,
    folder: String,
}

/// The result of an earlier step that was the same.
pub(super) fn earlier(view: &View<'_>, step: &Step) -> Option<Taken> {
    let key = result_key(view.key, step.fingerprint.as_deref()?);
    let object = view.state.tables().objects.get(&key)?;
    let ResultSpec { step, folder } = object.spec()?;
    let job = view.state.job_by_uid(&Uid(step.clone()))?;
    match record(view.state, job) {
        Record::Succeeded { files } => Some(Taken { step, folder, files }),
        _ => None,
    }
}
