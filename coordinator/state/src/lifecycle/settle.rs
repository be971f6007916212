//! Decides a gang's next transition from its phase and its tally.

use muster_model::{AfterStop, GangPhase, JobId, JobPhase, RoleIndex};

use super::finish::StopCause;
use super::{array, finish, generation, placement, restart, set_job_phase, stop, survivors};
use crate::downloads;
use crate::draft::Draft;
use crate::record::{Gang, replica_id};
use crate::training;

/// Performs the transition that the gang's phase and tally call for, if any. Idempotent.
pub(crate) fn settle(draft: &mut Draft<'_>, job: JobId) {
    // An earlier step of the same decision may have removed the job.
    let Some(gang) = draft.gang(job) else { return };
    match gang.phase {
        GangPhase::Preparing
            if gang.downloads.is_released() && gang.all_ready(&draft.expect_job(job).gang) =>
        {
            downloads::finish(draft, job);
        }
        GangPhase::Preparing
            if !gang.awaits_preflight && gang.all_ready(&draft.expect_job(job).gang) =>
        {
            generation::open(draft, job);
        }
        GangPhase::Preparing
            if muster_model::seeded_bug("open_early")
                && gang.tally.iter().any(|role| role.ready > 0) =>
        {
            generation::open(draft, job);
        }
        GangPhase::Running if has_succeeded(draft, job) => finish::succeed_when_done(draft, job),
        GangPhase::Finishing => finish::succeed_when_done(draft, job),
        // The last replicas succeeded while the gang was being stopped, so nothing is left to run.
        GangPhase::Waiting
            if draft.expect_job(job).gang.parallelism.is_some() && has_succeeded(draft, job) =>
        {
            finish::succeed(draft, job, StopCause::Interrupted);
        }
        GangPhase::Waiting | GangPhase::Running if array::has_failed(draft, job) => {
            array::fail(draft, job);
        }
        // An array keeps running while its remaining indexes wait.
        GangPhase::Running if array::is_array(draft, job) => {}
        // Some ranks have not run yet, but the gang's nodes accept no new replicas.
        GangPhase::Running
            if gang.all_exited() && draft.expect_job(job).gang.parallelism.is_some() =>
        {
            set_job_phase(draft, job, JobPhase::Restarting);
            stop(draft, job, AfterStop::Requeue);
        }
        // The deciding ranks succeeded before the stop order reached them. Another rank's failure
        // does not undo that.
        GangPhase::Stopping { next: AfterStop::EvaluateFailure } if has_succeeded(draft, job) => {
            finish::succeed(draft, job, StopCause::Interrupted);
        }
        // The same applies to a gang that was being evicted or resized.
        GangPhase::Stopping { next: AfterStop::Requeue | AfterStop::Resize }
            if has_succeeded(draft, job)
                && draft.expect_status(job).phase == JobPhase::Restarting =>
        {
            finish::succeed(draft, job, StopCause::Interrupted);
        }
        GangPhase::Draining { .. } if gang.all_exited() => finish::release(draft, job),
        GangPhase::Stopping { next } if gang.all_exited() => after_stop(draft, job, next),
        GangPhase::Stopping { next: AfterStop::EvaluateFailure } if gang.all_exited_or_paused() => {
            let dismissed_any = survivors::dismiss_unfit(draft, job);
            if !dismissed_any {
                after_stop(draft, job, AfterStop::EvaluateFailure);
            }
        }
        _ => {}
    }
}

fn after_stop(draft: &mut Draft<'_>, job: JobId, next: AfterStop) {
    training::end_span(draft, job);
    match next {
        AfterStop::EvaluateFailure => restart::restart_or_fail(draft, job),
        AfterStop::Release => finish::release(draft, job),
        AfterStop::Resize => generation::restart_now(draft, job),
        AfterStop::Requeue => placement::requeue(draft, job),
    }
}

pub(super) fn has_succeeded(draft: &Draft<'_>, job: JobId) -> bool {
    let spec = &draft.expect_job(job).gang;
    let gang: &Gang = draft.expect_gang(job);
    if let Some(steps) = spec.steps.as_ref().filter(|steps| !steps.rules.awaited.is_empty()) {
        let is_done = |role: &RoleIndex| gang.tally[role.0].succeeded == spec.role(*role).replicas;
        let mut awaited = steps.rules.awaited.iter();
        return if steps.rules.needs_one { awaited.any(is_done) } else { awaited.all(is_done) };
    }

    let succeeded = gang.tally[spec.success.role().0].succeeded;
    spec.has_succeeded(succeeded, |rank| {
        draft.replica(replica_id(job, rank)).is_some_and(|replica| replica.phase.is_success())
    })
}
