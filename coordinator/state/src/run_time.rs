//! The running time of a job, and its limits. A job runs while it holds resources, however it uses
//! them.

use muster_model::queues::{QueueName, SchedulerConfig};
use muster_model::{Action, Admission, GangSpec, JobId, JobPhase, Millis, Timestamp};
use serde::{Deserialize, Serialize};

use crate::array::{index_time_limit, own_index_limit};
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

/// The limits that extensions have given a job, or each index of an array.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TimeExtension {
    /// Replaces the limits in the manifest until one of them is changed. Like
    /// `activeDeadlineSeconds`, it counts anew when a gang is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own: Option<Millis>,
    /// See [`muster_model::JobView::granted_time_limit`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub granted: Option<Millis>,
}

impl TimeExtension {
    /// Whether a change of a job sets a new limit, which takes the place of [`Self::own`].
    pub fn is_ended_by_change(before: &GangSpec, new: &GangSpec) -> bool {
        match (before.scheduling.array, new.scheduling.array) {
            (Some(old_array), Some(new_array)) => new_array.time_limit != old_array.time_limit,
            (None, None) => {
                new.run_policy.active_deadline != before.run_policy.active_deadline
                    || new.scheduling.execution_limit != before.scheduling.execution_limit
            }
            _ => true,
        }
    }
}

/// The time limit that a job reaches first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeLeft {
    pub limit: Millis,
    /// The job's running time over all its placements when it reaches the limit.
    pub total: Millis,
    /// What is left at the start of the present or the next placement.
    pub remaining: Millis,
    /// When the job reaches the limit, if its time is running.
    pub deadline: Option<Timestamp>,
    /// Whether it is the limit of a step that others follow.
    pub is_of_early_step: bool,
}

impl RunTime {
    pub(crate) fn total(self, now: Timestamp) -> Millis {
        Millis(self.earlier.0 + self.since.map_or(0, |since| now.since(since).0))
    }
}

/// Where a time limit comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LimitSource {
    ActiveDeadline,
    ExecutionLimit,
    Extension,
    Step,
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
fn first_limit(
    job: &Job,
    extension: TimeExtension,
    run_time: RunTime,
    of_queue: Option<Millis>,
) -> Option<TimeLimit> {
    let RunTime { earlier, before_resume, .. } = run_time;
    let since_resume = Millis(earlier.0.saturating_sub(before_resume.0));
    let limit =
        |source, length: Option<Millis>, used| Some(TimeLimit { source, length: length?, used });
    let extended = if job.gang.scheduling.array.is_none() { extension.own } else { None };
    let own = match extended {
        Some(_) => [limit(LimitSource::Extension, extended, since_resume), None],
        None => [
            limit(LimitSource::ActiveDeadline, job.gang.run_policy.active_deadline, since_resume),
            limit(LimitSource::ExecutionLimit, job.gang.scheduling.execution_limit, earlier),
        ],
    };

    let before_step = job.finished_steps.last().map_or(Millis(0), |step| step.run_time);
    let in_step = Millis(earlier.0.saturating_sub(before_step.0)).min(since_resume);
    let steps = if extended.is_none() { job.gang.steps.as_ref() } else { None };
    let of_step = steps.and_then(|steps| steps.rules.time_limit);
    let limits = own.into_iter().chain([
        limit(LimitSource::Step, of_step, in_step),
        limit(LimitSource::Queue, of_queue, earlier),
    ]);
    limits.flatten().min_by_key(TimeLimit::remaining)
}

/// Returns the limit that ends a job. The limit of an array's queue applies to each index instead.
pub(crate) fn ending_limit(job: &Job, status: &JobStatus, gang: &Gang) -> Option<TimeLimit> {
    let admission =
        if job.gang.scheduling.array.is_none() { gang.admission.as_ref() } else { None };
    let of_queue = admission.and_then(|admission| admission.time_limit);
    first_limit(job, status.extension, status.run_time.unwrap_or_default(), of_queue)
}

/// Returns when a job reaches its limit, if its time is running.
pub(crate) fn deadline(job: &Job, status: &JobStatus, gang: &Gang) -> Option<Timestamp> {
    if status.phase.is_final() || status.phase == JobPhase::Suspended {
        return None;
    }
    let since = status.run_time?.since?;
    Some(since.plus(ending_limit(job, status, gang)?.remaining()))
}

