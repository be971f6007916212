//! Timers derived from the run policy.

use muster_model::{EarlySignal, JobId, Timestamp};

use crate::draft::Draft;
use crate::record::{TimerKey, TimerKind};

/// Sets the timer that lets a finished job expire, or cancels it.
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
