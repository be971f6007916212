//! Applies an updated manifest to a job. The API server has already checked that the changes are
//! allowed.

use muster_model::annotations::RESUME;
use muster_model::steps::REFRESH_PREFIX;
use muster_model::{
    GangPhase, GangSpec, JobId, JobPhase, ObjectMeta, RankSet, Reason, RunPolicy, SchedulingPolicy,
};
use serde_json::Value;

use crate::accounts;
use crate::command::UpdateJob;
use crate::dependencies;
use crate::draft::Draft;
use crate::lifecycle;
use crate::manifest::parse;
use crate::messages;
use crate::notifications;
use crate::quota::{self, Usage};
use crate::record::{Gang, Job};
use crate::run_time::TimeExtension;
use crate::steps::{has_download, needs_steps};
use crate::training;

pub(super) fn decide(draft: &mut Draft<'_>, update: &UpdateJob) -> Result<JobId, Reason> {
    let id =
        draft.job_id(&update.key).ok_or_else(|| Reason::JobNotFound { job: update.key.clone() })?;
    let mut job = draft.expect_job(id).clone();
    check_allowed(draft, &job, update)?;
    notifications::check(draft, &job.key, &update.manifest, &job.manifest)?;

    let mut old = job.gang.run_policy.clone();
    let new = update.gang.run_policy.clone();
    let reopens = update.reopens && draft.expect_status(id).phase.is_final();
    let mut step = job.gang.step();
    if reopens {
        // A job that has succeeded is resumed in order to train on.
        if draft.expect_status(id).phase == JobPhase::Succeeded {
            step = job.gang.main_step();
        }
        lifecycle::reopen(draft, id)?;
        lifecycle::reopen_steps(&mut job);
        old.suspend = true;
    }
    if old.suspend && step <= job.gang.main_step() && asks_for_refresh(update)? {
        step = step_with_downloads_repeated(draft, &job, step)?;
        crate::downloads::refresh(draft, id);
    }

    let is_final = draft.expect_status(id).phase.is_final();
    job.gang.run_policy = new.clone();
    // The scheduling policy may change at any time, and applies to the job's next placement.
    let array = job.gang.scheduling.array;
    let old_scheduling = std::mem::replace(
        &mut job.gang.scheduling,
        SchedulingPolicy { array, ..update.gang.scheduling.clone() },
    );
    if is_final && (!old.suspend && new.suspend || job.gang != update.gang) {
        return Err(Reason::Finished { job: job.key });
    }

    let is_active = !old.suspend && !new.suspend && !job.external;
    let is_scaled = update_gang(draft, &mut job, &update.gang, is_active)?;
    let stored = draft.base.job(id).map_or(&update.gang, |stored| &stored.gang);
    lifecycle::align_steps(draft, &mut job, stored, step);
    if old.suspend && !new.suspend && !job.external {
        let mut resumed = Usage::default();
        resumed.add(&job.gang);
        draft.check_quotas(&job.key.namespace, &resumed)?;
    }

    update_metadata(draft, &mut job, update);
    job.spec_generation += u64::from(update.spec_changed || reopens);

    // The job's size or priority may have changed.
    let is_rescheduled = job.gang != draft.expect_job(id).gang;
    let external = job.external;
    let is_deleting = job.deleting.is_some();
    let before = &draft.expect_job(id).gang;
    let takes_more = old.suspend
        || quota::class_of(before) != quota::class_of(&job.gang)
        || Usage::growth(before, &job.gang) != Usage::default();
    let before = before.clone();
    draft.set_job(id, Some(job));
    draft.record_replaced_inputs(id);
    follow_limits(draft, id, &before);
    if takes_more {
        quota::check_class_quotas(draft, id)?;
    }

    dependencies::declare(draft, id, &old_scheduling.dependencies)?;
    if is_deleting {
        lifecycle::purge_if_released(draft, id);
        return Ok(id);
    }

    if reopens && new.suspend {
        messages::suspended(draft, id);
    }
    if !external {
        apply_run_policy(draft, id, &old, &new);
        lifecycle::run_time::update(draft, id);
    }

    if is_rescheduled && draft.expect_gang(id).nomination.is_some() {
        let gang = Gang { nomination: None, ..draft.expect_gang(id).clone() };
        draft.set_gang(id, Some(gang));
    }

    if is_scaled {
        training::on_scaled(draft, id);
        lifecycle::resize(draft, id);
    }

    Ok(id)
}

fn asks_for_refresh(update: &UpdateJob) -> Result<bool, Reason> {
    if !update.reopens {
        return Ok(false);
    }
    let manifest: Value = parse(&update.manifest, &update.key)?;
    let request = manifest.annotation(RESUME);
    Ok(request.is_some_and(|request| request.starts_with(REFRESH_PREFIX)))
}

/// Returns the first download before `step`, or else `step`. An unchanged address does not show
/// that the files behind it are unchanged.
fn step_with_downloads_repeated(
    draft: &Draft<'_>,
    job: &Job,
    step: usize,
) -> Result<usize, Reason> {
    let Some(first) = job.gang.gangs().take(step).position(has_download) else { return Ok(step) };
    if draft.expect_gang(job.id).phase != GangPhase::Released {
        return Err(still_stopping(job));
    }
    Ok(first)
}

fn still_stopping(job: &Job) -> Reason {
    let reason = format!("replicas of {} are still being stopped; repeat the change", job.key);
    Reason::StalePlan { reason }
}

