//! Renders a job as its manifest with metadata and status.

use muster_controllers::shown_job;
use muster_model::{JobId, JobKey, Rank, ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_state::State;
use serde_json::{Value, json};

use super::pod::{is_ready, pod_object};
use super::version::version_of;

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
    match &*job.key.kind.0 {
        "Job" => {
            object["spec"]["selector"] = job_selector(job.key.name.as_str());
            if object["spec"]["completionMode"] == "Indexed" {
                object["status"]["completedIndexes"] = completed_indexes(state, id).into();
            }
        }
        _ if job.gang.is_own_replica() => add_replica_status(&mut object, state, id),
        _ => {}
    }
    Some(object)
}

/// Renders a job including `metadata.managedFields`.
pub(crate) fn managed_object(state: &State, id: JobId) -> Option<Value> {
    let mut object = job_object(state, id)?;
    if let Ok(managed) = serde_json::from_str::<Value>(&state.job(id)?.managed) {
        object["metadata"]["managedFields"] = managed;
    }
    Some(object)
}

/// Formats the indexes of the pods that have succeeded, such as `0-2,5`.
fn completed_indexes(state: &State, job: JobId) -> String {
    let succeeded = state.replicas_of(job).filter(|(_, replica)| replica.phase.is_success());
    let succeeded: Vec<u32> = succeeded.map(|(id, _)| id.rank.0).collect();
    let ranges = succeeded.chunk_by(|index, next| index + 1 == *next);
    let text = ranges.map(|range| match range {
        [index] => index.to_string(),
        [first, .., last] if last - first > 1 => format!("{first}-{last}"),
        several => several.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
    });
    text.collect::<Vec<_>>().join(",")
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
