//! The parameters and results of an experiment's trials.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::ObjectMeta;
use serde_json::Value;

use super::{ConditionType, TrialStatus};
use crate::{ResourceStatus, UnreadableStatus};

/// The trials of an experiment, with their parameters and results.
pub struct ExperimentResults {
    /// The name of the experiment.
    pub experiment: String,
    /// The name of the objective metric.
    pub metric: String,
    /// Whether the objective is maximized.
    pub maximizes: bool,
    /// The names of the parameters.
    pub parameters: Vec<String>,
    /// The names of the objective metric and of the additional ones.
    pub metrics: Vec<String>,
    /// The trials, in the order in which they were started.
    pub trials: Vec<TrialResult>,
}

/// A trial with its parameters and result.
pub struct TrialResult {
    /// The name of the trial.
    pub name: String,
    /// The type of the trial's last condition.
    pub state: ConditionType,
    /// The whole status.
    pub status: TrialStatus,
    /// Parameter values by name.
    pub values: BTreeMap<String, String>,
    /// The value of each metric that was reported, under its strategy.
    pub metrics: BTreeMap<String, String>,
    /// The objective value, if it is a finite number.
    pub result: Option<f64>,
}

/// A trial that has a result.
pub struct Measured<'r> {
    /// The position of the trial in the experiment, counted from 1.
    pub number: usize,
    /// The trial itself.
    pub trial: &'r TrialResult,
    /// The objective value.
    pub result: f64,
}

impl ExperimentResults {
    /// Builds the results from the rendered experiment and its trials.
    ///
    /// # Errors
    /// The status of a trial does not parse.
    pub fn read(experiment: &Value, mut objects: Vec<Value>) -> Result<Self, UnreadableStatus> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        // A trial's uid begins with its number.
        objects.sort_by_key(|trial| trial.uid().to_owned());
        let objective = &experiment["spec"]["objective"];
        let metric = text(&objective["objectiveMetricName"]);

        let mut trials = Vec::new();
        for trial in &objects {
            let status = TrialStatus::of(trial)?;
            let assigned = trial["spec"]["parameterAssignments"].as_array().into_iter().flatten();
            let metrics = status.metrics().iter().filter_map(|observed| {
                Some((observed.name.clone(), observed.value(objective)?.to_owned()))
            });
            let metrics: BTreeMap<String, String> = metrics.collect();
            let value = metrics.get(&metric).and_then(|value| value.trim().parse().ok());
            trials.push(TrialResult {
                name: trial.name().to_owned(),
                state: status.conditions.state(),
                status,
                values: assigned
                    .map(|entry| (text(&entry["name"]), text(&entry["value"])))
                    .collect(),
                metrics,
                result: value.filter(|value: &f64| value.is_finite()),
            });
        }

        let names: BTreeSet<&String> =
            trials.iter().flat_map(|trial| trial.values.keys()).collect();
        let additional = objective["additionalMetricNames"].as_array().into_iter().flatten();
        Ok(Self {
            experiment: experiment.name().to_owned(),
            metrics: [metric.clone()].into_iter().chain(additional.map(text)).collect(),
            metric,
            maximizes: objective["type"] == "maximize",
            parameters: names.into_iter().cloned().collect(),
            trials,
        })
    }

    /// Returns the trials that have a result.
    pub fn measured(&self) -> impl Iterator<Item = Measured<'_>> + Clone {
        (1..).zip(&self.trials).filter_map(|(number, trial)| {
            trial.result.map(|result| Measured { number, trial, result })
        })
    }

    /// Returns the number of each measured trial with the best result up to that trial.
    pub fn best_so_far(&self) -> Vec<(usize, f64)> {
        let mut best = None;
        let better = |best: Option<f64>, new: f64| match best {
            Some(best) if self.maximizes => best.max(new),
            Some(best) => best.min(new),
            None => new,
        };
        self.measured()
            .map(|measured| {
                let value = better(best, measured.result);
                best = Some(value);
                (measured.number, value)
            })
            .collect()
    }

    /// Returns each parameter with the share of the variation in results that it explains, largest
    /// first. Returns nothing while the trials do not tell.
    pub fn importance(&self) -> Vec<(String, f64)> {
        let sign = if self.maximizes { -1.0 } else { 1.0 };
        let trials: Vec<_> = self
            .measured()
            .map(|measured| (&measured.trial.values, sign * measured.result))
            .collect();
        let mut shares: Vec<_> = muster_tuning::importance(&trials).into_iter().collect();
        shares.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        shares
    }
}
