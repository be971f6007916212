//! Resizes a running elastic gang: it saves a checkpoint, stops and restarts. This does not count
//! as a failure.

use muster_model::{AfterStop, ConditionType, GangPhase, JobId, JobPhase, Severity};

use super::{set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::record::TimerKind;
use crate::training;

fn needs_resize(draft: &Draft<'_>, job: JobId) -> bool {
    let spec = &draft.expect_job(job).gang;
    draft.expect_gang(job).phase == GangPhase::Running && spec.size() != *spec.sizes().end()
}

/// Sets or cancels the timer at which a gang next tries to reach its desired size.
pub(super) fn set_timer(draft: &mut Draft<'_>, job: JobId) {
    if needs_resize(draft, job) {
        draft.set_timer(job, TimerKind::Resize, draft.now.plus(draft.policy.grow_interval));
    } else {
        draft.cancel_timer(job, TimerKind::Resize);
    }
}

/// Restarts a gang that is too large. For one that is too small, the new timer makes the scheduler
/// look for room.
pub(crate) fn resize(draft: &mut Draft<'_>, job: JobId) {
    set_timer(draft, job);
    let is_ending = draft.expect_gang(job).tally.iter().any(|role| role.exited() > 0);
    if is_ending || !needs_resize(draft, job) {
        return;
    }
    let spec = &draft.expect_job(job).gang;
    let size = spec.size();
    let desired = *spec.sizes().end();
    let reason = if size < desired {
        "it grows when there is room that no other job is waiting for"
    } else if let max_shrinkage @ 1.. = training::max_shrinkage(draft, job) {
        let next = desired.max(size.saturating_sub(max_shrinkage));
        return restart(draft, job, &format!("change its size from {size} to {next}"));
    } else {
        training::request_checkpoint_to_shrink(draft, job);
        "a new checkpoint has to be uploaded first"
    };
    let message = format!("The gang's size is {size} instead of {desired}: {reason}.");
    draft.event(job, Severity::Normal, "NotResized".into(), message);
}

/// Restarts a gang for which the scheduler has found more room.
pub(crate) fn grow(draft: &mut Draft<'_>, job: JobId) {
    let spec = &draft.expect_job(job).gang;
    let goal = format!("change its size from {} to at most {}", spec.size(), spec.sizes().end());
    restart(draft, job, &goal);
}

fn restart(draft: &mut Draft<'_>, job: JobId, goal: &str) {
    let message = format!("The gang restarts to {goal}; this does not count as a failure.");
    draft.event(job, Severity::Normal, "Resizing".into(), message.clone());
    set_job_phase(draft, job, JobPhase::Restarting);
    set_condition(draft, job, ConditionType::Restarting, true, message);
    stop(draft, job, AfterStop::Resize);
}
