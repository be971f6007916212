//! What each record of the state is shown as.

use muster_kinds::Resource;
use muster_model::{EventId, JobId, NodeId, ObjectKey, Rank, ReplicaId};
use muster_state::{Job, State};
use serde_json::Value;

use super::history::Key;
use crate::objects::{
    event_object, managed_object, node_object, pod_name, shipped_object, shipped_objects,
    shown_pod, stored_object, waiting_event,
};
use crate::pending::PendingReasons;

/// An object, and where it is shown.
pub(super) struct Shown {
    pub(super) key: Key,
    pub(super) object: Value,
    pub(super) replica: Option<ReplicaId>,
}

/// A resource that is always there.
fn core(kind: &str) -> Resource {
    Resource::of_kind("v1", kind).expect("pods, nodes, events and namespaces are registered")
}

/// The resource of pods.
pub(super) fn pods() -> Resource {
    core("Pod")
}

/// The resource of namespaces.
pub(super) fn namespaces() -> Resource {
    core("Namespace")
}

/// Where a job is shown.
fn job_key(job: &Job, object: &Value) -> Key {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let shown = Resource::of_kind(version, &job.key.kind.0);
    let resource = shown.unwrap_or_else(|| core("Pod"));
    (resource.collection(), job.key.namespace.to_string(), job.key.name.to_string())
}

pub(super) fn job(state: &State, id: JobId) -> Option<Shown> {
    let job = state.job(id)?;
    let object = managed_object(state, id)?;
    let key = job_key(job, &object);
    Some(Shown { key, object, replica: None })
}

/// Whether a job is a pod that is no part of another job.
pub(super) fn is_pod(state: &State, id: JobId) -> bool {
    state.job(id).is_some_and(|job| job.gang.is_own_replica())
}

/// What a job's pods look like apart from their own records: when this is another, all look another way.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PodsBasis {
    pub(super) size: u32,
    look: String,
}

pub(super) fn pods_basis(state: &State, waits: &PendingReasons, id: JobId) -> Option<PodsBasis> {
    let (job, gang) = (state.job(id)?, state.gang(id)?);
    let wait = waits.get(id).map(|wait| wait.to_string()).unwrap_or_default();
    let fence = gang.fence();
    let look = format!("{:?} {fence:?} {} {wait}", gang.phase, job.deleting.is_some());
    Some(PodsBasis { size: job.gang.size(), look })
}

/// A replica's pod. Before it has a place it waits for one.
pub(super) fn pod(state: &State, waits: &PendingReasons, id: ReplicaId) -> Option<Shown> {
    let job = state.job(id.job)?;
    let key = pod_key(job, id.rank);
    let object = shown_pod(state, waits, id)?;
    Some(Shown { key, object, replica: Some(id) })
}

pub(super) fn pod_key(job: &Job, rank: Rank) -> Key {
    (core("Pod"), job.key.namespace.to_string(), pod_name(job, rank))
}

pub(super) fn node(state: &State, id: NodeId) -> Option<Shown> {
    Some(Shown {
        key: (core("Node"), String::new(), state.node(id)?.name.to_string()),
        object: node_object(state, id)?,
        replica: None,
    })
}

/// An event under its own name.
fn event_shown(object: Value) -> Option<Shown> {
    let text = |field: &str| object["metadata"][field].as_str().map(str::to_owned);
    let key = (core("Event"), text("namespace")?, text("name")?);
    Some(Shown { key, object, replica: None })
}

pub(super) fn event(state: &State, id: (JobId, EventId)) -> Option<Shown> {
    event_shown(event_object(state, id)?)
}

pub(super) fn object_event(state: &State, id: &(ObjectKey, EventId)) -> Option<Shown> {
    event_shown(crate::objects::object_event(state, id)?)
}

/// Why a job has no place, as Kubernetes' scheduler says it of a pod.
pub(super) fn waiting(state: &State, waits: &PendingReasons, id: JobId) -> Option<Shown> {
    event_shown(waiting_event(state, waits, id)?)
}

/// An object that is stored as it was sent. One of a resource that this version does not have is not shown.
pub(super) fn object(state: &State, key: &ObjectKey) -> Option<Shown> {
    let resource = Resource::stored_as(&key.resource)?;
    Some(Shown {
        key: (resource, key.namespace.clone(), key.name.clone()),
        object: stored_object(state, resource, key)?,
        replica: None,
    })
}

/// One of the objects that come with Muster: seen again once one of the same name that was made is gone.
pub(super) fn shipped(key: &ObjectKey) -> Option<Shown> {
    let resource = Resource::stored_as(&key.resource)?;
    let object = shipped_object(resource, &key.name).filter(|_| key.namespace.is_empty())?;
    Some(Shown { key: (resource, String::new(), key.name.clone()), object, replica: None })
}

/// What comes with Muster: the runtimes that a TrainJob can name, and the roles that a binding can.
pub(super) fn all_shipped() -> impl Iterator<Item = Shown> {
    Resource::all().flat_map(|resource| {
        shipped_objects(resource).into_iter().map(move |object| {
            let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            Shown { key: (resource, String::new(), name), object, replica: None }
        })
    })
}