impl State {
    fn own_limit(&self, id: JobId) -> Option<TimeLimit> {
        let status = self.status(id)?;
        first_limit(self.job(id)?, status.extension, status.run_time.unwrap_or_default(), None)
    }

    /// See [`muster_model::JobView::time_limit`]. For an array, this is how long an index can run
    /// at most.
    pub(crate) fn time_limit(&self, id: JobId) -> Option<Millis> {
        let limit = self.own_limit(id);
        let job = self.job(id)?;
        if job.gang.scheduling.array.is_none() {
            return limit.map(|limit| limit.length);
        }
        let of_index = own_index_limit(job, self.status(id)?);
        limit.map(|limit| limit.remaining()).into_iter().chain(of_index).min()
    }

    /// The terms under which a job holds resources. Only an array can have several.
    pub fn admissions(&self, id: JobId) -> Vec<&Admission> {
        let Some(gang) = self.gang(id).filter(|gang| gang.phase.is_placed()) else {
            return Vec::new();
        };
        if self.job(id).is_some_and(|job| job.gang.scheduling.array.is_none()) {
            return gang.admission.iter().collect();
        }

        let mut admissions = Vec::new();
        for (_, replica) in self.live_replicas_of(id) {
            if let Some(admission) = gang.admission_of(replica)
                && !admissions.contains(&admission)
            {
                admissions.push(admission);
            }
        }
        admissions
    }

    /// The time limit of an unfinished job as a whole, if its queue imposes `of_queue`.
    pub fn time_left(&self, id: JobId, of_queue: Option<Millis>) -> Option<TimeLeft> {
        let job = self.job(id)?;
        let status = self.status(id).filter(|status| !status.phase.is_final())?;
        let of_queue = if job.gang.scheduling.array.is_none() { of_queue } else { None };

        // Resuming a job resets some of its limits.
        let mut run_time = status.run_time.unwrap_or_default();
        if status.phase == JobPhase::Suspended {
            run_time.before_resume = run_time.earlier;
        }

        let limit = first_limit(job, status.extension, run_time, of_queue)?;
        let has_later_steps = job.gang.steps.as_ref().is_some_and(|steps| !steps.after.is_empty());
        Some(TimeLeft {
            limit: limit.length,
            total: Millis(run_time.earlier.0.saturating_add(limit.remaining().0)),
            remaining: limit.remaining(),
            deadline: deadline(job, status, self.gang(id)?),
            is_of_early_step: limit.source == LimitSource::Step && has_later_steps,
        })
    }

    /// The time limit of each index of an array, under an admission or before any.
    pub fn time_limit_per_index(&self, id: JobId, admission: Option<&Admission>) -> Option<Millis> {
        let job = self.job(id).filter(|job| job.gang.scheduling.array.is_some())?;
        index_time_limit(job, self.status(id)?, admission)
    }

    /// The time limit that a queue would impose on a job now.
    pub fn queue_time_limit(
        &self,
        id: JobId,
        config: &SchedulerConfig,
        queue: Option<&QueueName>,
    ) -> Option<Millis> {
        let granted = self.status(id)?.extension.granted;
        let limit = config.granted_time_limit(queue, self.time_limit(id), granted);
        limit.unwrap_or_else(|_| config.max_run_time(queue).max(granted))
    }

    /// The actions that give a running job the longer time that its queue would allow it now.
    pub fn time_limit_raises(&self, job: JobId, config: &SchedulerConfig) -> Vec<Action> {
        let Some(attempt) = self.gang(job).map(|gang| gang.attempt) else { return Vec::new() };
        let mut actions = Vec::new();
        for Admission { queue, time_limit, .. } in self.admissions(job) {
            let Some(admitted) = *time_limit else { continue };
            // Deleting a queue does not lift its limit.
            if queue.as_ref().is_some_and(|name| !config.queues.contains_key(name)) {
                continue;
            }
            let limit = self.queue_time_limit(job, config, queue.as_ref());
            if limit.is_none_or(|limit| limit > admitted) {
                actions.push(Action::RaiseTimeLimit { job, attempt, queue: queue.clone(), limit });
            }
        }
        actions.dedup();
        actions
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
