//! Moves a job from one step to the next. The gang of a step that has succeeded is stopped and
//! queued again, as the gang of the next step.

use muster_model::{
    AfterStop, ConditionType, GangSpec, JobId, JobPhase, Millis, PodSpec, Severity,
};

use super::settle::has_succeeded;
use super::{set_condition, set_job_phase, stop};
use crate::draft::Draft;
use crate::health::GangHealth;
use crate::record::{Gang, Job, JobStatus, RoleTally};
use crate::steps::FinishedStep;

/// How many roles the name of a step lists.
const MAX_LISTED_ROLES: usize = 3;

/// Names the current step of a job by its roles.
pub(crate) fn step_name(spec: &GangSpec) -> String {
    let roles = spec.roles.iter().take(MAX_LISTED_ROLES);
    let names: Vec<String> = roles.map(|role| role.name.lower()).collect();
    let more = if spec.roles.len() > names.len() { ", ..." } else { "" };
    names.join(", ") + more
}

/// Whether the current step has succeeded, and another one follows.
pub(crate) fn is_step_done(draft: &Draft<'_>, job: JobId) -> bool {
    let record = draft.expect_job(job);
    record.gang.has_next_step()
        && draft.expect_gang(job).phase.is_placed()
        && has_succeeded(draft, job)
}

/// Stops the replicas that remain of a step that has succeeded.
pub(super) fn end(draft: &mut Draft<'_>, job: JobId) {
    let message = format!("Step {} succeeded.", step_name(&draft.expect_job(job).gang));
    set_condition(draft, job, ConditionType::Running, false, message);
    set_job_phase(draft, job, JobPhase::Queued);
    stop(draft, job, AfterStop::Requeue);
}

/// Makes the next step the current one, if the gang has stopped after its success.
pub(super) fn advance_if_done(draft: &mut Draft<'_>, job: JobId) {
    let is_over =
        draft.expect_status(job).phase.is_final() || draft.expect_job(job).deleting.is_some();
    if is_over || !is_step_done(draft, job) {
        return;
    }

    let mut replicas = Vec::new();
    for id in draft.replica_ids(job) {
        replicas.extend(draft.replica(id).cloned());
        draft.set_replica(id, None);
    }
    let gang = draft.expect_gang(job);
    let status = draft.expect_status(job).clone();
    let run_time = status.run_time.map(|run_time| run_time.total(draft.now));
    let mut record = draft.expect_job(job).clone();
    record.finished_steps.push(FinishedStep {
        fence: gang.fence(),
        opened: gang.opened,
        replicas,
        restarts: status.restarts,
        run_time: run_time.unwrap_or_default(),
    });

    let finished = step_name(&record.gang);
    record.gang = record.gang.at_step(record.finished_steps.len());
    let message = format!("Step {finished} succeeded; {} is next.", step_name(&record.gang));
    draft.event(job, Severity::Normal, "StepSucceeded".into(), message);
    begin(draft, &record);
    draft.set_job(job, Some(record));
}

/// Puts a job whose gang an update has replaced, or that is reopened, at the step where it goes on.
/// `old` is its gang before the update. Finished steps count only if they would do the same again.
pub(crate) fn align_steps(draft: &mut Draft<'_>, job: &mut Job, old: &GangSpec, last: usize) {
    if job.gang.steps.is_none() && old.steps.is_none() {
        return;
    }
    let shape = |gang: &GangSpec| -> Vec<_> {
        gang.roles.iter().map(|role| (role.name.clone(), role.replicas)).collect()
    };
    let pairs = old.gangs().zip(job.gang.gangs());
    let unchanged = pairs.take_while(|(old, new)| shape(old) == shape(new) && runs_same(old, new));
    let unchanged = unchanged.count();

    job.gang = job.gang.clone().at_step(last.min(unchanged));
    job.finished_steps.truncate(job.gang.step());
    if job.gang.step() != old.step() || shape(&job.gang) != shape(old) {
        begin(draft, job);
    }
}

/// Whether two gangs of one shape run the same programs on the same volumes.
fn runs_same(old: &GangSpec, new: &GangSpec) -> bool {
    let programs = |pod: &PodSpec| -> Vec<_> {
        let containers = pod.init_containers.iter().chain(&pod.containers).cloned();
        containers.map(|it| (it.image, it.command, it.args, it.env, it.env_from)).collect()
    };
    old.roles.iter().zip(&new.roles).all(|(old, new)| {
        programs(&old.pod) == programs(&new.pod) && old.pod.claims() == new.pod.claims()
    })
}

/// Lets the finished steps of a reopened job count against none of its limits, which start anew.
pub(crate) fn reopen_steps(job: &mut Job) {
    for step in &mut job.finished_steps {
        step.restarts = 0;
        step.run_time = Millis(0);
    }
}

/// Forgets what belongs to the gang of another step.
fn begin(draft: &mut Draft<'_>, job: &Job) {
    let mut gang = Gang {
        opened: None,
        earlier_starts: None,
        rendezvous: None,
        tally: vec![RoleTally::default(); job.gang.roles.len()],
        failure: None,
        health: GangHealth::default(),
        ..draft.expect_gang(job.id).clone()
    };
    gang.downloads.prepared_nodes.clear();
    draft.set_gang(job.id, Some(gang));

    let status = JobStatus {
        streak: 0,
        program_streak: 0,
        kill_streak: 0,
        failures: Vec::new(),
        ..draft.expect_status(job.id).clone()
    };
    draft.set_status(job.id, Some(status));
}
