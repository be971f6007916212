//! Checks and applies the actions of the scheduler. The scheduler plans concurrently on a snapshot,
//! so each action is refused unless it is still valid. Nothing here chooses a node or a victim.

mod bind;
mod preempt;
pub(super) mod room;

use muster_model::{Action, AfterStop, Attempt, JobId, Reason};

use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::Gang;

pub(super) fn decide(draft: &mut Draft<'_>, action: &Action) -> Result<Accepted, Reason> {
    match action {
        Action::Bind(placement) => bind::bind(draft, placement),
        Action::Rebind(placement) => bind::rebind(draft, placement),
        Action::Extend(placement) => super::extend_array::decide(draft, placement),
        Action::Grow { job, attempt } => {
            if !current_gang(draft, *job, *attempt)?.may_grow(&draft.expect_job(*job).gang) {
                return Err(stale(format!("the gang of job {job} cannot grow")));
            }
            lifecycle::grow(draft, *job);
            Ok(Accepted::Done)
        }
        Action::Requeue { job, attempt } => {
            check_under_repair(draft, *job, *attempt)?;
            lifecycle::stop(draft, *job, AfterStop::Requeue);
            Ok(Accepted::Done)
        }
        Action::Evict { job, attempt } => {
            current_gang(draft, *job, *attempt)?;
            lifecycle::evict(draft, *job, "its queue has the stopPolicy HoldAndDrain".into(), None);
            Ok(Accepted::Done)
        }
        Action::Preempt { job, attempt, victims, nomination } => {
            current_gang(draft, *job, *attempt)?;
            preempt::decide(draft, *job, victims, nomination)
        }
        Action::RaiseTimeLimit { job, attempt, queue, limit } => {
            current_gang(draft, *job, *attempt)?;
            super::time_limit::raise(draft, *job, *limit, |admission| admission.queue == *queue);
            Ok(Accepted::Done)
        }
    }
}

pub(super) fn stale(reason: String) -> Reason {
    Reason::StalePlan { reason }
}

/// Returns a job's gang, unless it has been placed again since the scheduler saw it.
pub(super) fn current_gang<'d>(
    draft: &'d Draft<'_>,
    job: JobId,
    attempt: Attempt,
) -> Result<&'d Gang, Reason> {
    match draft.gang(job) {
        None => Err(stale(format!("job {job} is gone"))),
        Some(gang) if gang.attempt == attempt => Ok(gang),
        Some(_) => Err(stale(format!("the gang of job {job} has another placement by now"))),
    }
}

fn check_under_repair(draft: &Draft<'_>, job: JobId, attempt: Attempt) -> Result<(), Reason> {
    if current_gang(draft, job, attempt)?.is_under_repair() {
        return Ok(());
    }
    Err(stale(format!("the gang of job {job} is not under repair")))
}
