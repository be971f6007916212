//! The status of a RayJob, with the fields that KubeRay writes.

use muster_apimachinery::Column;
use muster_model::{Condition, ConditionType, condition_json};
use serde_json::{Map, Value, json};

use super::HEAD;
use crate::jobs::status::{JobView, insert_conditions, insert_times};

pub(super) const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::at("Job Status", "/status/jobStatus"),
    Column::at("Deployment Status", "/status/jobDeploymentStatus"),
    Column::at("Ray Cluster Name", "/status/rayClusterName"),
    Column::at("Start Time", "/status/startTime"),
    Column::at("End Time", "/status/endTime"),
    Column::AGE,
];

pub(super) fn of(job: &JobView<'_>, spec: &Map<String, Value>) -> Map<String, Value> {
    let mut status = Map::new();
    if job.roles.is_empty() {
        // Another controller manages the job.
        return status;
    }

    let holds = |kind| job.conditions.holds(kind);
    let failure = job.conditions.iter().find(|condition| condition.kind == ConditionType::Failed);
    let (driver, deployment) = if failure.is_some() {
        ("FAILED", "Failed")
    } else if holds(ConditionType::Succeeded) {
        ("SUCCEEDED", "Complete")
    } else if holds(ConditionType::Suspended) {
        ("", "Suspended")
    } else if holds(ConditionType::Restarting) {
        ("PENDING", "Retrying")
    } else if holds(ConditionType::Running) {
        ("RUNNING", "Running")
    } else {
        ("PENDING", "Initializing")
    };
    if !driver.is_empty() {
        status.insert("jobStatus".into(), driver.into());
    }
    status.insert("jobDeploymentStatus".into(), deployment.into());

    if let Some(failure) = failure {
        let reason = if failure.overdue { "DeadlineExceeded" } else { "AppFailed" };
        status.insert("reason".into(), reason.into());
    }
    if let Some(condition) = job.conditions.last() {
        status.insert("message".into(), condition.message.as_str().into());
    }
    status.insert("succeeded".into(), u8::from(holds(ConditionType::Succeeded)).into());
    status.insert("failed".into(), u8::from(failure.is_some()).into());

    let name = job.key.name.as_str();
    let id = spec.get("jobId").and_then(Value::as_str).filter(|id| !id.is_empty());
    status.insert("jobId".into(), id.unwrap_or(name).into());
    status.insert("rayClusterName".into(), name.into());
    status.insert("rayClusterStatus".into(), cluster_status(job));
    status.insert("observedGeneration".into(), job.spec_generation.into());
    insert_times(&mut status, [("startTime", job.started), ("endTime", job.completed)]);
    // KubeRay has no conditions. `muster wait`, experiments and dependencies read them.
    insert_conditions(&mut status, job, |condition| Some(show_condition(condition)));
    status
}

fn cluster_status(job: &JobView<'_>) -> Value {
    let mut desired = 0;
    let mut ready = 0;
    for group in job.roles.iter().filter(|counts| counts.role.0 != HEAD) {
        desired += group.pending + group.active;
        ready += group.active;
    }

    let mut status = json!({
        "desiredWorkerReplicas": desired,
        "readyWorkerReplicas": ready,
        "availableWorkerReplicas": ready,
        "head": {"podName": format!("{}-head-0", job.key.name)},
    });
    if job.conditions.holds(ConditionType::Running) && ready == desired {
        status["state"] = "ready".into();
    }
    status
}

fn show_condition(condition: &Condition) -> Value {
    let Condition { kind, status, reason, message, transitioned, .. } = condition;
    condition_json(kind.as_str(), *status, reason, message, *transitioned)
}
