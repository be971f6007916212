//! Timers derived from the run policy.

use muster_model::{EarlySignal, JobId, Timestamp};

use crate::draft::Draft;
use crate::record::{TimerKey, TimerKind};

/// Starts a job's active time, even if its gang is not placed yet. As in Kubernetes, a bare pod's
/// time starts only when it is placed.
pub(crate) fn activate(draft: &mut Draft<'_>, job: JobId) {
    if !draft.expect_job(job).gang.deadline_includes_queueing() {
        return;
    }
    let mut status = draft.expect_status(job).clone();
    status.started = Some(draft.now);
    draft.set_status(job, Some(status));
    set_deadline(draft, job);
}

/// Sets the deadline timer of a started, unfinished job, or cancels it.
pub(crate) fn set_deadline(draft: &mut Draft<'_>, job: JobId) {
    let status = draft.expect_status(job);
    let started = status.started.filter(|_| !status.phase.is_final());
    match (started, draft.expect_job(job).gang.run_policy.active_deadline) {
        (Some(started), Some(span)) => {
            draft.set_timer(job, TimerKind::Deadline, started.plus(span));
        }
        _ => draft.cancel_timer(job, TimerKind::Deadline),
    }
}

/// Sets the timer that deletes a finished job, or cancels it.
pub(crate) fn set_time_to_live(draft: &mut Draft<'_>, job: JobId) {
    let completed = draft.expect_status(job).completed;
    match (completed, draft.expect_job(job).gang.run_policy.ttl_after_finished) {
        (Some(completed), Some(span)) => {
            draft.set_timer(job, TimerKind::TimeToLive, completed.plus(span));
        }
        _ => draft.cancel_timer(job, TimerKind::TimeToLive),
    }
}

/// Returns the signal that a job gets before its deadline, and when that is due.
pub(crate) fn early_signal(draft: &Draft<'_>, job: JobId) -> Option<(EarlySignal, Timestamp)> {
    let deadline = draft.timer(TimerKey { job, kind: TimerKind::Deadline })?.at;
    let mut roles = draft.expect_job(job).gang.roles.iter();
    let signal = roles.find_map(|role| role.pod.options().signal().ok()?)?;
    Some((signal, signal.due(deadline)))
}
