//! The defaults of an experiment. They are stored with it, as clients expect.

use muster_model::steps::REPLICATED_JOB_LABEL;
use serde_json::{Map, Value, json};

use crate::experiments::{Objective, additional_objectives};

/// The GJSON path of a job's conditions.
const CONDITIONS: &str = "status.conditions";

/// Fills in defaults. Values of the wrong type are left unchanged.
pub(super) fn fill(experiment: &mut Value) {
    let extra_objectives = additional_objectives(experiment);
    let Some(spec) = experiment.get_mut("spec").and_then(Value::as_object_mut) else { return };
    set(spec, "parallelTrialCount", || 3.into());
    set(spec, "resumePolicy", || "Never".into());

    for parameter in spec.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if let Some(space) = parameter.get_mut("feasibleSpace").and_then(Value::as_object_mut) {
            // `katib.search.categorical` of Katib 0.19 puts its list into the wrong field.
            if let Some(Value::Array(values)) = space.get("distribution") {
                let text =
                    |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                let list: Value = values.iter().map(text).collect();
                set(space, "list", || list);
                space.shift_remove("distribution");
            }
            set(space, "distribution", || "uniform".into());
        }
    }

    if let Some(objective) = spec.get_mut("objective").and_then(Value::as_object_mut) {
        for extra in extra_objectives.iter() {
            add_objective_metric(objective, extra);
        }
        strategies(objective);
    }

    set(spec, "metricsCollectorSpec", || json!({}));
    if let Some(collector) = spec.get_mut("metricsCollectorSpec").and_then(Value::as_object_mut) {
        metrics(collector);
    }
    if let Some(template) = spec.get_mut("trialTemplate").and_then(Value::as_object_mut) {
        conditions(template);
    }
}

/// Sets a field that is absent, null or an empty string.
fn set(fields: &mut Map<String, Value>, name: &str, value: impl FnOnce() -> Value) {
    if fields.get(name).is_none_or(|value| value.is_null() || value == "") {
        fields.insert(name.to_owned(), value());
    }
}

/// Adds an additional objective's metric to the collected metrics, with a strategy that selects its
/// best value.
fn add_objective_metric(objective: &mut Map<String, Value>, extra_objective: &Objective) {
    let name = &extra_objective.objective_metric_name;
    let strategy = json!({"name": name, "value": extra_objective.r#type.strategy()});
    for (list, entry) in [("additionalMetricNames", json!(name)), ("metricStrategies", strategy)] {
        set(objective, list, || json!([]));
        if let Some(Value::Array(entries)) = objective.get_mut(list)
            && entries.iter().all(|existing| existing != name && existing["name"] != *name)
        {
            entries.push(entry);
        }
    }
}

fn strategies(objective: &mut Map<String, Value>) {
    let text = |value: Option<&Value>| value.and_then(Value::as_str).unwrap_or_default().to_owned();
    let value = match &*text(objective.get("type")) {
        "minimize" => "min",
        "maximize" => "max",
        _ => "latest",
    };
    let metric = text(objective.get("objectiveMetricName"));
    let additional = objective.get("additionalMetricNames").and_then(Value::as_array);
    let additional = additional.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
    let names: Vec<String> = [metric].into_iter().chain(additional).collect();
    set(objective, "metricStrategies", || json!([]));
    let Some(Value::Array(known)) = objective.get_mut("metricStrategies") else { return };
    for name in names.into_iter().filter(|name| !name.is_empty()) {
        if !known.iter().any(|strategy| strategy["name"] == *name) {
            known.push(json!({"name": name, "value": value}));
        }
    }
}

fn metrics(spec: &mut Map<String, Value>) {
    set(spec, "collector", || json!({}));
    let Some(Value::Object(collector)) = spec.get_mut("collector") else { return };
    set(collector, "kind", || "StdOut".into());
    if collector["kind"] == "None" {
        // `None` is the former name of `Push`.
        collector.insert("kind".into(), "Push".into());
    }
    let defaults = match collector["kind"].as_str() {
        Some("File") => (
            "fileSystemPath",
            json!({"kind": "File", "path": "/var/log/katib/metrics.log", "format": "TEXT"}),
        ),
        Some("TensorFlowEvent") => {
            ("fileSystemPath", json!({"kind": "Directory", "path": "/var/log/katib/tfevent/"}))
        }
        Some("PrometheusMetric") => ("httpGet", json!({"path": "/metrics", "port": 8080})),
        _ => return,
    };
    set(spec, "source", || json!({}));
    let Some(Value::Object(source)) = spec.get_mut("source") else { return };
    set(source, defaults.0, || json!({}));
    if let (Some(Value::Object(target)), Value::Object(defaults)) =
        (source.get_mut(defaults.0), defaults.1)
    {
        for (name, value) in defaults {
            set(target, &name, || value);
        }
    }
}

/// Defaults the success and failure conditions and the primary pod's labels, by job kind.
fn conditions(template: &mut Map<String, Value>) {
    let job = &template.get("trialSpec").cloned().unwrap_or_default();
    let kind = job["kind"].as_str();
    let version = job["apiVersion"].as_str().unwrap_or_default();
    let (succeeded, labels) = match kind {
        Some("Job") if version.starts_with("batch/") => ("Complete", None),
        Some("TrainJob") => {
            let node = REPLICATED_JOB_LABEL;
            (
                "Complete",
                Some(json!({node: "node", "batch.kubernetes.io/job-completion-index": "0"})),
            )
        }
        Some("RayJob") => ("Succeeded", Some(json!({"ray.io/node-type": "head"}))),
        Some(_) if version.starts_with("kubeflow.org/") => {
            ("Succeeded", Some(json!({"training.kubeflow.org/job-role": "master"})))
        }
        _ => return,
    };
    let holds = |kind: &str| format!("{CONDITIONS}.#(type==\"{kind}\")#|#(status==\"True\")#");
    set(template, "successCondition", || holds(succeeded).into());
    set(template, "failureCondition", || holds("Failed").into());
    if let Some(labels) = labels {
        set(template, "primaryPodLabels", || labels);
    }
}
