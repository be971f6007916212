//! Reads and writes the stored objects behind the API.

use std::sync::Arc;

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::response::driver_status;
use muster_apiserver::{
    Change, Deletion, Patch, Propagation, Write, WriteOptions, write_error_status,
};
use muster_kinds::{Resource, UnreadableStatus, rfc3339};
use muster_model::{Namespace, ObjectKey, Timestamp, Uid, owned_by};
use muster_state::{Object, State};
use muster_uploads::API_VERSION;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::request::{Request, Result};

/// The fields of a run's spec that lists need. It omits the pipeline, which is large and is read
/// only for the rows on a page.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct RunSummary {
    pub(super) display_name: String,
    pub(super) description: String,
    pub(super) experiment: String,
    pub(super) recurring_run: String,
    pub(super) scheduled_time: String,
    pub(super) archived: bool,
    pub(super) retries: u32,
}

/// A kind of stored object that this API exposes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    pub(super) api_version: &'static str,
    pub(super) kind: &'static str,
    /// The name of the kind in error messages.
    pub(super) noun: &'static str,
}

pub(super) const RUN: Kind = kind("muster.dev/v1", "PipelineRun", "run");
pub(super) const EXPERIMENT: Kind = kind("muster.dev/v1", "PipelineExperiment", "experiment");
pub(super) const RECURRING: Kind = kind("muster.dev/v1", "RecurringRun", "recurring run");
pub(super) const PIPELINE: Kind = kind(API_VERSION, "Pipeline", "pipeline");
pub(super) const VERSION: Kind = kind(API_VERSION, "PipelineVersion", "pipeline version");

const fn kind(api_version: &'static str, kind: &'static str, noun: &'static str) -> Kind {
    Kind { api_version, kind, noun }
}

impl Kind {
    pub(super) fn resource(self) -> Result<Resource> {
        Resource::of_kind(self.api_version, self.kind)
            .ok_or_else(|| ApiStatus::new(StatusReason::InternalError, "a resource is missing"))
    }
}

/// A stored object whose spec is parsed as `S`.
#[derive(Debug, Clone)]
pub(super) struct StoredObject<S> {
    pub(super) key: ObjectKey,
    pub(super) uid: String,
    pub(super) created: String,
    pub(super) spec: S,
    /// The status as JSON, as written by the object's controller.
    pub(super) status: Option<String>,
}

/// The spec type for callers that do not need the spec.
pub(super) type IgnoredSpec = IgnoredAny;

fn read<S: DeserializeOwned>(key: &ObjectKey, object: &Object) -> Result<StoredObject<S>> {
    let spec = object.spec(key).map_err(UnreadableStatus::from)?;
    Ok(StoredObject {
        key: key.clone(),
        uid: object.uid.0.clone(),
        created: rfc3339_millis(object.created),
        spec,
        status: object.status.clone(),
    })
}

/// Formats a time with milliseconds, so that runs started within one second sort correctly.
fn rfc3339_millis(at: Timestamp) -> String {
    let text = rfc3339(at);
    format!("{}.{:03}Z", text.trim_end_matches('Z'), at.0 % 1000)
}