/// Adapts what depends on a job's queue, time limits, size and parallelism after a change.
fn follow_limits(draft: &mut Draft<'_>, id: JobId, before: &GangSpec) {
    let job = draft.expect_job(id);
    let new = &job.gang;
    let is_array = new.scheduling.array.is_some();
    let is_replaced = is_array != before.scheduling.array.is_some();
    // A ResourceQuota counts only as many indexes as the parallelism allows.
    let must_shrink = is_array
        && new.places(0) < before.places(0)
        && draft.base.quotas(job.key.namespace.as_str()).next().is_some();

    let mut status = draft.expect_status(id).clone();
    if TimeExtension::is_ended_by_change(before, new) {
        status.extension.own = None;
    }
    // An admin has granted the time for one queue. A present placement keeps it in its admission.
    if new.scheduling.queue_name() != before.scheduling.queue_name() {
        status.extension.granted = None;
    }
    if is_replaced || new.size() != before.size() {
        status.cancelled_indexes = RankSet::default();
    }
    draft.set_status(id, Some(status));

    if must_shrink {
        let reason = "the parallelism was lowered in a namespace with a ResourceQuota";
        lifecycle::array::evict_surplus(draft, id, reason);
    }
}

/// Checks that the job can still be changed, and that the update is based on its latest version.
fn check_allowed(draft: &Draft<'_>, job: &Job, update: &UpdateJob) -> Result<(), Reason> {
    if job.key.is_earlier_run() {
        return Err(Reason::Finished { job: job.key.clone() });
    }
    // Removing a finalizer is a metadata update, so it is allowed during deletion.
    if job.deleting.is_some() && (update.spec_changed || !job.held) {
        return Err(Reason::BeingDeleted { job: job.key.clone() });
    }

    let version = draft.base.tables_of(job.id).jobs.version(&job.id).unwrap_or_default();
    if version != update.based_on {
        return Err(Reason::StalePlan {
            reason: format!(
                "{} was changed concurrently (version {version}, expected {}); \
                 read it again and repeat the change",
                job.key, update.based_on
            ),
        });
    }
    Ok(())
}

/// Scales or replaces the job's gang, and returns whether it was scaled. Only an active job counts
/// against quotas.
fn update_gang(
    draft: &Draft<'_>,
    job: &mut Job,
    new: &GangSpec,
    is_active: bool,
) -> Result<bool, Reason> {
    let throttled = GangSpec { parallelism: new.parallelism, ..job.gang.clone() };
    let is_array = job.gang.scheduling.array.is_some() && new.parallelism.is_some();
    if is_array && throttled == *new {
        if is_active && throttled != job.gang {
            draft.check_quotas(&job.key.namespace, &Usage::growth(&job.gang, &throttled))?;
        }
        job.gang = throttled;
        return Ok(false);
    }

    let scaled = GangSpec { elastic: new.elastic.clone(), ..job.gang.clone() };
    let is_scaled = job.gang != scaled && scaled == *new;

    if is_scaled {
        if is_active {
            draft.check_quotas(&job.key.namespace, &Usage::growth(&job.gang, &scaled))?;
        }
        job.gang = scaled;
    } else if job.gang != *new {
        job.gang =
            replacement_gang(draft, job.id, &job.gang, new).ok_or_else(|| still_stopping(job))?;
    }
    Ok(is_scaled)
}

fn update_metadata(draft: &Draft<'_>, job: &mut Job, update: &UpdateJob) {
    job.manifest.clone_from(&update.manifest);
    if let Some(managed) = &update.managed {
        job.managed.clone_from(managed);
    }
    job.held = update.held;

    let owner = update.owner.clone();
    if owner.is_some() && owner != job.owner {
        job.runs_as_owner = accounts::is_mapped(draft, owner.as_ref());
        job.owner = owner;
    }
}

/// Returns the gang that replaces a suspended job's gang, or `None` while old replicas remain. With
/// limited parallelism, replicas that have succeeded still count.
fn replacement_gang(
    draft: &Draft<'_>,
    id: JobId,
    old: &GangSpec,
    new: &GangSpec,
) -> Option<GangSpec> {
    let mut gang = new.clone();
    // Initializers stay in every replica while their files might not reach a node.
    if old.steps.is_none() && !needs_steps(&gang) && draft.base.copy_obstacle(&gang).is_some() {
        gang.flatten_steps();
    }
    if !draft.replica_ids(id).is_empty() {
        if old.parallelism.is_none() || old.size() != new.size() {
            return None;
        }
        gang.parallelism.get_or_insert(new.size());
        // The records of an array and those of a gang are not interchangeable.
        gang.scheduling.array =
            old.scheduling.array.map(|old| gang.scheduling.array.unwrap_or(old));
    }
    (draft.expect_gang(id).phase == GangPhase::Released).then_some(gang)
}

fn apply_run_policy(draft: &mut Draft<'_>, id: JobId, old: &RunPolicy, new: &RunPolicy) {
    if old.ttl_after_finished != new.ttl_after_finished {
        lifecycle::set_time_to_live(draft, id);
    }
    match (old.suspend, new.suspend) {
        (false, true) => lifecycle::suspend(draft, id),
        (true, false) => lifecycle::resume(draft, id),
        _ if old.clean_pod_policy != new.clean_pod_policy => lifecycle::settle(draft, id),
        _ => {}
    }
}
