//! Lets a job expire at the end of its time to live, or when its owner no longer needs it.
//!
//! Only its nodes know whether it has the last copy of a result, so the leader deletes it after it
//! has asked them. Clients expect the job to vanish on time, so it becomes an earlier run at once.

use muster_model::{AfterStop, GangPhase, JobId, JobOrigin, Millis, RunPolicy, Timestamp};

use super::{finish, stop};
use crate::draft::Draft;
use crate::earlier_runs;
use crate::record::{Job, TimerKey, TimerKind};
use crate::state::State;

impl State {
    /// Returns when a job has expired, if it has. The leader deletes such a job unless its nodes
    /// have the last copy of a file.
    pub fn expired_at(&self, id: JobId) -> Option<Timestamp> {
        let span = self.job(id)?.gang.run_policy.ttl_after_finished?;
        let timer = self.tables().timers.get(&TimerKey { job: id, kind: TimerKind::TimeToLive });
        if timer.is_some() { None } else { Some(self.status(id)?.completed?.plus(span)) }
    }
}

impl Job {
    /// Whether its user has asked with `--rm` for its deletion after its end.
    pub fn deletes_itself(&self) -> bool {
        let mut origins = self.gang.roles.iter().map(|role| role.pod.options().origin());
        self.gang.run_policy.ttl_after_finished == Some(RunPolicy::SELF_DELETION_DELAY)
            && origins.any(|origin| origin == JobOrigin::CommandLine)
    }
}

/// Ends the time to live of a job, whose timer is gone.
pub(crate) fn expire(draft: &mut Draft<'_>, id: JobId) {
    let job = draft.expect_job(id).clone();
    if job.deletes_itself() {
        return finish::delete(draft, id, None);
    }
    // The leader looks for expired jobs outside the archive, and a write takes the job out of it.
    draft.set_job(id, Some(job));
    if draft.expect_gang(id).phase == GangPhase::Released {
        free_name_if_expired(draft, id);
    } else {
        stop(draft, id, AfterStop::Release);
    }
}

/// Ends a job that its owner no longer needs, and lets it expire now.
pub(crate) fn retire(draft: &mut Draft<'_>, id: JobId) {
    let Some(mut job) = draft.job(id).filter(|job| job.deleting.is_none()).cloned() else { return };
    job.gang.run_policy.ttl_after_finished = Some(Millis(0));
    draft.set_job(id, Some(job));
    if !draft.expect_status(id).phase.is_final() {
        finish::end_quietly(
            draft,
            id,
            "The job was stopped, because its owner no longer needs it.",
        );
    }
    draft.cancel_timer(id, TimerKind::TimeToLive);
    expire(draft, id);
}

/// Turns a job whose gang has been released into an earlier run, if it has expired.
pub(super) fn free_name_if_expired(draft: &mut Draft<'_>, id: JobId) {
    let has_expired = draft.expect_job(id).gang.run_policy.ttl_after_finished.is_some()
        && draft.expect_status(id).completed.is_some()
        && draft.timer(TimerKey { job: id, kind: TimerKind::TimeToLive }).is_none();
    if has_expired {
        // A job with an owner or a finalizer keeps its name until it is deleted.
        drop(earlier_runs::keep(draft, id));
    }
}
