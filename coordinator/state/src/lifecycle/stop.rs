//! Stops a gang in any phase.

use muster_model::{AfterStop, GangPhase, JobId};

use super::settle::settle;
use super::{finish, placement, set_gang_phase, survivors};
use crate::draft::Draft;
use crate::record::TimerKind;
use crate::training;

/// Orders every rank to stop, and performs `next` once all have. A gang with nothing to stop
/// proceeds immediately.
pub(crate) fn stop(draft: &mut Draft<'_>, job: JobId, next: AfterStop) {
    match draft.expect_gang(job).phase {
        GangPhase::Released | GangPhase::Waiting => {
            if next == AfterStop::Release {
                finish::release(draft, job);
            }
        }
        GangPhase::Backoff { .. } => {
            draft.cancel_timer(job, TimerKind::Backoff);
            begin(draft, job, next);
        }
        GangPhase::Preparing
        | GangPhase::Running
        | GangPhase::Draining { .. }
        | GangPhase::Finishing => {
            draft.cancel_timer(job, TimerKind::Drain);
            begin(draft, job, next);
        }
        GangPhase::Stopping { next: planned } => begin(draft, job, merge(planned, next)),
    }
}

fn begin(draft: &mut Draft<'_>, job: JobId, next: AfterStop) {
    if draft.expect_gang(job).phase == GangPhase::Running {
        survivors::dismiss_adopting(draft, job);
    }
    training::on_stopping(draft, job, next);
    set_gang_phase(draft, job, GangPhase::Stopping { next });
    if matches!(next, AfterStop::Release | AfterStop::Requeue) {
        placement::free_exited(draft, job);
    }
    settle(draft, job);
}

/// A later follow-up action replaces an earlier one, except that a failure does not cancel a
/// release or requeue.
fn merge(planned: AfterStop, new: AfterStop) -> AfterStop {
    match (planned, new) {
        (AfterStop::Release | AfterStop::Requeue, AfterStop::EvaluateFailure) => planned,
        (_, new) => new,
    }
}
