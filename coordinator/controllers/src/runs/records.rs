//! Reads the attempts of a run's steps from the state.

use muster_kinds::pipelines::{CachedResult, RESULTS, RunState, RunStatus};
use muster_kinds::timestamp;
use muster_model::{ExitStatus, JobId, JobPhase, Millis, ObjectKey, Timestamp, Uid};
use muster_pipelines::{Attempt, FailureCause, Record, Run, Step, StepId};
use muster_state::State;
use serde::Deserialize;

use super::{claims, storage};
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
    if let Some(CachedResult { step, folder, files, retries, .. }) = status.cached.get(path) {
        let id = StepId(step.clone());
        let folder = folder.clone();
        let files = files.clone();
        return Some((
            Attempt { run_retries: *retries, ..first },
            Record::Cached { id, folder, files },
        ));
    }

    if let Some(reason) = status.impossible.get(path) {
        return Some((first, Record::permanent_failure(reason.clone())));
    }

    (0..=run.retries).rev().find_map(|run_retries| {
        let (attempt, job) = attempts(state, &run.id, path, run_retries).last()?;
        let record = match record(state, job) {
            Record::Failed { at: Some(at), .. } if is_canceled_by(status, at) => Record::Canceled,
            record => record,
        };
        let counts = run_retries == run.retries
            || !matches!(record, Record::Failed { .. } | Record::Canceled);
        counts.then_some((attempt, record))
    })
}

/// Returns the attempts that a step has made in one retry of its run, with their jobs.
pub(super) fn attempts(
    state: &State,
    run: &str,
    path: &str,
    run_retries: u32,
) -> impl Iterator<Item = (Attempt, JobId)> {
    (0..).map_while(move |step_retries| {
        let attempt = Attempt { run_retries, step_retries };
        Some((attempt, state.job_by_uid(&Uid(StepId::new(run, path, attempt).0))?))
    })
}

/// Returns whether a job that failed at this time was ended by the termination of its run.
fn is_canceled_by(status: &RunStatus, failed_at: u64) -> bool {
    status.state == RunState::Canceled
        && timestamp(&status.completion_time).is_some_and(|ended| ended.0 <= failed_at)
}

pub(super) fn record(state: &State, id: JobId) -> Record {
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
                Some(reason) => Record::permanent_failure(reason),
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
                failure.and_then(|failure| storage::explain(state, id, failure)).unwrap_or(message);
            let last_lines = state.step_outputs(job).error.unwrap_or_default();
            let reason = match &*last_lines {
                "" => message,
                lines => format!("{message}\n{lines}"),
            };

            let has_node_fault = state.gang(id).is_some_and(|gang| gang.health.fault.is_some());
            let cause = match failure.map(|failure| &failure.status) {
                _ if has_node_fault => FailureCause::Node,
                Some(
                    ExitStatus::Lost | ExitStatus::NeverStarted | ExitStatus::StartFailed { .. },
                ) => FailureCause::Node,
                _ => FailureCause::Program,
            };

            Record::Failed { reason, at: status.completed.map(|at| at.0), cause }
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

/// Returns what a StepResult says, and the job that it refers to.
fn result(state: &State, key: &ObjectKey) -> Option<(ResultSpec, JobId)> {
    // An unreadable entry is a miss of the cache, so the step runs.
    let spec: ResultSpec = state.tables().objects.get(key)?.spec(key).ok()?;
    let job = state.job_by_uid(&Uid(spec.step.clone()))?;
    Some((spec, job))
}

/// Returns when the step that a StepResult refers to was created, if it has not ended.
pub(super) fn pending_since(state: &State, key: &ObjectKey) -> Option<Timestamp> {
    let (_, job) = result(state, key)?;
    (!state.status(job)?.phase.is_final()).then_some(state.job(job)?.created)
}

/// Returns the result of an earlier successful step with the same cache key, if the step may use
/// it.
pub(super) fn cached_result(
    view: &View<'_>,
    run: &Run,
    step: &Step,
    max_age: Option<Millis>,
) -> Option<CachedResult> {
    if !step.uses_cache || claims::is_claim_step(step) {
        return None;
    }
    let key = result_key(view.key, &step.fingerprint);
    let (ResultSpec { step, folder }, job) = result(view.state, &key)?;

    // A stored step may have succeeded with its rank 0 alone, and then lacks outputs.
    if view.state.gang(job)?.tally.iter().any(|role| role.succeeded < role.total()) {
        return None;
    }

    let age = view.now.since(view.state.status(job)?.completed?);
    match record(view.state, job) {
        Record::Succeeded { files } if max_age.is_none_or(|max_age| age < max_age) => {
            let writers = view.state.nodes_by_rank(job);
            let folder = run.relocate(&folder);
            Some(CachedResult { step, folder, files, writers, retries: run.retries })
        }
        _ => None,
    }
}
