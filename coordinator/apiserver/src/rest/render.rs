//! Renders each kind of state record as an object with its history key.

use muster_kinds::Resource;
use muster_kinds::queues::API_VERSION as KUEUE_VERSION;
use muster_model::{EventId, GangPhase, JobId, NodeId, ObjectKey, ObjectMeta, Rank, ReplicaId};
use muster_state::{Job, State};
use serde_json::Value;

use super::cached::CachedObject;
use super::history::Key;
use crate::objects::{
    PodTemplates, job_event, managed_object, node_object, own_fields, pod_name, shipped_object,
    shipped_objects, stored_object, waiting_event,
};
use crate::pending::{PendingReasons, pending_message};
use crate::queues::workload_object;

/// A rendered object and its key in the history.
pub(super) struct RenderedObject {
    pub(super) key: Key,
    pub(super) object: CachedObject,
    pub(super) replica: Option<ReplicaId>,
}

/// Returns a core resource, which is always registered.
fn core(kind: &str) -> Resource {
    Resource::of_kind("v1", kind).expect("pods, nodes, events and namespaces are registered")
}

/// Returns the `pods` resource.
pub(super) fn pods() -> Resource {
    core("Pod")
}

/// Returns the `namespaces` resource.
pub(super) fn namespaces() -> Resource {
    core("Namespace")
}

/// Returns the history key of a job.
fn job_key(job: &Job, object: &Value) -> Key {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let registered = Resource::of_kind(version, &job.key.kind.0);
    let resource = registered.unwrap_or_else(|| core("Pod"));
    (resource.collection(), job.key.namespace.to_string(), job.key.name.to_string())
}

pub(super) fn job(state: &State, id: JobId) -> Option<RenderedObject> {
    let job = state.job(id)?;
    let object = managed_object(state, id)?;
    let key = job_key(job, &object);
    Some(RenderedObject { key, object: object.into(), replica: None })
}

/// Returns whether a job is a standalone pod.
pub(super) fn is_pod(state: &State, id: JobId) -> bool {
    state.job(id).is_some_and(|job| job.gang.is_own_replica())
}

/// The job-level inputs to rendering a job's pods. When they change, all its pods must be
/// rendered again.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PodInputs {
    pub(super) size: u32,
    /// See [`Job::finished_ranks`].
    pub(super) finished: Vec<Rank>,
    fingerprint: String,
}

pub(super) fn pod_inputs(state: &State, waits: &PendingReasons, id: JobId) -> Option<PodInputs> {
    let job = state.job(id)?;
    let gang = state.gang(id)?;
    // A running array has no pending pods, and its reason to wait changes with each index.
    let pending = if gang.phase == GangPhase::Waiting { waits.get(id) } else { None };
    let wait = pending.map(|pending| pending_message(state, job, &pending)).unwrap_or_default();
    let fence = gang.fence();
    let cancelled = state.status(id)?.cancelled_indexes.len();
    let is_deleting = job.deleting.is_some();
    let fingerprint = format!("{:?} {fence:?} {is_deleting} {cancelled} {wait}", gang.phase);
    Some(PodInputs { size: job.gang.size(), finished: job.finished_ranks().collect(), fingerprint })
}

/// Renders the pod of a replica, which is pending until the replica is placed.
pub(super) fn pod(
    state: &State,
    waits: &PendingReasons,
    templates: &mut PodTemplates,
    id: ReplicaId,
) -> Option<RenderedObject> {
    let job = state.job(id.job)?;
    let key = pod_key(job, id.rank);
    let own = own_fields(state, waits, id)?;
    let object = CachedObject::pod(templates.template(state, id)?, own);
    Some(RenderedObject { key, object, replica: Some(id) })
}

pub(super) fn pod_key(job: &Job, rank: Rank) -> Key {
    (core("Pod"), job.key.namespace.to_string(), pod_name(job, rank))
}

pub(super) fn node(state: &State, id: NodeId) -> Option<RenderedObject> {
    Some(rendered(
        (core("Node"), String::new(), state.node(id)?.name.to_string()),
        node_object(state, id)?,
    ))
}

pub(super) fn workload(state: &State, waits: &PendingReasons, id: JobId) -> Option<RenderedObject> {
    keyed(Resource::of_kind(KUEUE_VERSION, "Workload")?, workload_object(state, waits, id)?)
}

fn keyed_event(object: Value) -> Option<RenderedObject> {
    keyed(core("Event"), object)
}

/// Keys an object by its own namespace and name.
fn keyed(resource: Resource, object: Value) -> Option<RenderedObject> {
    let key = (resource, object.namespace()?.to_owned(), object.given_name()?.to_owned());
    Some(RenderedObject { key, object: object.into(), replica: None })
}

pub(super) fn event(state: &State, id: (JobId, EventId)) -> Option<RenderedObject> {
    keyed_event(job_event(state, id)?)
}

pub(super) fn object_event(state: &State, id: &(ObjectKey, EventId)) -> Option<RenderedObject> {
    keyed_event(crate::objects::object_event(state, id)?)
}

/// Renders the event that explains why a job has not been placed.
pub(super) fn waiting(state: &State, waits: &PendingReasons, id: JobId) -> Option<RenderedObject> {
    keyed_event(waiting_event(state, waits, id)?)
}

/// Wraps an object that is not the pod of a replica.
fn rendered(key: Key, object: Value) -> RenderedObject {
    RenderedObject { key, object: object.into(), replica: None }
}

/// Renders a stored object. Objects of resources that this version does not know are skipped.
pub(super) fn object(state: &State, key: &ObjectKey) -> Option<RenderedObject> {
    let resource = Resource::stored_as(&key.resource)?;
    Some(rendered(
        (resource, key.namespace.clone(), key.name.clone()),
        stored_object(state, resource, key)?,
    ))
}

/// Renders a built-in object, which reappears when a stored object of the same name is deleted.
pub(super) fn shipped(key: &ObjectKey) -> Option<RenderedObject> {
    let resource = Resource::stored_as(&key.resource)?;
    let object = shipped_object(resource, key)?;
    Some(rendered((resource, key.namespace.clone(), key.name.clone()), object))
}

/// Renders all built-in objects, such as the runtimes for TrainJobs and the roles for bindings.
pub(super) fn all_shipped() -> impl Iterator<Item = RenderedObject> {
    Resource::all().flat_map(|resource| {
        shipped_objects(resource)
            .into_iter()
            .map(move |((namespace, name), object)| rendered((resource, namespace, name), object))
    })
}
