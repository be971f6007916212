//! The manifest of a random search.

use serde_json::{Value, json};

/// A random search over one parameter, `${trialParameters.rate}`, whose trials print `loss=NUMBER`.
#[derive(Debug, Clone, Copy)]
pub struct Experiment<'e> {
    pub name: &'e str,
    pub trials: usize,
    /// The number of trials that run at a time.
    pub parallel: usize,
    /// The `spec` of each trial's Job, with a container named `main`.
    pub job_spec: &'e Value,
}

impl Experiment<'_> {
    /// Returns the manifest. Its trials get no copy of a folder, and their jobs are not kept.
    pub fn manifest(self) -> Value {
        json!({
            "apiVersion": "kubeflow.org/v1beta1",
            "kind": "Experiment",
            "metadata": {"name": self.name, "annotations": {"muster.dev/workspace": "shared"}},
            "spec": {
                "objective": {"type": "minimize", "objectiveMetricName": "loss"},
                "algorithm": {"algorithmName": "random"},
                "parallelTrialCount": self.parallel.min(self.trials),
                "maxTrialCount": self.trials,
                "parameters": [{
                    "name": "rate",
                    "parameterType": "double",
                    "feasibleSpace": {"min": "0.01", "max": "0.05"},
                }],
                "trialTemplate": {
                    "primaryContainerName": "main",
                    "retain": false,
                    "trialParameters": [{"name": "rate", "reference": "rate"}],
                    "trialSpec": {"apiVersion": "batch/v1", "kind": "Job", "spec": self.job_spec},
                },
            },
        })
    }
}
