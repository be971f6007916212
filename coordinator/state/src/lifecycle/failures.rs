//! The history of a job's failed generations.

use muster_model::{
    Cause, Exit, ExitStatus, GangPhase, JobId, Millis, ReplicaId, Timestamp, repeats_at_startup,
};

use crate::draft::Draft;
use crate::messages;
use crate::record::{FailedGeneration, JobStatus};

const MAX_HISTORY_ENTRIES: usize = 16;
/// Limit for the part of a program's message that events and conditions quote.
const MAX_HEADLINE_CHARS: usize = 300;

/// Returns the start of a failed program's termination message, as one line. The message of a
/// service's replica may be the end of its log, of which the last line says most.
pub(super) fn headline(exit: &Exit, is_service: bool) -> Option<String> {
    let message = exit.message.as_deref()?;
    if exit.status.cause() != Cause::Program {
        return None;
    }
    let message = if is_service { message.trim().lines().next_back()? } else { message };
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    Some(message.trim().chars().take(MAX_HEADLINE_CHARS).map(printable).collect())
}

/// Returns when the current generation failed, which is before its other ranks had stopped.
fn failed_at(draft: &Draft<'_>, job: JobId) -> Timestamp {
    let gang = draft.expect_gang(job);
    if matches!(gang.phase, GangPhase::Stopping { .. }) { gang.since } else { draft.now }
}

/// Returns how long the current generation ran before it failed, if it was started.
pub(super) fn run_time(draft: &Draft<'_>, job: JobId) -> Option<Millis> {
    Some(failed_at(draft, job).since(draft.expect_gang(job).opened?))
}

/// Adds the current generation's failure to the history.
pub(super) fn record(draft: &mut Draft<'_>, job: JobId) {
    let gang = draft.expect_gang(job);
    let Some(failure) = gang.failure.as_ref() else {
        return;
    };

    let first = messages::blamed_fault(draft, job, failure);
    let mut status = draft.expect_status(job).clone();
    if status.failures.len() == MAX_HISTORY_ENTRIES {
        status.failures.remove(0);
    }

    let has_steps = first.is_some_and(|first| first.fault.step.is_some());
    let mut failed = FailedGeneration {
        exit_code: None,
        generation: gang.generation,
        rank: first.and_then(|first| first.rank).unwrap_or(failure.rank),
        cause: messages::describe_failure(draft, job, failure),
        // For a program that has reported steps, repeated failures are detected by step instead of
        // by message. The message after a fault of a node says nothing about the program.
        message: if has_steps || gang.health.fault.is_some() {
            None
        } else {
            failure.message.clone()
        },
        at: failed_at(draft, job),
        lasted: run_time(draft, job),
    };

    if draft.expect_job(job).gang.is_service() {
        let replica = draft.replica(ReplicaId { job, rank: failure.rank });
        failed.message = replica.and_then(|replica| replica.phase.exit()?.message.clone());
        let was_started = !matches!(failure.status, ExitStatus::StartFailed { .. });
        failed.exit_code = was_started.then(|| failure.status.code());
        // Log lines are long, and a replica may restart for ever.
        status.failures.iter_mut().for_each(|earlier| earlier.message = None);
    }

    status.failures.push(failed);
    draft.set_status(job, Some(status));
}

/// Whether the program has failed with the same message soon after each of its last two starts.
pub(super) fn fails_repeatedly_at_startup(status: &JobStatus) -> bool {
    let [.., before, last] = &status.failures[..] else { return false };
    let lasted = [before.lasted, last.lasted];
    repeats_at_startup(before.message.as_deref(), last.message.as_deref(), lasted)
}
