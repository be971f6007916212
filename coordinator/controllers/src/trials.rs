//! A trial runs one job, and says what came of it.

mod measuring;
mod status;
mod stopping;
mod warm;

use muster_kinds::experiment::{Match, TrialSpec, find_match};
use muster_model::{EnvSource, EnvVar, JobId, JobPhase, Millis, Uid};
use muster_state::{CreateJob, Owned, Step};

use crate::admission::{AdmissionError, admit_job};
use crate::controller::{Controller, Outcome, View};
use crate::jobs::{creation, shown_job};
pub(crate) use muster_kinds::experiment::TRIALS;
pub(crate) use status::{Observed, TrialStatus};
use stopping::Rules;

/// The API version of experiments, trials and suggestions.
pub(crate) const API_VERSION: &str = "kubeflow.org/v1beta1";
/// The label of pods with the name of their trial.
const LABEL: &str = "katib.kubeflow.org/trial";
/// The variable with the same.
const VARIABLE: &str = "KATIB_TRIAL_NAME";
/// So long a job stays after its end at least: its trial has to see that.
const SEEN: Millis = Millis(60_000);
/// So many failed trials of an experiment keep their jobs.
const FAILED_JOBS: usize = 20;
/// When a service that gave no rules is asked again.
const ASK_AGAIN: Millis = Millis(2_000);

/// Where a trial stands. Experiments count by it, and so it must not change.
pub(crate) mod phase {
    /// Nobody has looked at it.
    pub(crate) const NEW: &str = "";
    /// Its job is there.
    pub(crate) const RUNNING: &str = "Running";
    /// Its job was refused for now, as by a full quota.
    pub(crate) const REFUSED: &str = "Refused";
    pub(crate) const SUCCEEDED: &str = "Succeeded";
    pub(crate) const FAILED: &str = "Failed";
    pub(crate) const KILLED: &str = "Killed";
    pub(crate) const EARLY_STOPPED: &str = "EarlyStopped";
    pub(crate) const UNAVAILABLE: &str = "MetricsUnavailable";
}

/// See the module.
#[derive(Debug)]
pub struct Trials;

impl Controller for Trials {
    fn resource(&self) -> &'static str {
        TRIALS
    }

    fn reconcile(&self, view: &View<'_>) -> Outcome {
        let is_over = ![phase::NEW, phase::RUNNING, phase::REFUSED].contains(&&*view.object.phase);
        if is_over || view.object.deleting.is_some() {
            return Outcome::finished();
        }
        let Some(spec) = view.spec::<TrialSpec>() else { return Outcome::finished() };
        let status = TrialStatus::read(view.object.status.as_deref());
        let step = match (job_of(view), &*view.object.phase) {
            (Some(job), _) => look(view, &spec, status, job),
            (None, phase::RUNNING) => Some(status.killed(view.now)),
            (None, _) => match stopping::rules(view) {
                Rules::Known(rules) => Some(begin(view, &spec, status.with_rules(rules))),
                Rules::Unknown(question) => {
                    return Outcome { questions: vec![question], ..Outcome::default() };
                }
                Rules::Unavailable(why) => {
                    let step = status.refused(&why, view.now);
                    return Outcome {
                        step,
                        wake: Some(view.now.plus(ASK_AGAIN)),
                        ..Outcome::default()
                    };
                }
            },
        };
        Outcome { step: step.unwrap_or_default(), ..Outcome::default() }
    }
}

/// The job of a trial.
fn job_of(view: &View<'_>) -> Option<JobId> {
    let mut owned = view.owned?.iter();
    owned.find_map(|thing| match thing {
        Owned::Job(id) => {
            Some(id).filter(|id| view.state.job(*id).is_some_and(|job| job.deleting.is_none()))
        }
        Owned::Object(_) => None,
    })
}

/// Creates the job.
fn begin(view: &View<'_>, spec: &TrialSpec, status: TrialStatus) -> Step {
    if let Some(reason) = view.refused.filter(|_| view.object.phase != phase::REFUSED) {
        return status.refused(&reason.to_string(), view.now);
    }
    match job(view, spec) {
        Ok(job) => Step { create: vec![job], ..status.running(view.now) },
        Err(error) => status
            .failed(&Match { reason: "InvalidJob".into(), message: error.to_string() }, view.now),
    }
}

/// The command that creates the job, or all that is wrong with it.
fn job(view: &View<'_>, spec: &TrialSpec) -> Result<CreateJob, AdmissionError> {
    let trial = view.key;
    let mut manifest = spec.run_spec.clone();
    manifest["metadata"]["name"] = trial.name.as_str().into();
    manifest["metadata"]["namespace"] = trial.namespace.as_str().into();
    manifest["metadata"]["ownerReferences"] = view.owner_references(API_VERSION, "Trial");
    let mut admitted = admit_job(view, &manifest)?;
    let warnings = std::mem::take(&mut admitted.warnings);
    for role in &mut admitted.gang.roles {
        warm::by_default(&mut role.pod);
        role.pod.labels.insert(LABEL.into(), trial.name.clone());
        for container in role.pod.init_containers.iter_mut().chain(&mut role.pod.containers) {
            let source = EnvSource::Value(trial.name.clone());
            container.env.push(EnvVar { name: VARIABLE.into(), source });
        }
    }
    if let Some(metrics) = measuring::wanted(spec, &admitted) {
        admitted.gang.measure(metrics, &admitted.key.namespace);
    }
    let life = &mut admitted.gang.run_policy.ttl_after_finished;
    *life = life.filter(|_| spec.retain_run).map(|life| life.max(SEEN));
    let uid = Uid(format!("{}-job", view.object.uid));
    let warnings = warnings.iter().map(ToString::to_string).collect();
    Ok(creation(admitted, uid, String::new(), warnings))
}

/// What follows from the job as it is.
fn look(view: &View<'_>, spec: &TrialSpec, status: TrialStatus, job: JobId) -> Option<Step> {
    let phase = view.state.status(job)?.phase;
    let object = shown_job(view.state, job, 0, None)?.to_string();
    let failed = find_match(&object, &spec.failure_condition);
    let succeeded = find_match(&object, &spec.success_condition);
    // A job that has ended without either will not fulfil one any more.
    let step = match (failed, succeeded, phase) {
        (Some(why), _, _) => status.failed(&why, view.now),
        (None, Some(why), _) => status.succeeded(spec, &why, view),
        (None, None, JobPhase::Succeeded) => status.succeeded(spec, &Match::default(), view),
        (None, None, JobPhase::Failed) => status.failed(&Match::default(), view.now),
        _ => {
            let why = match &status.early_stopping_rules {
                Some(rules) => stopping::by_rules(view, spec, rules),
                None => stopping::reason(view, spec),
            };
            let step = status.stopped(spec, &why?, view);
            return Some(Step { delete: vec![Owned::Job(job)], ..step });
        }
    };
    let keeps = spec.retain_run || phase == JobPhase::Failed && keeps_failed(view);
    let delete = if keeps { Vec::new() } else { vec![Owned::Job(job)] };
    Some(Step { delete, ..step })
}

/// Whether the job of a trial that has failed stays for its log. Under a quota it could keep later trials from starting.
fn keeps_failed(view: &View<'_>) -> bool {
    let trials = stopping::experiment(view).and_then(|one| view.state.possessions(&one.uid));
    view.state.quotas(&view.key.namespace).next().is_none()
        && trials.is_some_and(|all| all.count_objects(TRIALS, phase::FAILED) < FAILED_JOBS)
}
