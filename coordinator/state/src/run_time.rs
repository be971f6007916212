//! The running time of a job, and its limits. A job runs while it holds resources, however it uses
//! them.

use muster_model::{JobId, JobPhase, Millis, Timestamp};
use serde::{Deserialize, Serialize};

use crate::record::{Gang, Job, JobStatus};
use crate::state::State;

/// How long a job has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunTime {
    /// The running time before `since`.
    pub earlier: Millis,
    /// When the job last began to run, or `None` if it does not run now.
    pub since: Option<Timestamp>,
    /// The part of `earlier` from before the job was last resumed.
    pub before_resume: Millis,
}

/// Where a time limit comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitSource {
    ActiveDeadline,
    ExecutionLimit,
    Queue,
}

/// A limit of a whole job's running time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeLimit {
    pub(crate) source: LimitSource,
    pub(crate) length: Millis,
    /// The part that was used before [`RunTime::since`].
    used: Millis,
}

impl TimeLimit {
    fn remaining(&self) -> Millis {
        Millis(self.length.0.saturating_sub(self.used.0))
    }
}

/// Returns the limit that the job reaches first, among its own and `of_queue`.
fn first_limit(job: &Job, status: &JobStatus, of_queue: Option<Millis>) -> Option<TimeLimit> {
    let RunTime { earlier, before_resume, .. } = status.run_time.unwrap_or_default();
    let since_resume = Millis(earlier.0.saturating_sub(before_resume.0));
    let limit =
        |source, length: Option<Millis>, used| Some(TimeLimit { source, length: length?, used });
    let limits = [
        limit(LimitSource::ActiveDeadline, job.gang.run_policy.active_deadline, since_resume),
        limit(LimitSource::ExecutionLimit, job.gang.scheduling.execution_limit, earlier),
        limit(LimitSource::Queue, of_queue, earlier),
    ];
    limits.into_iter().flatten().min_by_key(TimeLimit::remaining)
}

/// Returns the limit that ends a job. The limit of an array's queue applies to each index instead.
pub(crate) fn ending_limit(job: &Job, status: &JobStatus, gang: &Gang) -> Option<TimeLimit> {
    let admission =
        if job.gang.scheduling.array.is_none() { gang.admission.as_ref() } else { None };
    first_limit(job, status, admission.and_then(|admission| admission.time_limit))
}

/// Returns when a job reaches its limit, if its time is running.
pub(crate) fn deadline(job: &Job, status: &JobStatus, gang: &Gang) -> Option<Timestamp> {
    if status.phase.is_final() || status.phase == JobPhase::Suspended {
        return None;
    }
    let since = status.run_time.map_or(status.started, |run_time| run_time.since)?;
    Some(since.plus(ending_limit(job, status, gang)?.remaining()))
}

impl State {
    fn own_limit(&self, id: JobId) -> Option<TimeLimit> {
        first_limit(self.job(id)?, self.status(id)?, None)
    }

    /// See [`muster_model::JobView::time_limit`]. For an array, this is how long an index can run
    /// at most.
    pub(crate) fn time_limit(&self, id: JobId) -> Option<Millis> {
        let limit = self.own_limit(id);
        match self.job(id)?.gang.scheduling.array {
            Some(array) => {
                limit.map(|limit| limit.remaining()).into_iter().chain(array.time_limit).min()
            }
            None => limit.map(|limit| limit.length),
        }
    }

    /// The running time that counts against [`Self::time_limit`] when the job's placement begins.
    pub(crate) fn earlier_run_time(&self, id: JobId) -> Millis {
        if self.job(id).is_none_or(|job| job.gang.scheduling.array.is_some()) {
            return Millis(0);
        }
        let run_time = self.status(id).and_then(|status| status.run_time).unwrap_or_default();
        self.own_limit(id).map_or(run_time.earlier, |limit| limit.used)
    }
}
