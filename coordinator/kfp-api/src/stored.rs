//! The objects behind the API: found, made, changed and deleted as any others.

use std::sync::Arc;

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::answer::driver_status;
use muster_apiserver::{
    Change, Deletion, Patch, Propagation, UnknownFields, Write, WriteOptions, refused,
};
use muster_kinds::{Resource, rfc3339};
use muster_model::{Namespace, ObjectKey, Timestamp, Uid};
use muster_state::{Object, State};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::request::{Request, Result};

/// What of a run a list can be sorted by. Pipelines are large, and only those on the page are read.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Listing {
    pub(super) display_name: String,
    pub(super) description: String,
    pub(super) experiment: String,
    pub(super) recurring_run: String,
    pub(super) scheduled_time: String,
    pub(super) archived: bool,
    pub(super) retries: u32,
}

/// One kind of object, and what the API calls it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    pub(super) api_version: &'static str,
    pub(super) kind: &'static str,
    /// As in messages.
    pub(super) called: &'static str,
}

pub(super) const RUN: Kind = kind("muster.dev/v1", "PipelineRun", "run");
pub(super) const EXPERIMENT: Kind = kind("muster.dev/v1", "PipelineExperiment", "experiment");
pub(super) const RECURRING: Kind = kind("muster.dev/v1", "RecurringRun", "recurring run");
pub(super) const PIPELINE: Kind = kind("pipelines.kubeflow.org/v2beta1", "Pipeline", "pipeline");
pub(super) const VERSION: Kind =
    kind("pipelines.kubeflow.org/v2beta1", "PipelineVersion", "pipeline version");

const fn kind(api_version: &'static str, kind: &'static str, called: &'static str) -> Kind {
    Kind { api_version, kind, called }
}

impl Kind {
    pub(super) fn resource(self) -> Result<Resource> {
        Resource::of_kind(self.api_version, self.kind)
            .ok_or_else(|| ApiStatus::new(StatusReason::InternalError, "a resource is missing"))
    }
}

/// An object as it was found.
#[derive(Debug, Clone)]
pub(super) struct Found<S> {
    pub(super) key: ObjectKey,
    pub(super) uid: String,
    pub(super) created: String,
    pub(super) spec: S,
    /// As its controller has written it.
    pub(super) status: Option<String>,
}

#[derive(Deserialize)]
struct Stored<S> {
    spec: S,
}

/// What of an object nobody wants to see.
pub(super) type Nothing = IgnoredAny;

fn read<S: DeserializeOwned>(key: &ObjectKey, object: &Object) -> Option<Found<S>> {
    let Stored { spec } = serde_json::from_str(&object.json).ok()?;
    Some(Found {
        key: key.clone(),
        uid: object.uid.0.clone(),
        created: precisely(object.created),
        spec,
        status: object.status.clone(),
    })
}

/// With milliseconds: people start several runs within a second, and want them in their order.
fn precisely(at: Timestamp) -> String {
    let text = rfc3339(at);
    format!("{}.{:03}Z", text.trim_end_matches('Z'), at.0 % 1000)
}

