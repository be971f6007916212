//! The controller of trials. A trial runs one job and reports its result.

mod folder;
mod metrics;
mod status;
mod stopping;

use muster_kinds::ResourceStatus;
use muster_kinds::experiments::{
    ConditionType, ExperimentStatus, Match, TrialPhase, TrialSpec, TrialStatus, find_match,
};
use muster_model::curves::JobCurves;
use muster_model::{
    EnvSource, EnvVar, JobId, JobOrigin, JobPhase, MetaField, Millis, ObjectMeta, Uid,
};
use muster_state::{CreateJob, FailJob, Owned, State, Step};

use crate::admission::{AdmissionError, admit_job};
use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::jobs::{creation, shown_job};
pub(crate) use muster_kinds::experiments::TRIALS;
use stopping::Rules;
pub(crate) use stopping::metric_of;

/// The API version of experiments, trials and suggestions.
pub(crate) const API_VERSION: &str = "kubeflow.org/v1beta1";
/// The pod label that holds the name of the trial.
const TRIAL_LABEL: &str = "katib.kubeflow.org/trial";
/// The environment variable that holds the name of the trial.
const TRIAL_VARIABLE: &str = "KATIB_TRIAL_NAME";
/// The minimum time for which a finished job is kept, so that its trial sees the result.
const MIN_JOB_TTL: Millis = Millis(60_000);
/// The maximum number of an experiment's trials without a result that keep their jobs.
const MAX_RETAINED_FAILED_JOBS: usize = 20;
/// The delay before asking an unavailable early stopping service again.
const RULES_RETRY_INTERVAL: Millis = Millis(2_000);

/// The controller of trials.
#[derive(Debug)]
pub struct Trials;

impl Controller for Trials {
    fn resource(&self) -> &'static str {
        TRIALS
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let phase = TrialPhase::named(&view.object.phase);
        if phase.is_none_or(TrialPhase::is_final) || view.object.deleting.is_some() {
            return Ok(Outcome::finished());
        }

        let spec = view.spec::<TrialSpec>()?;
        let status = view.status::<TrialStatus>()?;

        let step = match (job_of(view), phase) {
            (Some(job), _) => check_job(view, &spec, status, job),
            (None, Some(TrialPhase::Running)) => Some(status::killed(status, view.now)),
            (None, _) => match stopping::rules(view) {
                Rules::Known(early_stopping_rules) => {
                    Some(start_job(view, &spec, TrialStatus { early_stopping_rules, ..status }))
                }
                Rules::Unknown(question) => {
                    return Ok(Outcome { questions: vec![question], ..Outcome::default() });
                }
                Rules::Unavailable(cause) => {
                    let step = status::refused(status, &cause, view.now);
                    return Ok(Outcome {
                        step,
                        wake: Some(view.now.plus(RULES_RETRY_INTERVAL)),
                        ..Outcome::default()
                    });
                }
            },
        };
        Ok(Outcome { step: step.unwrap_or_default(), ..Outcome::default() })
    }
}

/// Returns the trial's job, unless it has expired or is being deleted.
fn job_of(view: &View<'_>) -> Option<JobId> {
    let mut owned = view.owned?.iter();
    owned.find_map(|dependent| match dependent {
        Owned::Job(id) => is_kept(view.state, id).then_some(id),
        Owned::Object(_) => None,
    })
}

/// Whether a job exists, has not expired, and is not being deleted.
pub(crate) fn is_kept(state: &State, id: JobId) -> bool {
    state.job(id).is_some_and(|job| job.deleting.is_none()) && state.expired_at(id).is_none()
}

/// Returns the step that creates the job, or that reports why it cannot be created.
fn start_job(view: &View<'_>, spec: &TrialSpec, status: TrialStatus) -> Step {
    if let Some(reason) = view.refused
        && view.object.phase != TrialPhase::Refused.as_str()
    {
        return status::refused(status, &reason.to_string(), view.now);
    }
    match build_job(view, spec) {
        Ok(job) => Step { create: vec![job], ..status::running(status, view.now) },
        Err(AdmissionError::Unreadable(error)) => {
            status::refused(status, &error.to_string(), view.now)
        }
        Err(error) => status::failed(
            status,
            &Match { reason: "InvalidJob".into(), message: error.to_string() },
            view.now,
        ),
    }
}

/// Returns the command that creates the trial's job.
fn build_job(view: &View<'_>, spec: &TrialSpec) -> Result<CreateJob, AdmissionError> {
    let trial = view.key;
    let mut manifest = spec.run_spec.clone();
    manifest.set_meta(MetaField::Name, trial.name.as_str());
    manifest.set_meta(MetaField::Namespace, trial.namespace.as_str());
    manifest.set_meta(MetaField::OwnerReferences, view.owner_references(API_VERSION, "Trial"));
    let mut admitted = admit_job(view, &manifest)?;
    let owner = view.object.owner.as_ref();
    crate::locate_mounts(view.state, &admitted.key.namespace, owner, &mut admitted.gang)?;
    let warnings = std::mem::take(&mut admitted.warnings);
    for role in admitted.gang.all_roles_mut() {
        role.pod.labels.insert(TRIAL_LABEL.into(), trial.name.clone());
        for container in role.pod.init_containers.iter_mut().chain(&mut role.pod.containers) {
            let source = EnvSource::Value(trial.name.clone());
            container.env.push(EnvVar { name: TRIAL_VARIABLE.into(), source });
        }
    }
    folder::attach(view, spec, &mut admitted.gang)?;
    if let Some(metrics) = metrics::metrics_spec(spec, &admitted) {
        metrics::add_collector(view, spec, &mut admitted.gang, metrics.rank)?;
        admitted.gang.measure(metrics, &admitted.key.namespace);
    }
    let ttl = &mut admitted.gang.run_policy.ttl_after_finished;
    *ttl = if spec.retain_run { ttl.map(|ttl| ttl.max(MIN_JOB_TTL)) } else { None };
    let uid = job_uid(&view.object.uid);
    let warnings = warnings.iter().map(ToString::to_string).collect();
    Ok(creation(admitted, uid, String::new(), warnings))
}

