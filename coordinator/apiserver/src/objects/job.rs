//! A job's object: its manifest with metadata and status.

use muster_controllers::shown_job;
use muster_model::{JobId, JobKey, Rank, ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_state::State;
use serde_json::{Value, json};

use super::pod::{is_ready, pod_object};
use super::version::version_of;

/// Names a job.
pub fn job_ref(key: &JobKey, uid: &Uid) -> wire::Ref {
    wire::Ref {
        kind: key.kind.to_string(),
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        uid: uid.to_string(),
    }
}

/// The selector that a Job of batch/v1 is shown with: `kubectl logs job/NAME` finds the pods by it.
pub(crate) fn job_selector(name: &str) -> Value {
    json!({"matchLabels": {"batch.kubernetes.io/job-name": name}})
}

/// The object of a job; `None` when the job is not there.
pub fn job_object(state: &State, id: JobId) -> Option<Value> {
    let job = state.job(id)?;
    let ready = (job.gang.size() == 1).then(|| ready(state, id)).flatten();
    let mut object = shown_job(state, id, version_of(state.job_version(id)), ready)?;
    match &*job.key.kind.0 {
        "Job" => {
            object["spec"]["selector"] = job_selector(job.key.name.as_str());
            if object["spec"]["completionMode"] == "Indexed" {
                object["status"]["completedIndexes"] = completed_indexes(state, id).into();
            }
        }
        _ if job.gang.is_own_replica() => put_place(&mut object, state, id),
        _ => {}
    }
    Some(object)
}

/// The object of a job with who has set what of it.
pub(crate) fn managed_object(state: &State, id: JobId) -> Option<Value> {
    let mut object = job_object(state, id)?;
    if let Ok(managed) = serde_json::from_str::<Value>(&state.job(id)?.managed) {
        object["metadata"]["managedFields"] = managed;
    }
    Some(object)
}

/// The indexes of the pods that have succeeded, such as `0-2,5`.
fn completed_indexes(state: &State, job: JobId) -> String {
    let done = state.replicas_of(job).filter(|(_, replica)| replica.phase.is_success());
    let done: Vec<u32> = done.map(|(id, _)| id.rank.0).collect();
    let ranges = done.chunk_by(|one, next| one + 1 == *next);
    let text = ranges.map(|range| match range {
        [one] => one.to_string(),
        [first, .., last] if last - first > 1 => format!("{first}-{last}"),
        several => several.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
    });
    text.collect::<Vec<_>>().join(",")
}

/// A pod that was submitted as such shows where its replica is and how it does.
fn put_place(pod: &mut Value, state: &State, job: JobId) {
    let Some(replica) = pod_object(state, ReplicaId { job, rank: Rank(0) }) else { return };
    pod["spec"]["nodeName"] = replica["spec"]["nodeName"].clone();
    for field in ["conditions", "containerStatuses", "initContainerStatuses", "hostIP", "podIP"] {
        pod["status"][field] = replica["status"][field].clone();
    }
}

fn ready(state: &State, id: JobId) -> Option<bool> {
    let (_, replica) = state.replicas_of(id).next()?;
    is_ready(state.job(id)?.gang.role(replica.role), replica)
}