impl Request<'_> {
    /// The state that every write before is in.
    pub(super) async fn state(&self) -> Result<Arc<State>> {
        self.context.driver.snapshot().await.map_err(|error| driver_status(&error))
    }

    /// All objects of a kind in a namespace.
    pub(super) async fn all<S: DeserializeOwned>(
        &self,
        kind: Kind,
        namespace: &Namespace,
    ) -> Result<Vec<Found<S>>> {
        let resource = kind.resource()?;
        self.require(resource, "list", namespace, "")?;
        Ok(in_namespace(&*self.state().await?, kind, namespace)?.collect())
    }

    /// The object with an id.
    pub(super) async fn find<S: DeserializeOwned>(
        &self,
        kind: Kind,
        verb: &str,
        id: &str,
    ) -> Result<Found<S>> {
        let resource = kind.resource()?;
        let not_found = || {
            let message = format!("there is no {} with the id {id}", kind.called);
            ApiStatus::new(StatusReason::NotFound, message)
        };
        let state = self.state().await?;
        let key = state.object_by_uid(&Uid(id.to_owned())).ok_or_else(not_found)?;
        if key.resource != resource.info().qualified() {
            return Err(not_found());
        }
        let namespace = super::request::namespace(&key.namespace)?;
        self.require(resource, verb, &namespace, &key.name)?;
        let object = state.tables().objects.get(key).ok_or_else(not_found)?;
        read(key, object).ok_or_else(not_found)
    }

    /// Makes an object. `name` is its name, or what it begins with, if that ends with a dash. Answers its id.
    pub(super) async fn make(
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

    /// Makes an object that goes with another one.
    pub(super) async fn make_owned<S>(
        &self,
        kind: Kind,
        name: &str,
        spec: &Value,
        owner_kind: Kind,
        owner: &Found<S>,
    ) -> Result<String> {
        let namespace = super::request::namespace(&owner.key.namespace)?;
        let owner = json!({
            "apiVersion": owner_kind.api_version,
            "kind": owner_kind.kind,
            "name": owner.key.name,
            "uid": owner.uid,
        });
        let metadata =
            json!({"name": name, "namespace": namespace.as_str(), "ownerReferences": [owner]});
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

    /// Changes fields of an object's specification.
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
        let options = WriteOptions {
            manager: "kfp".into(),
            dry_run: false,
            unknown_fields: UnknownFields::Ignore,
            submit_dir: String::new(),
            virtual_environment: String::new(),
            folder: String::new(),
        };
        let write = Write { resource, namespace: namespace.clone(), name: name.into(), change };
        let called = write.place().1.unwrap_or_default().to_owned();
        let done = self.context.writer.write(None, &[write], &options).await;
        let done = done.map_err(|error| {
            let mut status = refused(resource.info(), &called, error);
            // Nobody has written a manifest: its fields are those of the pipeline.
            let causes = status.details.causes.iter();
            let causes = causes.map(|one| {
                let field = one.field.strip_prefix("spec.").unwrap_or(&one.field);
                format!("{field}: {}", one.message)
            });
            let causes: Vec<String> = causes.collect();
            if !causes.is_empty() {
                status.message = causes.join("; ");
            }
            status
        })?;
        let written = done.written.into_iter().next();
        let written = written
            .ok_or_else(|| ApiStatus::new(StatusReason::InternalError, "nothing was written"))?;
        Ok(written.uid.0)
    }

    /// Deletes an object, with what it owns.
    pub(super) async fn delete(&self, kind: Kind, key: &ObjectKey) -> Result {
        self.delete_with(kind, key, Propagation::Background).await
    }

    /// Deletes an object. What it owns stays.
    pub(super) async fn delete_alone(&self, kind: Kind, key: &ObjectKey) -> Result {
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
        deleted.map_err(|error| refused(resource.info(), &key.name, error))?;
        Ok(json!({}))
    }
}

/// All objects of a kind in a namespace.
pub(super) fn in_namespace<S: DeserializeOwned>(
    state: &State,
    kind: Kind,
    namespace: &Namespace,
) -> Result<impl Iterator<Item = Found<S>>> {
    let objects = state.objects_in(&kind.resource()?.info().qualified(), namespace.as_str());
    Ok(objects.filter_map(|(key, object)| read(key, object)))
}

/// The name of the object for something that people call whatever they like: the same for the same.
pub(super) fn object_name(called: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = called.chars().map(plain).take(40).collect();
    let name = name.trim_matches('-');
    if name == called {
        return name.to_owned();
    }
    let hash = format!("{:016x}", xxh3_64(called.as_bytes()));
    format!("{name}-{}", &hash[..8]).trim_start_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_called_after_what_people_say() {
        assert_eq!(object_name("mnist-2"), "mnist-2");
        let names = ["Mnist 2", "mnist 2", "é", &"x".repeat(90)].map(object_name);
        for name in &names {
            assert!(name.len() < 50 && muster_model::is_dns1123_subdomain(name), "{name}");
        }
        assert_ne!(names[0], names[1]);
        assert!(names[0].starts_with("mnist-2-"));
    }
}
