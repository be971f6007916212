//! Lets a job that has ended run again. It keeps its uid, and with that its checkpoints, its logs
//! and the copies of its folder on the nodes.

use muster_model::{GangPhase, JobId, JobPhase, Reason};

use super::{array, placement};
use crate::dependencies;
use crate::draft::Draft;
use crate::record::TimerKind;
use crate::run_time::TimeExtension;

/// Turns a job that has ended into a suspended one, with a new time limit and a new number of
/// restarts.
pub(crate) fn reopen(draft: &mut Draft<'_>, job: JobId) -> Result<(), Reason> {
    let record = draft.expect_job(job);
    if record.deleting.is_some() {
        return Err(Reason::BeingDeleted { job: record.key.clone() });
    }
    if draft.expect_gang(job).phase != GangPhase::Released {
        let reason =
            format!("replicas of {} are still being stopped; repeat the change", record.key);
        return Err(Reason::StalePlan { reason });
    }
    placement::delete_replicas(draft, job);
    if array::is_array(draft, job) {
        array::reopen(draft, job);
    }
    draft.cancel_timer(job, TimerKind::TimeToLive);
    let mut status = draft.expect_status(job).clone();
    status.phase = JobPhase::Suspended;
    status.conditions.reopen();
    (status.started, status.completed) = (None, None);
    (status.restarts, status.streak, status.program_streak) = (0, 0, 0);
    status.kill_streak = 0;
    status.extension = TimeExtension::default();
    (status.run_time, status.failed_indexes) = (None, 0);
    draft.set_status(job, Some(status));
    dependencies::notify_dependents(draft, job);
    Ok(())
}
