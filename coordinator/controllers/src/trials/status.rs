//! The steps that change the status of a trial.

use muster_kinds::experiments::{
    ConditionType, Match, Objective, Observation, Observed, StrategyKind, TrialPhase, TrialSpec,
    TrialStatus, UNAVAILABLE,
};
use muster_kinds::rfc3339;
use muster_model::{Metric, ReplicaId, ReplicaPhase, Sample, Severity, Timestamp};
use muster_state::{Notice, Step};

use super::{job_of, metric_of, metrics, objective_curves};
use crate::controller::View;

/// Returns the step that stores a status, with an event for the phase that the trial enters.
fn step(status: &TrialStatus, phase: TrialPhase) -> Step {
    let is_warning = phase.has_failed() || phase == TrialPhase::Killed;
    let condition = phase.condition().and_then(|kind| status.conditions.get(kind));
    let event = condition.map(|condition| Notice {
        severity: if is_warning { Severity::Warning } else { Severity::Normal },
        reason: format!("Trial{}", condition.kind).as_str().into(),
        message: condition.message.clone(),
    });
    Step {
        status: serde_json::to_string(status).ok(),
        phase: phase.as_str().into(),
        events: event.into_iter().collect(),
        ..Step::default()
    }
}

fn or_created(status: TrialStatus, now: Timestamp) -> TrialStatus {
    if status.conditions.is_true(ConditionType::Created) {
        status
    } else {
        TrialStatus::created(now)
    }
}

pub(super) fn running(status: TrialStatus, now: Timestamp) -> Step {
    let mut status = or_created(status, now);
    status.conditions.remove(ConditionType::Suspended);
    status.conditions.set(ConditionType::Running, true, ("TrialRunning", "Trial is running"), now);
    step(&status, TrialPhase::Running)
}

/// Records that the job is suspended. The trial keeps its phase, and with it its place among the
/// parallel trials.
pub(super) fn suspended(mut status: TrialStatus, now: Timestamp) -> Step {
    let reason_and_message = ("TrialSuspended", "Trial is suspended");
    status.conditions.set_not_running("Trial", now);
    status.conditions.set(ConditionType::Suspended, true, reason_and_message, now);
    Step { events: Vec::new(), ..step(&status, TrialPhase::Running) }
}

/// Records that the job cannot be created for now.
pub(super) fn refused(status: TrialStatus, reason: &str, now: Timestamp) -> Step {
    let mut status = or_created(status, now);
    let message = format!("Trial is waiting: {reason}");
    status.conditions.set(ConditionType::Running, false, ("TrialRefused", &message), now);
    step(&status, TrialPhase::Refused)
}

fn end(
    mut status: TrialStatus,
    phase: TrialPhase,
    reason_and_message: (&str, &str),
    now: Timestamp,
) -> Step {
    let kind = phase.condition().expect("each final phase has a condition");
    status.conditions.set_not_running("Trial", now);
    status.conditions.remove(ConditionType::Suspended);
    status.conditions.set(kind, true, reason_and_message, now);
    status.completion_time = Some(rfc3339(now));
    step(&status, phase)
}

pub(super) fn failed(status: TrialStatus, job: &Match, now: Timestamp) -> Step {
    let reason = with_reason("TrialFailed", job);
    let message = with_message("Trial has failed", job);
    end(or_created(status, now), TrialPhase::Failed, (&reason, &message), now)
}

/// Ends a trial whose job was deleted.
pub(super) fn killed(status: TrialStatus, now: Timestamp) -> Step {
    end(status, TrialPhase::Killed, ("TrialKilled", "Trial was killed: its job was deleted"), now)
}

/// Ends a trial that was stopped early.
pub(super) fn stopped(
    mut status: TrialStatus,
    spec: &TrialSpec,
    reason: &str,
    view: &View<'_>,
) -> Step {
    status.observation = Some(observe(&spec.objective, view));
    let message = format!("Trial is early stopped: {reason}");
    end(status, TrialPhase::EarlyStopped, ("TrialEarlyStopped", &message), view.now)
}

