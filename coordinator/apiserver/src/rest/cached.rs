//! The form in which the feed keeps objects. Pods are rendered in full only when they are sent.

use std::sync::Arc;

use muster_apimachinery::{FieldSelector, LabelSelector};
use muster_controllers::outline_error;
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

use crate::objects::{PodTemplate, set_version};

/// An object at one version. It is cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedObject(Form);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Form {
    Whole(Arc<Value>),
    Pod { pod: Arc<CompactPod>, version: u64 },
}

/// The pod of a replica, as a shared template and its own fields.
#[derive(Debug, PartialEq, Eq)]
struct CompactPod {
    template: Arc<PodTemplate>,
    namespace: Box<str>,
    uid: Box<str>,
    /// The own labels as JSON. They are separate, so that label selectors parse nothing else.
    labels: Box<str>,
    /// The other own fields as JSON.
    fields: Box<str>,
}

impl CompactPod {
    fn own_fields(&self) -> Value {
        serde_json::from_str(&self.fields).expect("the text was written as JSON")
    }

    fn own_labels(&self) -> Value {
        serde_json::from_str(&self.labels).expect("the text was written as JSON")
    }
}

impl From<Value> for CachedObject {
    fn from(object: Value) -> Self {
        Self(Form::Whole(Arc::new(object)))
    }
}

impl CachedObject {
    /// Creates the pod of a replica from its own fields.
    pub(super) fn pod(template: Arc<PodTemplate>, mut own: Value) -> Self {
        let version = shown_version(&own);
        own.meta_mut(MetaField::ResourceVersion).take();
        let labels = own.meta_mut(MetaField::Labels).take();
        let pod = CompactPod {
            template,
            namespace: own.namespace().unwrap_or_default().into(),
            uid: own.uid().into(),
            labels: labels.to_string().as_str().into(),
            fields: own.to_string().as_str().into(),
        };
        Self(Form::Pod { pod: Arc::new(pod), version })
    }

    /// Returns the whole object. This renders a pod, so do not collect the results of many calls.
    pub fn value(&self) -> Arc<Value> {
        match &self.0 {
            Form::Whole(object) => Arc::clone(object),
            Form::Pod { pod, version } => {
                let mut own = pod.own_fields();
                own.set_meta(MetaField::Labels, pod.own_labels());
                set_version(&mut own, *version);
                Arc::new(pod.template.complete(own))
            }
        }
    }

    /// Returns the object, unless it is the pod of a replica.
    pub(super) fn as_whole(&self) -> Option<&Value> {
        match &self.0 {
            Form::Whole(object) => Some(object),
            Form::Pod { .. } => None,
        }
    }

    pub(super) fn as_whole_mut(&mut self) -> Option<&mut Value> {
        match &mut self.0 {
            Form::Whole(object) => Some(Arc::make_mut(object)),
            Form::Pod { .. } => None,
        }
    }

    /// Returns the namespace, which is empty for a cluster-scoped object.
    pub fn namespace(&self) -> &str {
        match &self.0 {
            Form::Whole(object) => object.namespace().unwrap_or_default(),
            Form::Pod { pod, .. } => &pod.namespace,
        }
    }

    pub(super) fn uid(&self) -> &str {
        match &self.0 {
            Form::Whole(object) => object.uid(),
            Form::Pod { pod, .. } => &pod.uid,
        }
    }

    pub(super) fn version(&self) -> u64 {
        match &self.0 {
            Form::Whole(object) => shown_version(object),
            Form::Pod { version, .. } => *version,
        }
    }

    pub(super) fn set_version(&mut self, new_version: u64) {
        match &mut self.0 {
            Form::Whole(object) => set_version(Arc::make_mut(object), new_version),
            Form::Pod { version, .. } => *version = new_version,
        }
    }

    pub(crate) fn matches_labels(&self, selector: &LabelSelector) -> bool {
        match &self.0 {
            _ if *selector == LabelSelector::default() => true,
            // A negated requirement must not select an object with unknown labels for deletion.
            Form::Whole(object) => selector.matches(object) && outline_error(object).is_none(),
            Form::Pod { pod, .. } => {
                let mut object = json!({});
                object.set_meta(MetaField::Labels, pod.template.labels_with(pod.own_labels()));
                selector.matches(&object)
            }
        }
    }

    pub(super) fn matches_fields(&self, selector: &FieldSelector) -> bool {
        let is_own_field = |path: &str| {
            ["metadata.name", "metadata.namespace", "spec.nodeName"].contains(&path)
                || path.starts_with("status.")
        };
        match &self.0 {
            _ if selector.paths().next().is_none() => true,
            Form::Pod { pod, .. } if selector.paths().all(is_own_field) => {
                selector.matches(&pod.own_fields())
            }
            _ => selector.matches(&self.value()),
        }
    }

    /// Estimates the memory that the object uses, apart from a template.
    pub(super) fn estimated_size(&self) -> usize {
        match &self.0 {
            Form::Whole(object) => estimated_size(object),
            Form::Pod { pod, .. } => {
                let texts = [&pod.namespace, &pod.uid, &pod.labels, &pod.fields];
                size_of::<CompactPod>() + texts.iter().map(|text| text.len()).sum::<usize>()
            }
        }
    }
}

fn shown_version(object: &Value) -> u64 {
    object.resource_version().parse().unwrap_or(1)
}

/// Estimates the memory that a value uses.
fn estimated_size(value: &Value) -> usize {
    /// A map's entry with its key and hash, and its place in the hash table.
    const FIELD_BYTES: usize = size_of::<Value>() + size_of::<String>() + 24;
    /// What the allocator adds to an allocation, on average.
    const ALLOCATION_BYTES: usize = 16;
    let text = |text: &String| text.capacity() + ALLOCATION_BYTES;
    match value {
        Value::String(value) => text(value),
        Value::Array(items) => {
            items.capacity() * size_of::<Value>() + items.iter().map(estimated_size).sum::<usize>()
        }
        Value::Object(fields) => {
            // Maps grow by doubling.
            let table = fields.len().next_power_of_two().max(4) * FIELD_BYTES;
            let contents = fields.iter().map(|(name, value)| text(name) + estimated_size(value));
            table + contents.sum::<usize>()
        }
        _ => 0,
    }
}
