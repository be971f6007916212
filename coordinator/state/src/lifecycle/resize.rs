//! Resizes a running elastic gang: it saves a checkpoint, stops and restarts. This does not count
//! as a failure.

use muster_model::{AfterStop, ConditionType, GangPhase, JobId, JobPhase, Severity};

use super::{replace, set_condition, set_job_phase, stop};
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

/// Restarts a gang that is too large, or that is too small and has room to grow.
pub(crate) fn resize(draft: &mut Draft<'_>, job: JobId) {
    set_timer(draft, job);
    let is_ending = draft.expect_gang(job).tally.iter().any(|role| role.exited() > 0);
    if is_ending || !needs_resize(draft, job) {
        return;
    }
    let spec = &draft.expect_job(job).gang;
    let (size, desired) = (spec.size(), *spec.sizes().end());
    let next = if size < desired {
        replace::next_nodes(draft, job).map_or(0, |nodes| nodes.len() as u32).max(size)
    } else if let max_shrinkage @ 1.. = training::max_shrinkage(draft, job) {
        desired.max(size.saturating_sub(max_shrinkage))
    } else {
        training::request_checkpoint_to_shrink(draft, job);
        size
    };
    if next == size {
        let reason = match replace::older_waiting(draft, job) {
            _ if size > desired => "a new checkpoint has to be uploaded first".to_owned(),
            Some(older) => format!("{} is older and waits for room", older.key),
            None => "no other node has room".to_owned(),
        };
        let message = format!("The gang's size is {size} instead of {desired}: {reason}.");
        return draft.event(job, Severity::Normal, "NotResized".into(), message);
    }
    let message = format!(
        "The gang restarts to change its size from {size} to {next}; this does not count as a failure."
    );
    draft.event(job, Severity::Normal, "Resizing".into(), message.clone());
    set_job_phase(draft, job, JobPhase::Restarting);
    set_condition(draft, job, ConditionType::Restarting, true, message);
    stop(draft, job, AfterStop::Resize);
}
