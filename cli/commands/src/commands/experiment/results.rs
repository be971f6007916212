//! Fetches the parameters and results of an experiment's trials.

use std::ops::Deref;

use muster_client::{Client, api};
use muster_kinds::experiments::{ConditionType, ExperimentResults};
use muster_model::ObjectMeta;
use serde_json::Value;

use crate::cluster::objects::parse_all;
use crate::exit::Failure;
use crate::target::list_of;

/// The results of an experiment, computed as for the web page.
pub(crate) struct Results(ExperimentResults);

impl Deref for Results {
    type Target = ExperimentResults;

    fn deref(&self) -> &ExperimentResults {
        &self.0
    }
}

impl Results {
    /// Fetches the trials of an experiment.
    pub(crate) async fn fetch(client: &Client, experiment: &Value) -> Result<Self, Failure> {
        let request = api::ListRequest {
            selector: format!("katib.kubeflow.org/experiment={}", experiment.name()),
            ..list_of("trials", experiment.namespace().unwrap_or_default())
        };
        let mut trials = parse_all(&client.list(request).await?.items)?;
        // The trials of an earlier experiment of this name may not have been deleted yet.
        trials.retain(|trial| trial.owner().is_some_and(|owner| owner.uid == experiment.uid()));
        Ok(Self(ExperimentResults::read(experiment, trials)?))
    }

    /// Describes each trial that has succeeded without a result, as `NAME: REASON`.
    pub(crate) fn discarded(&self) -> Vec<String> {
        let lacking = self.trials.iter().filter(|trial| !trial.metrics.contains_key(&self.metric));
        let described = lacking.filter_map(|trial| {
            let end = trial.status.conditions.end()?;
            (end.kind == ConditionType::Succeeded)
                .then(|| format!("{}: {}", trial.name, end.message))
        });
        described.collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// Forty trials whose loss is the distance of `x` from 20.
    pub(crate) fn results() -> Results {
        let experiment = json!({
            "metadata": {"name": "<tune>"},
            "spec": {"objective": {
                "type": "minimize", "objectiveMetricName": "loss",
                "metricStrategies": [{"name": "loss", "value": "min"}],
            }},
        });
        let trial = |number: i32| {
            let loss =
                if number == 7 { "unavailable".into() } else { (number - 20).abs().to_string() };
            let kind = if number % 2 == 0 { "<a>" } else { "b" };
            json!({
                "metadata": {"name": format!("t-{number}"), "uid": format!("{number:08x}-a")},
                "spec": {"parameterAssignments": [
                    {"name": "x", "value": number.to_string()},
                    {"name": "kind", "value": kind},
                ]},
                "status": {
                    "conditions": [
                        {"type": "Running", "status": "False"},
                        {"type": "Succeeded", "status": "True"},
                    ],
                    "observation": {"metrics": [{"name": "loss", "min": loss, "max": "99", "latest": loss}]},
                },
            })
        };
        Results(ExperimentResults::read(&experiment, (0..40).rev().map(trial).collect()).unwrap())
    }

    #[test]
    fn trials_are_ordered_and_only_numbers_are_results() {
        let results = results();
        assert_eq!((results.trials.len(), results.measured().count()), (40, 39));
        assert_eq!(results.parameters, ["kind", "x"]);
        let best = results.best_so_far();
        assert_eq!((best[0], best.last()), ((1, 20.0), Some(&(40, 0.0))));
        assert_eq!(results.importance()[0].0, "x");
        assert_eq!(results.trials[3].state.as_str(), "Succeeded");
    }
}
