//! The status and the phase of a trial.

use muster_model::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ConditionType, Conditions};
use crate::experiments::{Objective, StoppingRule, StrategyKind, UNAVAILABLE};
use crate::parse::cursor::items;
use crate::parse::rfc3339::rfc3339;
use crate::status::ResourceStatus;

/// The phase of a trial. It is stored beside the status, and experiments count trials by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrialPhase {
    /// The trial has not been reconciled yet.
    New,
    /// The trial's job exists.
    Running,
    /// The trial's job was refused for now, for example by a full quota.
    Refused,
    Succeeded,
    Failed,
    Killed,
    EarlyStopped,
    MetricsUnavailable,
}

impl TrialPhase {
    /// All phases.
    pub const ALL: [Self; 8] = [
        Self::New,
        Self::Running,
        Self::Refused,
        Self::Succeeded,
        Self::Failed,
        Self::Killed,
        Self::EarlyStopped,
        Self::MetricsUnavailable,
    ];

    /// Returns the phase with this name, or `None` if this version has no such phase.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|phase| phase.as_str() == name)
    }

    /// Returns the stored name of the phase.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "",
            Self::Running => "Running",
            Self::Refused => "Refused",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
            Self::Killed => "Killed",
            Self::EarlyStopped => "EarlyStopped",
            Self::MetricsUnavailable => "MetricsUnavailable",
        }
    }

    /// Returns the condition that a trial gets when it enters the phase.
    pub fn condition(self) -> Option<ConditionType> {
        match self {
            Self::New | Self::Refused => None,
            Self::Running => Some(ConditionType::Running),
            Self::Succeeded => Some(ConditionType::Succeeded),
            Self::Failed => Some(ConditionType::Failed),
            Self::Killed => Some(ConditionType::Killed),
            Self::EarlyStopped => Some(ConditionType::EarlyStopped),
            Self::MetricsUnavailable => Some(ConditionType::MetricsUnavailable),
        }
    }

    /// Whether the trial has ended.
    pub fn is_final(self) -> bool {
        self.condition().is_some_and(ConditionType::is_final)
    }

    /// Whether the trial counts against the experiment's limit of failures.
    pub fn has_failed(self) -> bool {
        matches!(self, Self::Failed | Self::MetricsUnavailable)
    }
}

/// The `status` of a Trial.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrialStatus {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completion_time: Option<String>,
    pub conditions: Conditions,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observation: Option<Observation>,
    /// The rules from the early stopping service, if the experiment uses one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub early_stopping_rules: Option<Vec<StoppingRule>>,
}

/// The metrics that a trial reported.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    pub metrics: Vec<Observed>,
}

/// One metric, with its values as the program wrote them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observed {
    pub name: String,
    pub min: String,
    pub max: String,
    pub latest: String,
}

impl ResourceStatus for TrialStatus {}

impl TrialStatus {
    /// Returns the status of a new trial.
    pub fn created(now: Timestamp) -> Self {
        let mut status = Self { start_time: Some(rfc3339(now)), ..Self::default() };
        status.conditions.set(
            ConditionType::Created,
            true,
            ("TrialCreated", "Trial is created"),
            now,
        );
        status
    }

    /// Returns the metrics that the trial ended with.
    pub fn metrics(&self) -> &[Observed] {
        self.observation.as_ref().map_or(&[], |observation| &observation.metrics)
    }
}

impl Observed {
    /// Returns the value that the strategy in a manifest's `objective` selects, or the latest one
    /// if they are not numbers. A metric that did not end with a value has none.
    pub fn value(&self, objective: &Value) -> Option<&str> {
        if self.latest == UNAVAILABLE {
            return None;
        }

        let mut strategies = items(&objective["metricStrategies"]).iter();
        let strategy = strategies.find(|strategy| strategy["name"] == *self.name);
        let selected = match strategy.and_then(|strategy| strategy["value"].as_str()) {
            Some("min") => &self.min,
            Some("max") => &self.max,
            _ => &self.latest,
        };
        Some(if selected == UNAVAILABLE { &self.latest } else { selected })
    }
}

impl Observation {
    /// Returns whether the objective ended with a finite number or with a text.
    pub fn has_result(&self, objective: &Objective) -> bool {
        let name = &objective.objective_metric_name;
        self.metrics.iter().any(|metric| metric.name == *name && metric.latest != UNAVAILABLE)
    }

    /// Returns the objective's value under its strategy, if the metric was reported and its latest
    /// value is a finite number.
    pub fn value(&self, objective: &Objective) -> Option<f64> {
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
