//! Looks up the existing object that a write applies to.

use std::collections::BTreeMap;

use muster_kinds::{Resource, Source};
use muster_model::{GangSpec, JobKey, JobKind, JobName, MetaField, Namespace, ObjectMeta, Uid};
use muster_state::{Index, Job, State};
use serde_json::Value;

use super::request::{Outcome, Write, WrittenObject};
use crate::objects::{
    implied_namespace, is_in_use, managed_object, object_key, shipped_object, stored_object,
};

/// The current version of an object.
pub(super) struct Existing {
    /// The object as clients see it.
    pub(super) rendered: Value,
    /// The stored manifest, without `metadata.managedFields`. If it is unreadable, this is the
    /// outline that clients see, and the object can only be deleted.
    pub(super) manifest: Value,
    /// `metadata.managedFields`, or null if none are stored.
    pub(super) managed: Value,
    /// `None` for objects that are not stored: built-in objects and implied namespaces.
    pub(super) version: Option<Index>,
    pub(super) uid: Uid,
    pub(super) is_deleting: bool,
    pub(super) job: Option<ExistingJob>,
}

impl Existing {
    pub(super) fn is_unreadable(&self) -> bool {
        muster_controllers::outline_error(&self.rendered).is_some()
    }
}

/// The additional fields of an existing job.
pub(super) struct ExistingJob {
    pub(super) key: JobKey,
    pub(super) gang: GangSpec,
    /// See [`Job::runtime`].
    pub(super) runtime: Option<String>,
}

/// Returns the key of a job in the state, or `None` if the namespace or name is invalid.
pub(super) fn job_key(resource: Resource, namespace: &str, name: &str) -> Option<JobKey> {
    Some(JobKey {
        namespace: Namespace::new(namespace).ok()?,
        kind: JobKind(resource.info().kind.to_owned()),
        name: JobName::for_lookup(name).ok()?,
    })
}

/// Finds an object by namespace and name.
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
        let rendered = managed_object(state, id)?;
        return Some(Existing {
            manifest: job.manifest().unwrap_or_else(|_| rendered.clone()),
            rendered,
            managed: serde_json::from_str(&job.managed).unwrap_or_default(),
            version: state.tables_of(id).jobs.version(&id),
            uid: job.uid.clone(),
            is_deleting: job.deleting.is_some(),
            job: Some(ExistingJob {
                key: job.key.clone(),
                gang: job.gang.clone(),
                runtime: job.runtime.clone(),
            }),
        });
    }

    let key = object_key(resource, namespace, name);
    if let Some(object) = state.tables().objects.get(&key) {
        let rendered = stored_object(state, resource, &key)?;
        let mut manifest = object.manifest(&key).unwrap_or_else(|_| rendered.clone());
        return Some(Existing {
            rendered,
            managed: manifest.remove_meta(MetaField::ManagedFields).unwrap_or_default(),
            manifest,
            version: state.tables().objects.version(&key),
            uid: object.uid.clone(),
            is_deleting: object.deleting.is_some(),
            job: None,
        });
    }

    let is_implied = resource.source() == Source::Namespaces && is_in_use(state, name);
    let rendered = if is_implied {
        implied_namespace(resource, name, cluster)
    } else {
        shipped_object(resource, &key)?
    };

    Some(Existing {
        uid: Uid(rendered.uid().to_owned()),
        manifest: rendered.clone(),
        rendered,
        managed: Value::Null,
        version: None,
        is_deleting: false,
        job: None,
    })
}

/// Returns an object as clients see it.
pub fn object_at(
    state: &State,
    cluster: &str,
    resource: Resource,
    namespace: &str,
    name: &str,
) -> Option<Value> {
    find(state, cluster, resource, namespace, name).map(|existing| existing.rendered)
}

/// Returns the uid with which a written object is stored.
pub(super) fn uid(state: &State, written: &WrittenObject) -> Option<Uid> {
    let WrittenObject { resource, namespace, name, .. } = written;
    if resource.is_job() {
        let id = state.job_id(&job_key(*resource, namespace, name)?)?;
        return Some(state.job(id)?.uid.clone());
    }
    let object = state.tables().objects.get(&object_key(*resource, namespace, name))?;
    Some(object.uid.clone())
}

/// Reconstructs the result of a write that was already committed. `jobs` yields the jobs that its
/// request created or changed, in order.
pub(super) fn written<'s>(
    state: &State,
    write: &Write,
    jobs: &mut impl Iterator<Item = &'s Job>,
) -> Option<WrittenObject> {
    let resource = write.resource;
    let outcome = Outcome::Created;
    let warnings = Vec::new();
    let warning_fields = BTreeMap::new();
    if resource.is_job() {
        let Job { key, uid, .. } = jobs.next()?;
        let namespace = key.namespace.to_string();
        let name = key.name.to_string();
        return Some(WrittenObject {
            resource,
            namespace,
            name,
            uid: uid.clone(),
            outcome,
            warnings,
            warning_fields,
        });
    }
    let (namespace, name) = write.namespace_and_name();
    let object = state.tables().objects.get(&object_key(resource, namespace, name?))?;
    let namespace = namespace.to_owned();
    let name = name?.to_owned();
    Some(WrittenObject {
        resource,
        namespace,
        name,
        uid: object.uid.clone(),
        outcome,
        warnings,
        warning_fields,
    })
}
