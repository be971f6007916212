//! The status of a trial.

use muster_kinds::experiments::{
    Match, Objective, StoppingRule, StrategyKind, TrialSpec, UNAVAILABLE,
};
use muster_kinds::rfc3339;
use muster_model::{Metric, ReplicaId, ReplicaPhase, Sample, Severity, Timestamp};
use muster_state::{Notice, Step};
use serde::{Deserialize, Serialize};

use super::{job_of, metrics, phase};
use crate::conditions::Conditions;
use crate::controller::View;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TrialStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    start_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    completion_time: Option<String>,
    pub(crate) conditions: Conditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) observation: Option<Observation>,
    /// The rules from the early stopping service, if the experiment uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) early_stopping_rules: Option<Vec<StoppingRule>>,
}

/// The metrics that a trial reported.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Observation {
    pub(crate) metrics: Vec<Observed>,
}

/// One metric, with its values as the program wrote them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Observed {
    pub(crate) name: String,
    pub(crate) min: String,
    pub(crate) max: String,
    pub(crate) latest: String,
}

impl TrialStatus {
    pub(crate) fn read(text: Option<&str>) -> Self {
        // The controllers report a status that does not parse.
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    pub(crate) fn step(&self, phase: &str) -> Step {
        let status = serde_json::to_string(self).ok();
        // Every phase except that of a refused trial has a condition of its name.
        let event = self.conditions.get(phase).map(|condition| {
            let is_warning = [phase::FAILED, phase::UNAVAILABLE, phase::KILLED].contains(&phase);
            Notice {
                severity: if is_warning { Severity::Warning } else { Severity::Normal },
                reason: format!("Trial{phase}").as_str().into(),
                message: condition.message.clone(),
            }
        });
        Step { status, phase: phase.into(), events: event.into_iter().collect(), ..Step::default() }
    }

    /// Returns the status of a new trial.
    pub(crate) fn created(now: Timestamp) -> Self {
        let mut status = Self { start_time: Some(rfc3339(now)), ..Self::default() };
        status.conditions.set("Created", true, ("TrialCreated", "Trial is created"), now);
        status
    }

    pub(super) fn with_rules(self, early_stopping_rules: Option<Vec<StoppingRule>>) -> Self {
        Self { early_stopping_rules, ..self }
    }

    fn or_created(self, now: Timestamp) -> Self {
        if self.conditions.is_true("Created") { self } else { Self::created(now) }
    }

    pub(super) fn running(self, now: Timestamp) -> Step {
        let mut status = self.or_created(now);
        status.conditions.set("Running", true, ("TrialRunning", "Trial is running"), now);
        status.step(phase::RUNNING)
    }

    /// Records that the job cannot be created for now.
    pub(super) fn refused(self, reason: &str, now: Timestamp) -> Step {
        let mut status = self.or_created(now);
        let message = format!("Trial is waiting: {reason}");
        status.conditions.set("Running", false, ("TrialRefused", &message), now);
        status.step(phase::REFUSED)
    }

    fn end(mut self, kind: &str, reason_and_message: (&str, &str), now: Timestamp) -> Self {
        self.conditions.set_false("Running", now);
        self.conditions.set(kind, true, reason_and_message, now);
        self.completion_time = Some(rfc3339(now));
        self
    }

    pub(super) fn failed(self, job: &Match, now: Timestamp) -> Step {
        let reason = with_reason("TrialFailed", job);
        let message = with_message("Trial has failed", job);
        self.or_created(now).end("Failed", (&reason, &message), now).step(phase::FAILED)
    }

    /// Ends a trial whose job was deleted.
    pub(super) fn killed(self, now: Timestamp) -> Step {
        let reason_and_message = ("TrialKilled", "Trial was killed: its job was deleted");
        self.end("Killed", reason_and_message, now).step(phase::KILLED)
    }

    /// Ends a trial that was stopped early.
    pub(super) fn stopped(mut self, spec: &TrialSpec, reason: &str, view: &View<'_>) -> Step {
        self.observation = Some(observe(&spec.objective, view));
        let message = format!("Trial is early stopped: {reason}");
        self.end("EarlyStopped", ("TrialEarlyStopped", &message), view.now)
            .step(phase::EARLY_STOPPED)
    }

    /// Ends a trial whose job succeeded. The trial succeeds only if it reported the objective
    /// metric.
    pub(super) fn succeeded(mut self, spec: &TrialSpec, job: &Match, view: &View<'_>) -> Step {
        let observation = observe(&spec.objective, view);
        let is_available = observation.has_result(&spec.objective);
        self.observation = Some(observation);
        let (reason, message, phase) = if is_available {
            ("TrialSucceeded", with_message("Trial has succeeded", job), phase::SUCCEEDED)
        } else {
            let message = format!("Metrics are not available: {}", explain_missing(spec, view));
            ("MetricsUnavailable", message, phase::UNAVAILABLE)
        };
        self.end(phase, (&with_reason(reason, job), &message), view.now).step(phase)
    }
}

/// Returns a metric that the trial has reported.
pub(super) fn measured<'v>(view: &View<'v>, name: &str) -> Option<&'v Metric> {
    view.state.tables().metrics.get(&view.object.uid)?.iter().find(|metric| metric.name == name)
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
    format!("expected {}{}", metrics::describe_source(spec), closest.unwrap_or_default())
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

/// Extracts the metrics that an objective names.
pub(super) fn observe(objective: &Objective, view: &View<'_>) -> Observation {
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

impl Observation {
    /// Returns whether the objective ended with a finite number or with a text.
    pub(crate) fn has_result(&self, objective: &Objective) -> bool {
        let name = &objective.objective_metric_name;
        self.metrics.iter().any(|metric| metric.name == *name && metric.latest != UNAVAILABLE)
    }

    /// Returns the objective's value under its strategy, if the metric was reported and its latest
    /// value is a finite number.
    pub(crate) fn value(&self, objective: &Objective) -> Option<f64> {
        let name = &objective.objective_metric_name;
        let metric = self.metrics.iter().find(|metric| metric.name == *name)?;
        let number = |text: &str| text.trim().parse().ok().filter(|value: &f64| value.is_finite());
        let latest = number(&metric.latest)?;
        match objective.strategy(name) {
            StrategyKind::Min => number(&metric.min).or(Some(latest)),
            StrategyKind::Max => number(&metric.max).or(Some(latest)),
            StrategyKind::Latest => Some(latest),
        }
    }
}
