//! What the collector of an experiment means for the job of a trial.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// Whether Katib hands the primary container's command to a shell, given `metricsCollectorSpec`.
pub fn is_started_by_shell(collector: &Value) -> bool {
    matches!(collector["collector"]["kind"].as_str(), Some("StdOut" | "File" | "TensorFlowEvent"))
}

/// Wraps a `customCollector` in a job, so that it is admitted like any other container. Empty
/// volumes stand in for those of the trial's pod.
pub fn collector_job(container: &Value) -> Value {
    let mounts = container["volumeMounts"].as_array().into_iter().flatten();
    let names: BTreeSet<&str> = mounts.filter_map(|mount| mount["name"].as_str()).collect();
    let volumes: Vec<Value> =
        names.into_iter().map(|name| json!({"name": name, "emptyDir": {}})).collect();
    let pod = json!({"restartPolicy": "Never", "containers": [container], "volumes": volumes});
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": "collector"},
        "spec": {"template": {"spec": pod}},
    })
}
