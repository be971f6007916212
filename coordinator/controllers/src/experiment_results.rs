//! What the trials of an experiment have tried and reached.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::experiment::counted;
use serde_json::Value;

/// The trials of an experiment, with their parameters and results.
pub struct ExperimentResults {
    /// Its name.
    pub experiment: String,
    /// The objective.
    pub metric: String,
    /// Whether more is better.
    pub maximizes: bool,
    /// The names of the parameters.
    pub parameters: Vec<String>,
    /// In the order in which they were started.
    pub trials: Vec<Trial>,
}

/// One trial.
pub struct Trial {
    /// Its name.
    pub name: String,
    /// Its last condition.
    pub state: String,
    /// Its parameters.
    pub values: BTreeMap<String, String>,
    /// What counts of the objective, if it is a number.
    pub result: Option<f64>,
}

/// A trial that has a result.
pub struct Measured<'r> {
    /// The how many-th trial it is, from 1.
    pub number: usize,
    /// The trial.
    pub trial: &'r Trial,
    /// Its result.
    pub result: f64,
}

impl ExperimentResults {
    /// From the objects of an experiment and its trials.
    #[must_use]
    pub fn read(experiment: &Value, mut trials: Vec<Value>) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        // Uids of trials begin with their number.
        trials.sort_by_key(|trial| text(&trial["metadata"]["uid"]));
        let objective = &experiment["spec"]["objective"];
        let metric = text(&objective["objectiveMetricName"]);
        let trials: Vec<Trial> = trials
            .iter()
            .map(|trial| {
                let assigned = trial["spec"]["parameterAssignments"].as_array();
                let assigned = assigned.into_iter().flatten();
                let observed = trial["status"]["observation"]["metrics"].as_array();
                let value = observed.into_iter().flatten().find(|one| one["name"] == *metric);
                let value = value.and_then(|one| counted(objective, one)?.trim().parse().ok());
                let last = trial["status"]["conditions"].as_array().and_then(|all| all.last());
                Trial {
                    name: text(&trial["metadata"]["name"]),
                    state: last.map_or_else(|| "Created".into(), |last| text(&last["type"])),
                    values: assigned.map(|one| (text(&one["name"]), text(&one["value"]))).collect(),
                    result: value.filter(|value: &f64| value.is_finite()),
                }
            })
            .collect();
        let names: BTreeSet<&String> =
            trials.iter().flat_map(|trial| trial.values.keys()).collect();
        Self {
            experiment: text(&experiment["metadata"]["name"]),
            metric,
            maximizes: objective["type"] == "maximize",
            parameters: names.into_iter().cloned().collect(),
            trials,
        }
    }

    /// The trials that have a result.
    pub fn measured(&self) -> impl Iterator<Item = Measured<'_>> + Clone {
        (1..).zip(&self.trials).filter_map(|(number, trial)| {
            trial.result.map(|result| Measured { number, trial, result })
        })
    }

    /// The best result until each trial that has one.
    pub fn best_so_far(&self) -> Vec<(usize, f64)> {
        let mut best = None;
        let better = |known: Option<f64>, new: f64| match known {
            Some(known) if self.maximizes => known.max(new),
            Some(known) => known.min(new),
            None => new,
        };
        self.measured()
            .map(|one| {
                let now = better(best, one.result);
                best = Some(now);
                (one.number, now)
            })
            .collect()
    }

    /// The parameters with the share of the differences that each explains, the largest first.
    pub fn importance(&self) -> Vec<(String, f64)> {
        let trials: Vec<_> = self.measured().map(|one| (&one.trial.values, one.result)).collect();
        let mut shares: Vec<_> = muster_tuning::importance(&trials).into_iter().collect();
        shares.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        shares
    }
}
