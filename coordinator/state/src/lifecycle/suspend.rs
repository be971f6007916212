//! `runPolicy.suspend`: a suspended gang stops and releases its resources. When resumed, it is
//! queued again.

use muster_model::{AfterStop, ConditionType, GangPhase, JobId, JobPhase};

use super::settle::settle;
use super::{run_time, set_condition, set_gang_phase, set_job_phase, stop};
use crate::draft::Draft;
use crate::messages;
use crate::record::TimerKind;

pub(crate) fn suspend(draft: &mut Draft<'_>, job: JobId) {
    if draft.expect_status(job).conditions.holds(ConditionType::Running) {
        let message = messages::suspended_message(draft, job);
        set_condition(draft, job, ConditionType::Running, false, message);
    }
    messages::suspended(draft, job);
    set_job_phase(draft, job, JobPhase::Suspended);
    let mut status = draft.expect_status(job).clone();
    status.started = None;
    status.streak = 0;
    status.program_streak = 0;
    status.kill_streak = 0;
    draft.set_status(job, Some(status));
    draft.cancel_timer(job, TimerKind::Deadline);
    stop(draft, job, AfterStop::Release);
}

pub(crate) fn resume(draft: &mut Draft<'_>, job: JobId) {
    if draft.expect_status(job).phase != JobPhase::Suspended {
        return;
    }
    messages::resumed(draft, job);
    set_job_phase(draft, job, JobPhase::Queued);
    run_time::activate(draft, job);
    match draft.expect_gang(job).phase {
        GangPhase::Released => {
            set_gang_phase(draft, job, GangPhase::Waiting);
            settle(draft, job);
        }
        GangPhase::Stopping { .. } => stop(draft, job, AfterStop::Requeue),
        _ => {}
    }
}
