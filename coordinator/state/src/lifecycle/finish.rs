//! Ends a job by success, failure, deadline or deletion, and releases its gang.

use muster_model::{AfterStop, CleanPodPolicy, ConditionType, GangPhase, JobId, JobPhase, Millis};

use super::settle::settle;
use super::{
    array, evict, placement, replica, set_condition, set_gang_phase, set_job_phase, steps, stop,
    timers, write_condition,
};
use crate::dependencies;
use crate::draft::Draft;
use crate::level::Feature;
use crate::messages;
use crate::notifications;
use crate::record::{Job, Replica, TimerKind};
use crate::training;

/// Why replicas that are still at work are stopped when their job succeeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopCause {
    /// The job's `cleanPodPolicy` asks for it.
    Policy,
    /// They have been idle for [`IDLE_LIMIT`](crate::IDLE_LIMIT).
    Idle,
    /// The gang is evicted or preempted, or was already stopping.
    Interrupted,
}

/// Ends a job whose success rule is met, unless it has to wait for replicas that are still at work.
pub(super) fn succeed_when_done(draft: &mut Draft<'_>, job: JobId) {
    let spec = &draft.expect_job(job).gang;
    let is_awaited = spec.run_policy.clean_pod_policy == CleanPodPolicy::None
        && !spec.has_next_step()
        && any_at_work(draft, job);
    if !is_awaited || !draft.supports(Feature::FinishingGangs) {
        return succeed(draft, job, StopCause::Policy);
    }
    if draft.expect_gang(job).phase == GangPhase::Running {
        mark_running_once(draft, job);
        set_gang_phase(draft, job, GangPhase::Finishing);
        placement::free_exited(draft, job);
    }
}

fn mark_running_once(draft: &mut Draft<'_>, job: JobId) {
    if matches!(draft.expect_status(job).phase, JobPhase::Starting | JobPhase::Restarting) {
        replica::mark_running(draft, job);
    }
}

/// Marks a job as succeeded, and stops its remaining ranks. Those that are at work are named, with
/// the `cause`.
pub(crate) fn succeed(draft: &mut Draft<'_>, job: JobId, cause: StopCause) {
    mark_running_once(draft, job);
    crate::auto_resume::warn_if_unused(draft, job);
    if draft.expect_job(job).gang.has_next_step() {
        return steps::end(draft, job);
    }
    complete(draft, job, JobPhase::Succeeded);
    let message = messages::succeeded(draft, job);
    notifications::job_ended(draft, job, &message);
    set_condition(draft, job, ConditionType::Succeeded, true, message);
    placement::free_exited(draft, job);
    let phase = draft.expect_gang(job).phase;
    if matches!(phase, GangPhase::Stopping { .. }) {
        name_failed_replicas(draft, job);
    }
    match draft.expect_job(job).gang.run_policy.clean_pod_policy {
        CleanPodPolicy::None if phase == GangPhase::Running && any_at_work(draft, job) => {
            let until = draft.now.plus(longest_grace(draft, job));
            set_gang_phase(draft, job, GangPhase::Draining { until });
            draft.set_timer(job, TimerKind::Drain, until);
            settle(draft, job);
        }
        _ => {
            name_stopped_replicas(draft, job, cause);
            stop(draft, job, AfterStop::Release);
        }
    }
}

/// Names the replicas of a job that has succeeded which do not get to finish their work.
pub(crate) fn name_stopped_replicas(draft: &mut Draft<'_>, job: JobId, cause: StopCause) {
    let gang = &draft.expect_job(job).gang;
    let is_cut_off = |replica: &Replica| {
        !gang.role(replica.role).serves && replica.phase.exit().is_none_or(|exit| exit.after_stop)
    };
    let ids = draft.replica_ids(job).into_iter();
    let stopped = ids.filter(|id| draft.replica(*id).is_some_and(is_cut_off));
    let names: Vec<String> = stopped.map(|id| gang.rank_name(id.rank)).collect();
    if !names.is_empty() {
        messages::stopped_despite_success(draft, job, &names, cause);
    }
}

/// Names the replicas that failed just before the job succeeded, and so are not restarted.
fn name_failed_replicas(draft: &mut Draft<'_>, job: JobId) {
    for id in draft.replica_ids(job) {
        let exit = draft.replica(id).and_then(|replica| replica.phase.exit()).cloned();
        if let Some(exit) = exit.filter(|exit| !exit.after_stop && !exit.status.is_success()) {
            messages::rank_failed_despite_success(draft, id, &exit);
        }
    }
}

