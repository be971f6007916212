//! Counts a job's running time, and keeps the timer of its time limit.

use muster_model::{JobId, JobPhase, Millis, Timestamp};

use super::{array, finish};
use crate::draft::Draft;
use crate::record::{JobStatus, TimerKind};
use crate::run_time::{RunTime, deadline};

/// Records the start time of a job that is created or resumed, from which `activeDeadlineSeconds`
/// counts anew. As in Kubernetes, a bare pod starts only when it is placed.
pub(crate) fn activate(draft: &mut Draft<'_>, job: JobId) {
    let mut status = draft.expect_status(job).clone();
    if !draft.expect_job(job).gang.is_own_replica() {
        status.started = Some(draft.now);
    }
    let earlier = status.run_time.map_or(Millis(0), |run_time| run_time.total(draft.now));
    status.run_time = Some(RunTime { earlier, since: None, before_resume: earlier });
    draft.set_status(job, Some(status));
    update(draft, job);
}

fn is_running(draft: &Draft<'_>, job: JobId) -> bool {
    let gang = draft.expect_gang(job);
    gang.phase.is_placed() && !(array::is_array(draft, job) && gang.all_exited())
}

/// Starts or stops counting, depending on whether the job holds resources, and sets its timer.
/// Idempotent.
pub(crate) fn update(draft: &mut Draft<'_>, job: JobId) {
    let is_running = is_running(draft, job);
    let old = draft.expect_status(job);
    let started =
        old.started.or((is_running && old.phase != JobPhase::Suspended).then_some(draft.now));
    let run_time = old.run_time.map(|run_time| {
        if is_running {
            RunTime { since: run_time.since.or(Some(draft.now)), ..run_time }
        } else {
            RunTime { earlier: run_time.total(draft.now), since: None, ..run_time }
        }
    });
    if (started, run_time) != (old.started, old.run_time) {
        let status = JobStatus { started, run_time, ..old.clone() };
        draft.set_status(job, Some(status));
    }
    match deadline(draft.expect_job(job), draft.expect_status(job), draft.expect_gang(job)) {
        Some(at) => draft.set_timer(job, TimerKind::Deadline, at),
        None => draft.cancel_timer(job, TimerKind::Deadline),
    }
}

/// Does not count the time since `from` as running time.
pub(crate) fn skip_since(draft: &mut Draft<'_>, job: JobId, from: Timestamp) {
    let mut status = draft.expect_status(job).clone();
    if let Some(RunTime { earlier, since: Some(since), .. }) = &mut status.run_time {
        earlier.0 += from.since(*since).0;
        *since = draft.now;
        draft.set_status(job, Some(status));
        update(draft, job);
    }
}

/// Fails a job that has reached its time limit.
pub(crate) fn timer_fired(draft: &mut Draft<'_>, job: JobId) {
    if is_running(draft, job) {
        finish::deadline_passed(draft, job);
    }
}
