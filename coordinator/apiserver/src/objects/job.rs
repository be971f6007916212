//! Renders a job as its manifest with metadata and status.

use std::ops::Range;

use muster_controllers::{outline_error, shown_job};
use muster_model::{JobId, JobKey, MetaField, ObjectMeta, Rank, ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_state::{IndexGroup, State};
use serde_json::{Value, json};

use super::pod::{is_ready, pod_object};
use super::version::version_of;

/// The annotation in which client-side `kubectl apply` records the manifest.
pub(crate) const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Returns the wire reference to a job.
pub fn job_ref(key: &JobKey, uid: &Uid) -> wire::Ref {
    wire::Ref {
        kind: key.kind.to_string(),
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid: uid.to_string(),
    }
}

/// Returns the selector shown on a batch/v1 Job, which `kubectl logs job/NAME` uses to find
/// its pods.
pub(crate) fn job_selector(name: &str) -> Value {
    json!({"matchLabels": {"batch.kubernetes.io/job-name": name}})
}

/// Renders a job. Returns `None` if it does not exist.
pub fn job_object(state: &State, id: JobId) -> Option<Value> {
    let job = state.job(id)?;
    let ready = (job.gang.size() == 1).then(|| first_replica_ready(state, id)).flatten();
    let mut object = shown_job(state, id, version_of(state.job_version(id)), ready)?;
    if let Some(error) = outline_error(&object) {
        tracing::warn!("{error}");
    }
    if job.deleting.is_some() {
        make_kubectl_apply_again(&mut object);
    }
    match &*job.key.kind.0 {
        "Job" => {
            object["spec"]["selector"] = job_selector(job.key.name.as_str());
            if object["spec"]["completionMode"] == "Indexed" {
                object["status"]["completedIndexes"] =
                    format_ranges(completed_indexes(state, id)).into();
                add_failed_indexes(&mut object, state, id);
            }
        }
        _ if job.gang.is_own_replica() => add_replica_status(&mut object, state, id),
        _ => {}
    }
    Some(object)
}

/// `kubectl apply` reports success without sending a request if its annotation is unchanged.
/// Without the final line break, the annotation means the same, but kubectl sends the manifest.
fn make_kubectl_apply_again(job: &mut Value) {
    let annotations = job.metadata_mut().get_mut(MetaField::Annotations.key());
    if let Some(Value::String(text)) =
        annotations.and_then(|it| it.get_mut(LAST_APPLIED_ANNOTATION))
    {
        text.truncate(text.trim_end().len());
    }
}

/// Renders a job including `metadata.managedFields`.
pub(crate) fn managed_object(state: &State, id: JobId) -> Option<Value> {
    let mut object = job_object(state, id)?;
    if let Ok(managed) = serde_json::from_str::<Value>(&state.job(id)?.managed) {
        object.set_meta(MetaField::ManagedFields, managed);
    }
    Some(object)
}

/// Returns the indexes of the pods that have succeeded.
fn completed_indexes(state: &State, job: JobId) -> Vec<Range<u32>> {
    if state.job(job).is_none_or(|job| job.gang.scheduling.array.is_none()) {
        let succeeded = state.replicas_of(job).filter(|(_, replica)| replica.phase.is_success());
        return ranges(succeeded.map(|(id, _)| id.rank.0).collect());
    }
    state.succeeded_indexes(job).ranges().collect()
}

/// Adds `failedIndexes` to an array with `backoffLimitPerIndex`, and the reason for which it has
/// failed.
fn add_failed_indexes(object: &mut Value, state: &State, id: JobId) {
    let Some((job, status)) = state.job(id).zip(state.status(id)) else { return };
    let Some(array) = job.gang.scheduling.array.filter(|array| array.backoff_limit.is_some())
    else {
        return;
    };
    let failed = state.indexes_in(id, IndexGroup::Failed).map(|(id, _)| id.rank.0);
    object["status"]["failedIndexes"] = format_ranges(ranges(failed.collect())).into();
    let failures = status.restarts + status.failed_indexes;
    let reason = if job.gang.run_policy.backoff_limit.is_some_and(|limit| failures > limit) {
        return;
    } else if array.max_failed.is_some_and(|limit| status.failed_indexes > limit) {
        "MaxFailedIndexesExceeded"
    } else {
        "FailedIndexes"
    };
    let conditions = object["status"].get_mut("conditions").and_then(Value::as_array_mut);
    for condition in conditions
        .into_iter()
        .flatten()
        .filter(|condition| condition["reason"] == "BackoffLimitExceeded")
    {
        condition["reason"] = reason.into();
    }
}

/// Joins sorted indexes into ranges.
fn ranges(indexes: Vec<u32>) -> Vec<Range<u32>> {
    let runs = indexes.chunk_by(|index, next| index + 1 == *next);
    runs.map(|run| run[0]..run[0] + run.len() as u32).collect()
}

/// Formats indexes as Kubernetes does, such as `0-2,5,6`.
fn format_ranges(ranges: Vec<Range<u32>>) -> String {
    let texts = ranges.into_iter().map(|range| match range.len() {
        1 => range.start.to_string(),
        2 => format!("{},{}", range.start, range.end - 1),
        _ => format!("{}-{}", range.start, range.end - 1),
    });
    texts.collect::<Vec<_>>().join(",")
}

/// Copies the node and status of the only replica into a job that was submitted as a Pod.
fn add_replica_status(pod: &mut Value, state: &State, job: JobId) {
    let Some(replica) = pod_object(state, ReplicaId { job, rank: Rank(0) }) else { return };
    pod["spec"]["nodeName"] = replica["spec"]["nodeName"].clone();
    if pod["spec"]["priority"].is_null() {
        pod["spec"]["priority"] = replica["spec"]["priority"].clone();
    }
    for field in ["conditions", "containerStatuses", "initContainerStatuses", "hostIP", "podIP"] {
        pod["status"][field] = replica["status"][field].clone();
    }
}

fn first_replica_ready(state: &State, id: JobId) -> Option<bool> {
    let (_, replica) = state.replicas_of(id).next()?;
    is_ready(state.job(id)?.gang.role(replica.role), replica)
}