/// Whether any live rank may exit by itself. Ranks that only serve others never do.
fn any_at_work(draft: &Draft<'_>, job: JobId) -> bool {
    let mut roles = draft.expect_job(job).gang.roles.iter().zip(&draft.expect_gang(job).tally);
    roles.any(|(role, tally)| !role.serves && tally.exited() < tally.total())
}

fn longest_grace(draft: &Draft<'_>, job: JobId) -> Millis {
    let roles = &draft.expect_job(job).gang.roles;
    roles.iter().map(|role| role.pod.termination_grace).max().unwrap_or_default()
}

/// Marks a job as failed and stops its gang.
pub(crate) fn fail(draft: &mut Draft<'_>, job: JobId, message: String) {
    mark_failed(draft, job, message, false);
}

pub(super) fn mark_failed(draft: &mut Draft<'_>, job: JobId, message: String, overdue: bool) {
    complete(draft, job, JobPhase::Failed);
    messages::failed(draft, job, &message);
    notifications::job_ended(draft, job, &message);
    write_condition(draft, job, ConditionType::Failed, true, message, overdue);
    stop(draft, job, AfterStop::Release);
}

/// Marks a job as failed that is no longer wanted. Nobody is notified, because nothing went wrong.
pub(crate) fn end_quietly(draft: &mut Draft<'_>, job: JobId, message: &str) {
    complete(draft, job, JobPhase::Failed);
    set_condition(draft, job, ConditionType::Failed, true, message.to_owned());
}

fn complete(draft: &mut Draft<'_>, job: JobId, phase: JobPhase) {
    set_job_phase(draft, job, phase);
    let mut status = draft.expect_status(job).clone();
    status.completed = Some(draft.now);
    draft.set_status(job, Some(status));
    draft.cancel_timer(job, TimerKind::Deadline);
    timers::set_time_to_live(draft, job);
}

/// Fails a job that has reached its time limit.
pub(super) fn deadline_passed(draft: &mut Draft<'_>, job: JobId) {
    if !draft.expect_status(job).phase.is_final() {
        let message = messages::deadline_passed(draft, job);
        mark_failed(draft, job, message, true);
    }
}

/// Starts deleting a job. Its ranks are stopped first, within `grace` or their own grace period.
pub(crate) fn delete(draft: &mut Draft<'_>, job: JobId, grace: Option<Millis>) {
    let record = draft.expect_job(job);
    if record.deleting.is_none() {
        let record = Job { deleting: Some(draft.now), ..record.clone() };
        draft.set_job(job, Some(record));
    }
    if grace.is_some() {
        evict::override_grace(draft, job, grace);
    }
    stop(draft, job, AfterStop::Release);
}

/// Purges a job that is being deleted, if its gang is released and it has no finalizer. Returns
/// whether it was purged.
pub(crate) fn purge_if_released(draft: &mut Draft<'_>, job: JobId) -> bool {
    let record = draft.expect_job(job);
    let is_released = draft.expect_gang(job).phase == GangPhase::Released;
    let can_purge = record.deleting.is_some() && !record.held && is_released;
    if can_purge {
        draft.purge(job);
    }
    can_purge
}

/// Releases a gang that will not restart, once all its ranks have stopped.
pub(super) fn release(draft: &mut Draft<'_>, job: JobId) {
    training::end_span(draft, job);
    draft.cancel_timer(job, TimerKind::Drain);
    draft.cancel_timer(job, TimerKind::Backoff);
    placement::free_exited(draft, job);
    steps::advance_if_done(draft, job);
    set_gang_phase(draft, job, GangPhase::Released);
    dependencies::notify_dependents(draft, job);
    if purge_if_released(draft, job) {
        return;
    }
    clean_up_replicas(draft, job);
    super::expiry::free_name_if_expired(draft, job);
}

fn clean_up_replicas(draft: &mut Draft<'_>, job: JobId) {
    let policy = draft.expect_job(job).gang.run_policy.clean_pod_policy;
    match (draft.expect_status(job).phase, policy) {
        (JobPhase::Succeeded | JobPhase::Failed, CleanPodPolicy::None) => {}
        // An array needs the records of all its indexes if it is resumed.
        _ if array::is_array(draft, job) => {}
        (JobPhase::Succeeded | JobPhase::Failed, CleanPodPolicy::Running) => {
            for id in draft.replica_ids(job) {
                let stopped = draft
                    .replica(id)
                    .and_then(|replica| replica.phase.exit())
                    .is_some_and(|exit| exit.after_stop);
                if stopped {
                    draft.set_replica(id, None);
                }
            }
        }
        _ => placement::delete_replicas(draft, job),
    }
}