/// Ends a trial whose job succeeded. The trial succeeds only if it reported the objective metric.
pub(super) fn succeeded(
    mut status: TrialStatus,
    spec: &TrialSpec,
    job: &Match,
    view: &View<'_>,
) -> Step {
    let observation = observe(&spec.objective, view);
    let (reason, message, phase) = if observation.has_result(&spec.objective) {
        ("TrialSucceeded", with_message("Trial has succeeded", job), TrialPhase::Succeeded)
    } else if reported(&spec.objective, view).has_result(&spec.objective) {
        // As `MetricsUnavailable`, it would count against the experiment's limit of failures.
        let message = "Trial has no result, because its weights ended NaN or infinite".to_owned();
        ("TrialSucceeded", message, TrialPhase::Succeeded)
    } else {
        let message = format!("Metrics are not available: {}", explain_missing(spec, view));
        ("MetricsUnavailable", message, TrialPhase::MetricsUnavailable)
    };
    status.observation = Some(observation);
    end(status, phase, (&with_reason(reason, job), &message), view.now)
}

/// Returns a metric that the trial has reported.
pub(super) fn measured<'v>(view: &View<'v>, name: &str) -> Option<&'v Metric> {
    metric_of(view, &view.object.uid, name)
}

/// Says why a trial whose job succeeded has no result.
fn explain_missing(spec: &TrialSpec, view: &View<'_>) -> String {
    if let Some(metric) = measured(view, &spec.objective.objective_metric_name) {
        return format!("the last value of {} is {}", metric.name, metric.latest.value);
    }
    // The shim reports the line that came closest as the termination message.
    let closest = || {
        let job = job_of(view)?;
        let rank = view.state.job(job)?.gang.metrics.as_ref()?.rank;
        match &view.state.replica(ReplicaId { job, rank })?.phase {
            ReplicaPhase::Exited { exit, .. } => exit.message.clone(),
            _ => None,
        }
    };
    let closest = closest().map(|line| format!("; the closest line is {line:?}"));
    let expected = describe_curves(spec, view).unwrap_or_else(|| metrics::describe_source(spec));
    format!("expected {expected}{}", closest.unwrap_or_default())
}

fn describe_curves(spec: &TrialSpec, view: &View<'_>) -> Option<String> {
    let curves = objective_curves(view, &view.object.uid)?;
    let names: Vec<String> = curves.iter().map(|(name, _)| format!("{name:?}")).collect();
    let objective = &spec.objective.objective_metric_name;
    Some(format!("the curve {objective:?}, but the trial has {}", names.join(", ")))
}

fn with_reason(reason: &str, job: &Match) -> String {
    if job.reason.is_empty() {
        reason.into()
    } else {
        format!("{reason}. Job reason: {}", job.reason)
    }
}

fn with_message(message: &str, job: &Match) -> String {
    if job.message.is_empty() {
        message.into()
    } else {
        format!("{message}. Job message: {}", job.message)
    }
}

/// Returns the metrics by which a trial is compared.
///
/// The last values of a model whose weights are not finite mean nothing: the Trainer of
/// transformers, for example, logs a loss of 0 in place of NaN. A better value that the strategy
/// selects from before that still counts.
pub(super) fn observe(objective: &Objective, view: &View<'_>) -> Observation {
    let mut observation = reported(objective, view);
    if job_of(view).is_some_and(|job| view.state.has_not_finite_weights(job)) {
        let number = |text: &str| text.trim().parse::<f64>().ok();
        for metric in &mut observation.metrics {
            let selected = match objective.strategy(&metric.name) {
                StrategyKind::Min => &metric.min,
                StrategyKind::Max => &metric.max,
                StrategyKind::Latest => &metric.latest,
            };
            if number(selected) == number(&metric.latest) {
                UNAVAILABLE.clone_into(&mut metric.latest);
            }
        }
    }
    observation
}

/// Extracts the metrics that an objective names.
fn reported(objective: &Objective, view: &View<'_>) -> Observation {
    let names =
        [&objective.objective_metric_name].into_iter().chain(&objective.additional_metric_names);
    let text = |sample: Option<&Sample>| {
        let value =
            sample.map(|sample| sample.value.as_str()).filter(|text| !text.trim().is_empty());
        let value = value.filter(|text| text.trim().parse().ok().is_none_or(f64::is_finite));
        value.unwrap_or(UNAVAILABLE).to_owned()
    };
    let observed = |name: &String| {
        let metric = measured(view, name);
        Observed {
            name: name.clone(),
            min: text(metric.and_then(|metric| metric.min.as_ref())),
            max: text(metric.and_then(|metric| metric.max.as_ref())),
            latest: text(metric.map(|metric| &metric.latest)),
        }
    };
    Observation { metrics: names.map(observed).collect() }
}
