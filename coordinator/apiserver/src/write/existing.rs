//! What there is of an object before it is written.

use muster_kinds::{Resource, Source};
use muster_model::{GangSpec, JobKey, JobKind, JobName, Namespace, Uid};
use muster_state::{Index, Job, State};
use serde_json::Value;

use super::request::{Outcome, Write, Written};
use crate::objects::{
    implied_namespace, is_in_use, managed_object, object_key, shipped_object, stored_object,
};

/// An object as it is.
pub(super) struct Existing {
    /// As clients see it.
    pub(super) shown: Value,
    /// As it is stored, without its managers.
    pub(super) manifest: Value,
    /// `metadata.managedFields`; null where nothing is said.
    pub(super) managed: Value,
    /// `None`: it is not stored, but comes with Muster, or is a namespace that nobody made.
    pub(super) version: Option<Index>,
    pub(super) uid: Uid,
    pub(super) is_deleting: bool,
    pub(super) job: Option<ExistingJob>,
}

/// What only a job has.
pub(super) struct ExistingJob {
    pub(super) key: JobKey,
    pub(super) gang: GangSpec,
}

/// The key of a job in the state; `None` for what cannot be the name of one.
pub(super) fn job_key(resource: Resource, namespace: &str, name: &str) -> Option<JobKey> {
    Some(JobKey {
        namespace: Namespace::new(namespace).ok()?,
        kind: JobKind(resource.info().kind.to_owned()),
        name: JobName::new(name).ok()?,
    })
}

/// The object of a name.
pub(super) fn find(
    state: &State,
    cluster: &str,
    resource: Resource,
    namespace: &str,
    name: &str,
) -> Option<Existing> {
    if resource.is_job() {
        let id = state.job_id(&job_key(resource, namespace, name)?)?;
        let job = state.job(id)?;
        return Some(Existing {
            shown: managed_object(state, id)?,
            // Only manifests that parsed are stored.
            manifest: serde_json::from_str(&job.manifest).unwrap_or_default(),
            managed: serde_json::from_str(&job.managed).unwrap_or_default(),
            version: state.tables().jobs.version(&id),
            uid: job.uid.clone(),
            is_deleting: job.deleting.is_some(),
            job: Some(ExistingJob { key: job.key.clone(), gang: job.gang.clone() }),
        });
    }
    let key = object_key(resource, namespace, name);
    if let Some(object) = state.tables().objects.get(&key) {
        let mut manifest: Value = serde_json::from_str(&object.json).unwrap_or_default();
        let metadata = manifest["metadata"].as_object_mut();
        return Some(Existing {
            shown: stored_object(state, resource, &key)?,
            managed: metadata.and_then(|all| all.shift_remove("managedFields")).unwrap_or_default(),
            manifest,
            version: state.tables().objects.version(&key),
            uid: object.uid.clone(),
            is_deleting: object.deleting.is_some(),
            job: None,
        });
    }
    let is_implied = resource.source() == Source::Namespaces && is_in_use(state, name);
    let shown = if is_implied {
        implied_namespace(resource, name, cluster)
    } else {
        shipped_object(resource, name)?
    };
    Some(Existing {
        uid: Uid(shown["metadata"]["uid"].as_str().unwrap_or_default().to_owned()),
        manifest: shown.clone(),
        shown,
        managed: Value::Null,
        version: None,
        is_deleting: false,
        job: None,
    })
}

/// An object as clients see it.
#[must_use]
pub fn object_at(
    state: &State,
    cluster: &str,
    resource: Resource,
    namespace: &str,
    name: &str,
) -> Option<Value> {
    find(state, cluster, resource, namespace, name).map(|existing| existing.shown)
}

/// The uid that an object really has.
pub(super) fn uid(state: &State, written: &Written) -> Option<Uid> {
    let Written { resource, namespace, name, .. } = written;
    if resource.is_job() {
        let id = state.job_id(&job_key(*resource, namespace, name)?)?;
        return Some(state.job(id)?.uid.clone());
    }
    let object = state.tables().objects.get(&object_key(*resource, namespace, name))?;
    Some(object.uid.clone())
}

/// What a write has come to that was done before. `jobs` are those that its request has made or changed, in order.
pub(super) fn written<'s>(
    state: &State,
    write: &Write,
    jobs: &mut impl Iterator<Item = &'s Job>,
) -> Option<Written> {
    let resource = write.resource;
    let (outcome, warnings) = (Outcome::Created, Vec::new());
    if resource.is_job() {
        let Job { key, uid, .. } = jobs.next()?;
        let (namespace, name) = (key.namespace.to_string(), key.name.to_string());
        return Some(Written { resource, namespace, name, uid: uid.clone(), outcome, warnings });
    }
    let (namespace, name) = write.place();
    let object = state.tables().objects.get(&object_key(resource, namespace, name?))?;
    let (namespace, name) = (namespace.to_owned(), name?.to_owned());
    Some(Written { resource, namespace, name, uid: object.uid.clone(), outcome, warnings })
}
