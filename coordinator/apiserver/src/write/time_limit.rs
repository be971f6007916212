//! Extends the time limit of a job, within what its queue allows the caller.

use muster_driver::{Clock, DriverError};
use muster_kinds::rfc3339;
use muster_model::queues::{QueueName, SchedulerConfig};
use muster_model::{JobId, JobKey, Millis, Reason, RequestId, Timestamp};
use muster_state::{Body, ExtendTimeLimit, State};
use thiserror::Error;

use super::Writer;

/// Why a time limit was not extended.
#[derive(Debug, Error)]
pub enum ExtensionError {
    #[error("the job is gone")]
    Gone,
    #[error("{0} has no time limit, so there is nothing to extend")]
    Unlimited(JobKey),
    #[error(
        "the time limit of {0} applies to the array as a whole; raise its activeDeadlineSeconds or \
         its label kueue.x-k8s.io/max-exec-time-seconds instead"
    )]
    WholeArray(JobKey),
    #[error(
        "the time limit that {0} reaches first is that of its present step, and only the last step \
         can be extended; raise that step's activeDeadlineSeconds, and run the job again"
    )]
    EarlyStep(JobKey),
    #[error(
        "that would let the job run for {total}, and {} allows {max}; {} ask an admin of the \
         cluster to run this command",
        .queue.as_ref().map_or("this cluster".to_owned(), |name| format!("queue {name}")),
        smaller_extension(*.present, *.max),
    )]
    AboveMaximum { queue: Option<QueueName>, present: Millis, total: Millis, max: Millis },
    #[error(transparent)]
    Driver(#[from] DriverError),
}

fn smaller_extension(present: Millis, max: Millis) -> String {
    if present >= max {
        return "its limit already reaches that maximum, so".to_owned();
    }
    format!("extend it by at most {}, or", Millis(max.0 - present.0))
}

impl Writer {
    /// Adds `extra` to the time limit of a job, or of each index of an array. Returns warnings.
    ///
    /// # Errors
    /// If the job has no limit, has ended, or would exceed a maximum that binds the caller.
    pub async fn extend_time_limit(
        &self,
        request: Option<RequestId>,
        job: JobId,
        extra: Millis,
        may_exceed_maximum: bool,
    ) -> Result<Vec<String>, ExtensionError> {
        let state = self.driver.snapshot().await?;
        if request.is_some_and(|id| state.tables().requests.get(&id).is_some()) {
            return Ok(Vec::new());
        }
        let config = self.scheduler_config.lock().get(&state);
        let command = plan(&state, &config, job, extra, may_exceed_maximum)?;
        let warnings = maintenance_warnings(&state, &config, job, command.total);
        self.driver.submit(request, Body::ExtendTimeLimit(command)).await?;
        Ok(warnings)
    }
}

/// Names the maintenance windows that a job reaches if it may run for `total`.
fn maintenance_warnings(
    state: &State,
    config: &SchedulerConfig,
    id: JobId,
    total: Millis,
) -> Vec<String> {
    let Some(job) = state.job_view(id) else { return Vec::new() };
    let now = Timestamp(Clock.now().0);
    let is_array = job.policy.array.is_some();
    let used = if is_array { 0 } else { job.earlier_run_time.0 };
    let remaining = Millis(total.0.saturating_sub(used));
    let first_start = job.placed.iter().map(|replica| replica.since).min().unwrap_or(now);

    let mut warnings = Vec::new();
    for (name, window) in config.maintenance_windows.iter().filter(|(_, window)| window.end > now) {
        let runs_into_window = job.placed.iter().any(|replica| {
            let start = if is_array { replica.since } else { first_start };
            let node = state.node(replica.slot.node);
            start.plus(remaining) >= window.start
                && node.is_some_and(|node| window.covers(node.name.as_str(), &node.all_labels()))
        });
        let consequence = if runs_into_window {
            "the job may be stopped when its nodes are drained, so save a checkpoint before then"
        } else if job.placed.is_empty() && now.plus(remaining) >= window.start {
            "the job cannot start on the nodes of that window until it ends"
        } else {
            continue;
        };
        warnings.push(format!(
            "the new limit reaches into the maintenance window {name} from {} to {}; {consequence}",
            rfc3339(window.start),
            rfc3339(window.end)
        ));
    }
    warnings
}

fn plan(
    state: &State,
    config: &SchedulerConfig,
    id: JobId,
    extra: Millis,
    may_exceed_maximum: bool,
) -> Result<ExtendTimeLimit, ExtensionError> {
    let (job, status) = state.job(id).zip(state.status(id)).ok_or(ExtensionError::Gone)?;
    if status.phase.is_final() {
        return Err(DriverError::Rejected(Reason::Finished { job: job.key.clone() }).into());
    }

    // The queues in which the job runs or will run, each with the limit that it imposes.
    let admissions = state.admissions(id).into_iter();
    let mut queues: Vec<(Option<&QueueName>, Option<Millis>)> =
        admissions.map(|admission| (admission.queue.as_ref(), admission.time_limit)).collect();
    let is_array = job.gang.scheduling.array.is_some();
    let local = config.local_queue(&job.gang.scheduling, &job.key.namespace).ok().flatten();
    let next_queue = local.map(|(_, local)| &local.queue);
    if (queues.is_empty() || is_array) && !job.gang.is_service() {
        queues.push((next_queue, state.queue_time_limit(id, config, next_queue)));
    }

    // All indexes get one limit, which must not be lower than what any of them has.
    let limits: Option<Vec<Millis>> = queues.iter().map(|(_, limit)| *limit).collect();
    let of_queue = limits.into_iter().flatten().max();
    let time_left = state.time_left(id, of_queue);
    // An extension limits the whole job, so it would cut the later steps short.
    if time_left.is_some_and(|left| left.is_of_early_step) {
        return Err(ExtensionError::EarlyStep(job.key.clone()));
    }

    let of_job = time_left.map(|left| left.total);
    let of_index = state.time_limit_per_index(id, None);
    let present = match (of_index, of_job) {
        _ if !is_array => of_job,
        (None, Some(_)) => return Err(ExtensionError::WholeArray(job.key.clone())),
        _ => of_index.into_iter().chain(of_queue).min(),
    };
    let present = present.ok_or_else(|| ExtensionError::Unlimited(job.key.clone()))?;
    let total = Millis(present.0.saturating_add(extra.0));

    let based_on = status.extension;
    let maxima =
        queues.iter().filter_map(|(queue, _)| Some((config.max_run_time(*queue)?, *queue)));
    let allowed = maxima.map(|(max, queue)| (max.max(based_on.granted.unwrap_or_default()), queue));
    match allowed.min().filter(|(max, _)| total > *max) {
        Some((max, queue)) if !may_exceed_maximum => {
            Err(ExtensionError::AboveMaximum { queue: queue.cloned(), present, total, max })
        }
        exceeded => {
            // A running job that has been moved gets the time only for its present placement.
            let stays = queues.iter().any(|(queue, _)| *queue == next_queue);
            Ok(ExtendTimeLimit {
                job: id,
                based_on,
                total,
                is_granted: exceeded.is_some() && stays,
            })
        }
    }
}
