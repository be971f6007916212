//! The specifications of an experiment and of a trial, as they are stored: checked, and with defaults.

use muster_model::annotations::ExperimentOptions;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// `spec` of an Experiment, but for what is searched: see [`super::description`].
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ExperimentSpec {
    /// What is to be reached.
    pub objective: Objective,
    /// Who suggests what to try.
    pub algorithm: Algorithm,
    /// Who stops what is hopeless.
    pub early_stopping: Option<Algorithm>,
    /// How many trials run at a time.
    #[serde(default = "three")]
    pub parallel_trial_count: u32,
    /// After how many trials it ends; none: when the goal is reached, or nothing is left to try.
    pub max_trial_count: Option<u32>,
    /// After how many failures it fails.
    pub max_failed_trial_count: Option<u32>,
    /// What can be done after its end.
    #[serde(default)]
    pub resume_policy: ResumePolicy,
    /// Where the metrics come from.
    #[serde(default)]
    pub metrics_collector_spec: Value,
    /// What a trial runs.
    pub trial_template: TrialTemplate,
}

fn three() -> u32 {
    3
}

/// `spec.objective`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Objective {
    /// Which way is better.
    pub r#type: ObjectiveType,
    /// What is good enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub goal: Option<f64>,
    /// The metric that counts.
    pub objective_metric_name: String,
    /// Other metrics that are kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_metric_names: Vec<String>,
    /// Which of its values stands for a metric.
    #[serde(default)]
    pub metric_strategies: Vec<Strategy>,
}

/// Which way is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObjectiveType {
    /// Less is.
    Minimize,
    /// More is.
    Maximize,
}

/// Which of its values stands for a metric.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Strategy {
    /// The metric.
    pub name: String,
    /// The value.
    pub value: StrategyKind,
}

/// See [`Strategy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StrategyKind {
    /// The least.
    Min,
    /// The greatest.
    Max,
    /// The last.
    Latest,
}

/// `spec.algorithm` and `spec.earlyStopping`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Algorithm {
    /// Its name.
    pub algorithm_name: String,
    /// Its settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub algorithm_settings: Vec<Setting>,
}

/// What an early stopping service says: a trial is stopped when all of its rules hold.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoppingRule {
    /// The metric.
    pub name: String,
    /// What that is compared with.
    pub value: String,
    /// How.
    pub comparison: Comparison,
    /// From which report on.
    pub start_step: u64,
}

/// What a metric is, beside the value of a rule that holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Comparison {
    /// Less.
    Less,
    /// The same.
    Equal,
    /// Greater.
    Greater,
}

/// A setting of an algorithm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// Its name.
    pub name: String,
    /// Its value.
    #[serde(default)]
    pub value: String,
}

/// What can be done with an experiment that has ended because it has used up its trials.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ResumePolicy {
    /// Nothing.
    #[default]
    Never,
    /// It goes on when it may have more.
    LongRunning,
    /// Likewise.
    FromVolume,
}

/// `spec.trialTemplate`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialTemplate {
    /// Whether the job of a trial stays after its end.
    #[serde(default)]
    pub retain: bool,
    /// The job.
    pub trial_spec: Option<Value>,
    /// Where the job is described instead.
    pub config_map: Option<ConfigMapSource>,
    /// What is filled in.
    #[serde(default)]
    pub trial_parameters: Vec<TrialParameter>,
    /// The container that reports metrics.
    pub primary_container_name: String,
    /// The labels of the pod that it is in.
    #[serde(default)]
    pub primary_pod_labels: Value,
    /// When the job has succeeded, as a GJSON path.
    pub success_condition: String,
    /// When it has failed, likewise.
    pub failure_condition: String,
}

/// An entry of a ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapSource {
    /// Its name.
    pub config_map_name: String,
    /// Its namespace.
    pub config_map_namespace: String,
    /// The entry's key.
    pub template_path: String,
}

/// What takes the place of `${trialParameters.NAME}` in a template.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct TrialParameter {
    /// Its name in the template.
    pub name: String,
    /// A parameter of the experiment, or something of the trial, such as `${trialSpec.Name}`.
    pub reference: String,
}

/// What a trial tries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Assignment {
    /// The parameter.
    pub name: String,
    /// Its value.
    pub value: String,
}

/// `spec` of a Trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialSpec {
    /// See [`ExperimentSpec::objective`].
    pub objective: Objective,
    /// What it tries.
    pub parameter_assignments: Vec<Assignment>,
    /// Its job.
    pub run_spec: Value,
    /// See [`TrialTemplate::retain`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retain_run: bool,
    /// See [`ExperimentSpec::metrics_collector_spec`].
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub metrics_collector: Value,
    /// See [`TrialTemplate::primary_pod_labels`].
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub primary_pod_labels: Value,
    /// See [`TrialTemplate::primary_container_name`].
    #[serde(default)]
    pub primary_container_name: String,
    /// See [`TrialTemplate::success_condition`].
    pub success_condition: String,
    /// See [`TrialTemplate::failure_condition`].
    pub failure_condition: String,
}

impl Objective {
    /// Which of its values stands for a metric.
    #[must_use]
    pub fn strategy(&self, metric: &str) -> StrategyKind {
        let said = self.metric_strategies.iter().find(|one| one.name == metric);
        said.map_or_else(|| self.r#type.strategy(), |one| one.value)
    }

    /// Whether a value is better than another.
    #[must_use]
    pub fn is_better(&self, value: f64, than: f64) -> bool {
        match self.r#type {
            ObjectiveType::Minimize => value < than,
            ObjectiveType::Maximize => value > than,
        }
    }

    /// Whether a value is good enough.
    #[must_use]
    pub fn is_reached(&self, value: f64) -> bool {
        self.goal.is_some_and(|goal| !value.is_nan() && !self.is_better(goal, value))
    }
}

impl ObjectiveType {
    /// The value of a metric that counts, unless somebody says otherwise.
    #[must_use]
    pub fn strategy(self) -> StrategyKind {
        match self {
            Self::Minimize => StrategyKind::Min,
            Self::Maximize => StrategyKind::Max,
        }
    }
}

/// The metrics that an experiment wants less or more of besides its objective, as its annotations name them.
#[must_use]
pub fn further_objectives(experiment: &Value) -> Vec<Objective> {
    let ExperimentOptions { minimize, maximize, .. } = ExperimentOptions::of(experiment);
    let ways = [(minimize, ObjectiveType::Minimize), (maximize, ObjectiveType::Maximize)];
    let objective = &experiment["spec"]["objective"];
    let named = ways.into_iter().flat_map(|(names, way)| {
        names.into_iter().filter(|name| objective["objectiveMetricName"] != *name).map(
            move |name| Objective {
                r#type: way,
                goal: None,
                objective_metric_name: name.to_owned(),
                additional_metric_names: Vec::new(),
                metric_strategies: Vec::deserialize(&objective["metricStrategies"])
                    .unwrap_or_default(),
            },
        )
    });
    named.collect()
}
