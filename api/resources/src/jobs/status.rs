//! A job as it is shown: the stored manifest with the status that the v1 training operators write
//! (`kubeflow.org/v1` `JobStatus`).

#[cfg(test)]
mod tests;

use muster_apimachinery::Column;
use muster_model::{
    Condition, ConditionStatus, ConditionType, Conditions, JobKey, RoleName, StatusCondition,
    StatusConditions, Timestamp, Uid,
};
use serde_json::{Map, Value, json};

use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::{role_labels, selector};
use crate::parse::rfc3339::rfc3339;

/// The column with the type of the last condition that holds.
pub(crate) const STATE: Column = Column::text("State", |job, _| {
    let last = StatusConditions::of(job).iter().rfind(|condition| condition.holds());
    last.map_or("", StatusCondition::kind).into()
});

/// The inputs for rendering a job.
#[derive(Debug, Clone)]
pub struct JobView<'j> {
    /// Its kind, namespace and name.
    pub key: &'j JobKey,
    /// Its manifest as stored.
    pub manifest: &'j Value,
    /// The job's `metadata.uid`.
    pub uid: &'j Uid,
    /// When it was created.
    pub created: Timestamp,
    /// When its deletion was requested.
    pub deleting: Option<Timestamp>,
    /// The version of its record.
    pub resource_version: u64,
    /// How often its spec was written, from 1.
    pub spec_generation: u64,
    /// The job's status conditions.
    pub conditions: &'j Conditions,
    /// When it was started.
    pub started: Option<Timestamp>,
    /// When it ended.
    pub completed: Option<Timestamp>,
    /// Whether the job's only replica is ready. `None` if it is not running or the job has
    /// several replicas.
    pub ready: Option<bool>,
    /// Whether it waits for Muster's scheduler to give it nodes.
    pub is_queued: bool,
    /// The last progress report of the training program, as JSON.
    pub progress: Option<&'j str>,
    /// Its roles. Empty for a job that another controller manages.
    pub roles: Vec<RoleCounts>,
}

/// The number of a role's replicas in each state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleCounts {
    /// The name of the role.
    pub role: RoleName,
    /// Replicas that are not running yet.
    pub pending: u32,
    /// Replicas that are running.
    pub active: u32,
    /// Replicas that have succeeded.
    pub succeeded: u32,
    /// Replicas that have failed.
    pub failed: u32,
}

/// The status of the v1 training kinds. `spec.runPolicy` is always shown, because the models of the
/// training SDK refuse objects without it.
pub(crate) fn training(
    job: &JobView<'_>,
    kind_info: &KindInfo,
    spec: &mut Map<String, Value>,
) -> Map<String, Value> {
    let policy = spec.entry("runPolicy").or_insert(Value::Null);
    if policy.is_null() {
        *policy = json!({});
    }

    let mut status = Map::new();
    insert_conditions(&mut status, job, |condition| {
        Some(json!({
            "type": condition.kind.as_str(),
            "status": ConditionStatus::from(condition.status),
            "reason": condition.reason,
            "message": condition.message,
            "lastUpdateTime": rfc3339(condition.updated),
            "lastTransitionTime": rfc3339(condition.transitioned),
        }))
    });

    if !job.roles.is_empty() {
        let replicas = job
            .roles
            .iter()
            .map(|counts| (counts.role.0.clone(), replica_status(job, kind_info, counts)))
            .collect();
        status.insert("replicaStatuses".into(), Value::Object(replicas));
    }

    insert_times(&mut status, [("startTime", job.started), ("completionTime", job.completed)]);
    status
}

/// Inserts the conditions that `show` converts, if there are any.
pub(crate) fn insert_conditions(
    status: &mut Map<String, Value>,
    job: &JobView<'_>,
    show: impl Fn(&Condition) -> Option<Value>,
) {
    let conditions: Vec<Value> = job.conditions.iter().filter_map(show).collect();
    if !conditions.is_empty() {
        status.insert("conditions".into(), conditions.into());
    }
}

/// Inserts the times that are set.
pub(crate) fn insert_times<const N: usize>(
    status: &mut Map<String, Value>,
    times: [(&str, Option<Timestamp>); N],
) {
    for (key, at) in times {
        if let Some(at) = at {
            status.insert(key.into(), rfc3339(at).into());
        }
    }
}

fn replica_status(job: &JobView<'_>, kind_info: &KindInfo, counts: &RoleCounts) -> Value {
    let mut status = Map::new();
    // Once a job has succeeded, upstream counts what still runs as succeeded.
    let done = job.conditions.holds(ConditionType::Succeeded);
    let (active, succeeded) = if done {
        (0, counts.succeeded.saturating_add(counts.active))
    } else {
        (counts.active, counts.succeeded)
    };
    for (key, count) in [("active", active), ("succeeded", succeeded), ("failed", counts.failed)] {
        if count > 0 {
            status.insert(key.into(), count.into());
        }
    }
    if kind_info.selector_in_status {
        let labels = role_labels(kind_info, job.key, &counts.role);
        status.insert("selector".into(), selector(&labels).into());
    }
    Value::Object(status)
}
