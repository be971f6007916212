//! An elastic gang that runs changes its size: it saves a checkpoint, stops, and starts again. That is no failure.

use muster_model::{AfterStop, ConditionType, GangPhase, JobId, JobPhase, Severity};

use super::{replace, set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::record::TimerKind;
use crate::training;

fn runs_with_another_size(draft: &Draft<'_>, job: JobId) -> bool {
    let spec = &draft.the_job(job).gang;
    draft.the_gang(job).phase == GangPhase::Running && spec.size() != *spec.sizes().end()
}

/// (Re)sets the time at which a gang tries for the size that it wants.
pub(super) fn set_timer(draft: &mut Draft<'_>, job: JobId) {
    if runs_with_another_size(draft, job) {
        draft.set_timer(job, TimerKind::Resize, draft.now.plus(draft.policy.grow_every));
    } else {
        draft.cancel_timer(job, TimerKind::Resize);
    }
}

/// Stops a gang that is too large, or that is too small and finds room.
pub(crate) fn resize(draft: &mut Draft<'_>, job: JobId) {
    set_timer(draft, job);
    let is_ending = draft.the_gang(job).tally.iter().any(|role| role.exited() > 0);
    if is_ending || !runs_with_another_size(draft, job) {
        return;
    }
    let spec = &draft.the_job(job).gang;
    let (size, wanted) = (spec.size(), *spec.sizes().end());
    let next = if size < wanted {
        replace::next_nodes(draft, job).map_or(0, |nodes| nodes.len() as u32).max(size)
    } else if training::may_shrink(draft, job) {
        wanted
    } else {
        training::save_to_shrink(draft, job);
        size
    };
    if next == size {
        let why = match replace::older_waiting(draft, job) {
            _ if size > wanted => "a new checkpoint has to be uploaded first".to_owned(),
            Some(older) => format!("{} is older and waits for room", older.key),
            None => "no other node has room".to_owned(),
        };
        let message = format!("The gang's size is {size} instead of {wanted}: {why}.");
        return draft.event(job, Severity::Normal, "NotResized".into(), message);
    }
    let message =
        format!("The gang restarts to change its size from {size} to {next}; this is no failure.");
    draft.event(job, Severity::Normal, "Resizing".into(), message.clone());
    set_job_phase(draft, job, JobPhase::Restarting);
    set_condition(draft, job, ConditionType::Restarting, true, message);
    stop(draft, job, AfterStop::Resize);
}
