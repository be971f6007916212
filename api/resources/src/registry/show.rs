//! Renders jobs and other objects with the definitions of their resources.

use muster_model::{MetaField, ObjectMeta};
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
    let stored = job.manifest.metadata().as_object();
    let mut metadata = stored.cloned().unwrap_or_default();
    let mut set = |field: MetaField, value: Value| metadata.insert(field.key().to_owned(), value);
    set(MetaField::Uid, job.uid.0.as_str().into());
    set(MetaField::ResourceVersion, job.resource_version.to_string().into());
    set(MetaField::Generation, job.spec_generation.into());
    set(MetaField::CreationTimestamp, rfc3339(job.created).into());
    if let Some(at) = job.deleting {
        set(MetaField::DeletionTimestamp, rfc3339(at).into());
    }
    metadata
}

impl ObjectView<'_> {
    /// Renders the object for clients.
    pub fn show(&self, resource: Resource) -> Value {
        let mut object = self.manifest.clone();
        object.set_meta(MetaField::Uid, self.uid.0.as_str());
        object.set_meta(MetaField::CreationTimestamp, rfc3339(self.created));
        if let Some(since) = self.deleting {
            object.set_meta(MetaField::DeletionTimestamp, rfc3339(since));
            object.set_meta(MetaField::DeletionGracePeriodSeconds, 0);
        }
        if !resource.info().group.is_empty() {
            object.set_meta(MetaField::Generation, self.generation);
        }
        if let Some(status) = &self.status {
            object["status"] = status.clone();
        }
        resource.definition().show(&mut object, self);
        object
    }
}
