//! The columns of a Job, as `printJob` of Kubernetes fills them.

use muster_apimachinery::{Column, age, parse_time};
use muster_model::{ObjectMeta, StatusConditions};
use serde_json::Value;

pub(super) static COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Status", |job, _| status(job).into()),
    Column::text("Completions", |job, _| {
        let done = job["status"]["succeeded"].as_u64().unwrap_or(0);
        format!("{done}/{}", job["spec"]["completions"].as_u64().unwrap_or(1)).into()
    }),
    Column::text("Duration", |job, now| duration(job, now).unwrap_or_default().into()),
    Column::AGE,
    Column::text("Containers", |job, _| containers(job, "name").into()).wide(),
    Column::text("Images", |job, _| containers(job, "image").into()).wide(),
    Column::text("Selector", |job, _| selector(job).into()).wide(),
];

fn status(job: &Value) -> &'static str {
    let holds = |kind: &&str| StatusConditions::of(job).holds(kind);
    let otherwise = if job.is_deleting() { "Terminating" } else { "Running" };
    ["Complete", "Failed", "Suspended"].into_iter().find(holds).unwrap_or(otherwise)
}

fn duration(job: &Value, now: u64) -> Option<String> {
    let at = |field: &str| job["status"][field].as_str().and_then(parse_time);
    let start = at("startTime")?;
    Some(age(at("completionTime").unwrap_or(now).saturating_sub(start)))
}

fn containers(job: &Value, field: &str) -> String {
    let containers = job["spec"]["template"]["spec"]["containers"].as_array().into_iter().flatten();
    containers.filter_map(|container| container[field].as_str()).collect::<Vec<_>>().join(",")
}

fn selector(job: &Value) -> String {
    let labels = job["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
    let label =
        |(name, value): (&String, &Value)| format!("{name}={}", value.as_str().unwrap_or_default());
    labels.map(label).collect::<Vec<_>>().join(",")
}
