//! What the clients of a job conclude from its status.

use serde_json::Value;

use super::super::condition;
use super::shapes::Shape;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reading {
    /// The column `State` of kubectl, which is the type of the last condition. `TrainerClient`
    /// reports a TrainJob as running only if there is none.
    pub(super) state: String,
    /// Whether Kueue and the SDKs take the job for finished, and for a success.
    pub(super) result: Option<bool>,
    pub(super) is_suspended: bool,
    /// Whether Kueue keeps the job's quota after an eviction.
    pub(super) is_active: bool,
    /// Kueue's `PodsReady`. For the v1 kinds it is also the training SDK's `is_job_running`.
    pub(super) are_pods_ready: bool,
}

impl Reading {
    pub(super) fn of(shape: &Shape, job: &Value) -> Self {
        let holds = |kind: &str| condition(job, kind).is_some();
        let has_succeeded = holds(success_condition(shape));
        assert!(!(has_succeeded && holds("Failed")), "two results: {:#}", job["status"]);

        let total = |field: &str| -> u64 {
            shape.roles.iter().map(|role| count(job, role.name, field)).sum()
        };
        let are_pods_ready = if shape.is_train_job() {
            total("ready") + total("succeeded") == shape.roles.len() as u64
        } else {
            holds("Running")
        };

        let last = job["status"]["conditions"].as_array().and_then(|list| list.last());
        let result = (has_succeeded || holds("Failed")).then_some(has_succeeded);
        Self {
            state: last.and_then(|last| last["type"].as_str()).unwrap_or_default().to_owned(),
            result,
            is_suspended: holds("Suspended"),
            is_active: total("active") > 0,
            // Nobody asks once the job has ended.
            are_pods_ready: are_pods_ready && !has_succeeded,
        }
    }

    /// The reading of a job that has no running pods.
    pub(super) fn idle(state: &str) -> Self {
        Self {
            state: state.to_owned(),
            result: None,
            is_suspended: false,
            is_active: false,
            are_pods_ready: false,
        }
    }

    pub(super) fn running(shape: &Shape) -> Self {
        let state = if shape.is_train_job() { "" } else { "Running" };
        Self { is_active: true, are_pods_ready: true, ..Self::idle(state) }
    }

    pub(super) fn succeeded(shape: &Shape) -> Self {
        Self { result: Some(true), ..Self::idle(success_condition(shape)) }
    }

    pub(super) fn failed() -> Self {
        Self { result: Some(false), ..Self::idle("Failed") }
    }
}

fn success_condition(shape: &Shape) -> &'static str {
    if shape.is_train_job() { "Complete" } else { "Succeeded" }
}

/// Returns a count of a role from `replicaStatuses` or `jobsStatus`.
pub(super) fn count(job: &Value, role: &str, field: &str) -> u64 {
    let mut jobs = job["status"]["jobsStatus"].as_array().into_iter().flatten();
    let counts = jobs.find(|counts| counts["name"] == role);
    counts.unwrap_or(&job["status"]["replicaStatuses"][role])[field].as_u64().unwrap_or(0)
}