fn job_uid(trial: &Uid) -> Uid {
    Uid(format!("{trial}-job"))
}

/// Returns the step that ends the trial, if its job has ended or should be stopped early, or that
/// shows that the job was suspended or resumed.
fn check_job(view: &View<'_>, spec: &TrialSpec, status: TrialStatus, job: JobId) -> Option<Step> {
    let phase = view.state.status(job)?.phase;
    let is_suspended = phase == JobPhase::Suspended;
    if is_suspended != status.conditions.is_true(ConditionType::Suspended) {
        let change = if is_suspended { status::suspended } else { status::running };
        return Some(change(status, view.now));
    }

    let has_metrics = || view.state.tables().metrics.get(&view.object.uid).is_some();
    let conditions = [&spec.failure_condition, &spec.success_condition];
    let [failed, succeeded] =
        if phase.is_final() || !conditions.iter().all(|condition| needs_end(condition)) {
            let object = shown_job(view.state, job, 0, None)?.to_string();
            conditions.map(|condition| find_match(&object, condition))
        } else {
            [None, None]
        };

    // A job that ended without meeting either condition is judged by its phase.
    let step = match (failed, succeeded, phase) {
        (Some(cause), _, _) => status::failed(status, &cause, view.now),
        (None, Some(cause), _) => status::succeeded(status, spec, &cause, view),
        (None, None, JobPhase::Succeeded) => {
            status::succeeded(status, spec, &Match::default(), view)
        }
        (None, None, JobPhase::Failed) => status::failed(status, &Match::default(), view.now),
        _ if !has_metrics() => return None,
        _ => {
            let cause = match &status.early_stopping_rules {
                Some(rules) => stopping::reason_by_rules(view, spec, rules),
                None => stopping::reason_by_algorithm(view, spec),
            };
            status::stopped(status, spec, &cause?, view)
        }
    };

    let end = TrialPhase::named(&step.phase);
    if !keeps_job(view, spec, end.is_some_and(TrialPhase::has_failed)) {
        return Some(Step { retire: vec![job], ..step });
    }

    // As in Katib, a retained job that has met a condition may run on.
    if phase.is_final() || spec.retain_run && end != Some(TrialPhase::EarlyStopped) {
        return Some(step);
    }
    let message = format!("The job was stopped, because its trial is {}.", step.phase);
    Some(Step { fail: vec![FailJob { job, message }], ..step })
}

/// Returns whether a condition is one of Katib's defaults, which only a job that has ended can
/// meet.
fn needs_end(condition: &str) -> bool {
    let kind = condition.strip_prefix("status.conditions.#(type==\"");
    let kind = kind.and_then(|rest| rest.strip_suffix("\")#|#(status==\"True\")#"));
    matches!(kind, Some("Complete" | "Succeeded" | "Failed"))
}

/// Returns whether a trial that ends keeps its job, and with it the log and the checkpoints. The
/// experiment retires the job of a trial with a result later.
fn keeps_job(view: &View<'_>, spec: &TrialSpec, has_failed: bool) -> bool {
    // An unreadable experiment may have a folder.
    if spec.retain_run || !has_failed && folder::path(view) != Ok(None) {
        return true;
    }
    // Finished jobs count against such a quota, and could keep later trials from starting.
    if view.state.quotas(&view.key.namespace).any(|(_, quota)| !quota.jobs.is_empty()) {
        return false;
    }
    let Some(experiment) = stopping::experiment(view) else { return false };
    if has_failed {
        let count = |phase: TrialPhase| {
            let trials = view.state.owned_index(&experiment.uid);
            trials.map_or(0, |trials| trials.count_objects(TRIALS, phase.as_str()))
        };
        return count(TrialPhase::Failed) + count(TrialPhase::MetricsUnavailable)
            < MAX_RETAINED_FAILED_JOBS;
    }
    let value = status::observe(&spec.objective, view).value(&spec.objective);
    let Ok(status) = ExperimentStatus::read(&experiment.uid.0, experiment.status.as_deref()) else {
        // This trial may be the best one.
        return true;
    };
    status
        .best()
        .is_none_or(|best| value.is_some_and(|value| spec.objective.is_better(value, best)))
}

/// Returns the curves of a trial from the command line, any of which can be the objective.
pub(crate) fn objective_curves<'v>(view: &View<'v>, trial: &Uid) -> Option<&'v JobCurves> {
    let Owned::Job(id) = view.state.owned(trial).next()? else { return None };
    let origin = view.state.job(id)?.gang.roles.first()?.pod.options().origin();
    if origin == JobOrigin::CommandLine { view.state.curves(id) } else { None }
}
