//! Extends the time limits of a job.

use muster_model::{Admission, GangPhase, JobId, JobPhase, Millis, Reason, Severity};

use super::check_unfinished;
use super::schedule::stale;
use crate::command::{Accepted, ExtendTimeLimit};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::JobStatus;
use crate::run_time::TimeExtension;

pub(super) fn extend(draft: &mut Draft<'_>, extend: &ExtendTimeLimit) -> Result<Accepted, Reason> {
    let ExtendTimeLimit { job, based_on, total, is_granted } = *extend;
    check_unfinished(draft, job)?;
    let status = draft.expect_status(job);
    if status.extension != based_on {
        return Err(stale("the time limit was changed concurrently; repeat the change".into()));
    }

    let is_array = lifecycle::array::is_array(draft, job);
    let uncounted = match status.run_time {
        Some(run_time) if !is_array && status.phase == JobPhase::Suspended => run_time.earlier,
        Some(run_time) if !is_array => run_time.before_resume,
        _ => Millis(0),
    };
    let own = Millis(total.0.saturating_sub(uncounted.0));
    let granted = if is_granted { Some(total) } else { based_on.granted };
    let extension = TimeExtension { own: Some(own), granted };
    let status = JobStatus { extension, ..status.clone() };
    draft.set_status(job, Some(status));
    raise(draft, job, Some(total), |_| true);
    // The queue's limit may have risen above `total` since the command was planned.
    if is_array && draft.expect_gang(job).phase == GangPhase::Running {
        lifecycle::array::timer_fired(draft, job);
    }

    let subject = if is_array { "The time limit of each index" } else { "The time limit" };
    let message = format!("{subject} was extended to {own}.");
    draft.event(job, Severity::Normal, "TimeLimitExtended".into(), message);
    Ok(Accepted::Done)
}

/// Raises the time limit of those admissions of a job that `applies` selects.
pub(super) fn raise(
    draft: &mut Draft<'_>,
    job: JobId,
    limit: Option<Millis>,
    applies: impl Fn(&Admission) -> bool,
) {
    let raise = |admission: &mut Admission| {
        if applies(admission) {
            admission.time_limit = admission.time_limit.zip(limit).map(|(old, new)| old.max(new));
        }
    };

    let mut gang = draft.expect_gang(job).clone();
    if let Some(admission) = &mut gang.admission {
        raise(admission);
    }
    draft.set_gang(job, Some(gang));

    for (id, replica) in draft.base.live_replicas_of(job) {
        let mut replica = replica.clone();
        if let Some(admission) = &mut replica.admission {
            raise(admission);
            draft.set_replica(id, Some(replica));
        }
    }

    // The timer of an array may now fire early, which only sets it again.
    lifecycle::run_time::update(draft, job);
}
