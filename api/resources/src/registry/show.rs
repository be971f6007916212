//! Renders jobs and other objects with the definitions of their resources.

use serde_json::{Map, Value, json};

use crate::jobs::status::JobView;
use crate::object::ObjectView;
use crate::parse::rfc3339::rfc3339;
use crate::registry::Resource;

/// Renders a job for clients.
pub fn show(job: &JobView<'_>) -> Value {
    let mut object = job.manifest.as_object().cloned().unwrap_or_default();
    object.insert("metadata".into(), Value::Object(metadata(job)));
    let kind = Resource::of_manifest(job.manifest).ok().and_then(Resource::job);
    let Some(kind) = kind else { return Value::Object(object) };
    let spec = object.entry("spec").or_insert_with(|| json!({}));
    let mut empty = Map::new();
    let status = kind.show(job, spec.as_object_mut().unwrap_or(&mut empty));
    object.insert("status".into(), Value::Object(status));
    Value::Object(object)
}

fn metadata(job: &JobView<'_>) -> Map<String, Value> {
    let stored = job.manifest.get("metadata").and_then(Value::as_object);
    let mut metadata = stored.cloned().unwrap_or_default();
    let mut set = |key: &str, value: Value| metadata.insert(key.to_owned(), value);
    set("uid", job.uid.0.as_str().into());
    set("resourceVersion", job.resource_version.to_string().into());
    set("generation", job.spec_generation.into());
    set("creationTimestamp", rfc3339(job.created).into());
    if let Some(at) = job.deleting {
        set("deletionTimestamp", rfc3339(at).into());
    }
    metadata
}

impl ObjectView<'_> {
    /// Renders the object for clients.
    pub fn show(&self, resource: Resource) -> Value {
        let mut object = self.manifest.clone();
        let metadata = &mut object["metadata"];
        metadata["uid"] = self.uid.0.as_str().into();
        metadata["creationTimestamp"] = rfc3339(self.created).into();
        if let Some(since) = self.deleting {
            metadata["deletionTimestamp"] = rfc3339(since).into();
            metadata["deletionGracePeriodSeconds"] = 0.into();
        }
        if !resource.info().group.is_empty() {
            metadata["generation"] = self.generation.into();
        }
        if let Some(status) = &self.status {
            object["status"] = status.clone();
        }
        resource.definition().show(&mut object, self);
        object
    }
}