impl Request<'_> {
    /// Returns a snapshot that includes every acknowledged write.
    pub(super) async fn state(&self) -> Result<Arc<State>> {
        self.context.driver.snapshot().await.map_err(|error| driver_status(&error))
    }

    /// Lists the objects of a kind in a namespace, if the caller may.
    pub(super) async fn list<S: DeserializeOwned>(
        &self,
        kind: Kind,
        namespace: &Namespace,
    ) -> Result<Vec<StoredObject<S>>> {
        let resource = kind.resource()?;
        self.require(resource, "list", namespace, "")?;
        Ok(in_namespace(&*self.state().await?, kind, namespace)?.collect())
    }

    /// Finds an object by id, and requires permission for `verb` on it.
    pub(super) async fn find<S: DeserializeOwned>(
        &self,
        kind: Kind,
        verb: &str,
        id: &str,
    ) -> Result<StoredObject<S>> {
        let resource = kind.resource()?;
        let not_found = || {
            let message = format!("there is no {} with the id {id}", kind.noun);
            ApiStatus::new(StatusReason::NotFound, message)
        };
        let state = self.state().await?;
        let key = state.object_by_uid(&Uid(id.to_owned())).ok_or_else(not_found)?;
        if key.resource != resource.info().qualified() {
            return Err(not_found());
        }
        let namespace = super::request::namespace(&key.namespace)?;
        self.require(resource, verb, &namespace, &key.name).map_err(|_| {
            // The usual message names the object and its namespace, which the caller may not know.
            let message = format!("you may not {verb} the {} with the id {id}", kind.noun);
            ApiStatus::new(StatusReason::Forbidden, message)
        })?;
        let object = state.tables().objects.get(key).ok_or_else(not_found)?;
        read(key, object)
    }

    /// Creates an object and returns its id. A `name` that ends with a dash is the prefix of a
    /// generated name.
    pub(super) async fn create_named(
        &self,
        kind: Kind,
        namespace: &Namespace,
        name: &str,
        spec: &Value,
    ) -> Result<String> {
        let field = if name.ends_with('-') { "generateName" } else { "name" };
        let metadata = json!({field: name, "namespace": namespace.as_str()});
        self.create(kind, namespace, metadata, spec).await
    }

    /// Creates an object that is owned by `owner` and deleted with it.
    pub(super) async fn create_owned<S>(
        &self,
        kind: Kind,
        name: &str,
        spec: &Value,
        owner_kind: Kind,
        owner: &StoredObject<S>,
    ) -> Result<String> {
        let namespace = super::request::namespace(&owner.key.namespace)?;
        let owners = owned_by(owner_kind.api_version, owner_kind.kind, &owner.key.name, &owner.uid);
        let metadata =
            json!({"name": name, "namespace": namespace.as_str(), "ownerReferences": owners});
        self.create(kind, &namespace, metadata, spec).await
    }

    async fn create(
        &self,
        kind: Kind,
        namespace: &Namespace,
        metadata: Value,
        spec: &Value,
    ) -> Result<String> {
        let manifest = json!({
            "apiVersion": kind.api_version,
            "kind": kind.kind,
            "metadata": metadata,
            "spec": spec,
        });
        self.write(kind, namespace, "", Change::Create(manifest)).await
    }

    /// Applies a merge patch to the spec of an object.
    pub(super) async fn patch(&self, kind: Kind, key: &ObjectKey, spec: Value) -> Result<()> {
        let namespace = super::request::namespace(&key.namespace)?;
        let patch = Change::Patch(Patch::Merge(json!({"spec": spec})));
        self.write(kind, &namespace, &key.name, patch).await.map(drop)
    }

    async fn write(
        &self,
        kind: Kind,
        namespace: &Namespace,
        name: &str,
        change: Change,
    ) -> Result<String> {
        let resource = kind.resource()?;
        let verb = if name.is_empty() { "create" } else { "patch" };
        self.require(resource, verb, namespace, name)?;
        let options = WriteOptions::by(&self.caller, "kfp");

        let write = Write { resource, namespace: namespace.clone(), name: name.into(), change };
        let object_name = write.namespace_and_name().1.unwrap_or_default().to_owned();
        let result = self.context.writer.write(None, &[write], &options).await;
        let result = result.map_err(|error| {
            let mut status = write_error_status(resource.info(), &object_name, error);
            // The client sent no manifest, so report field paths without the `spec.` prefix.
            let causes = status.details.causes.iter();
            let causes = causes.map(|cause| {
                let field = cause.field.strip_prefix("spec.").unwrap_or(&cause.field);
                format!("{field}: {}", cause.message)
            });
            let causes: Vec<String> = causes.collect();
            if !causes.is_empty() {
                status.message = causes.join("; ");
            }
            status
        })?;

        let written = result.written.into_iter().next();
        let written = written
            .ok_or_else(|| ApiStatus::new(StatusReason::InternalError, "nothing was written"))?;
        Ok(written.uid.0)
    }

    /// Deletes an object and its dependents.
    pub(super) async fn delete(&self, kind: Kind, key: &ObjectKey) -> Result {
        self.delete_with(kind, key, Propagation::Background).await
    }

    /// Deletes an object and keeps its dependents.
    pub(super) async fn delete_orphaning(&self, kind: Kind, key: &ObjectKey) -> Result {
        self.delete_with(kind, key, Propagation::Orphan).await
    }

    async fn delete_with(&self, kind: Kind, key: &ObjectKey, propagation: Propagation) -> Result {
        let resource = kind.resource()?;
        let deletion = Deletion {
            resource,
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            uid: None,
            unchanged_since: None,
            propagation,
            grace: None,
            dry_run: false,
        };
        let deleted = self.context.writer.delete(None, &deletion).await;
        deleted.map_err(|error| write_error_status(resource.info(), &key.name, error))?;
        Ok(json!({}))
    }
}

/// Returns the objects of a kind in a namespace, without checking permissions.
pub(super) fn in_namespace<S: DeserializeOwned>(
    state: &State,
    kind: Kind,
    namespace: &Namespace,
) -> Result<impl Iterator<Item = StoredObject<S>>> {
    let objects = state.objects_in(&kind.resource()?.info().qualified(), namespace.as_str());
    // An unreadable object must not fail the list. A request for the object itself says why.
    Ok(objects.filter_map(|(key, object)| read(key, object).ok()))
}
