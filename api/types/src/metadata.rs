//! Typed access to the `metadata` of Kubernetes objects.
//!
//! Objects stay JSON, so that unknown fields and the order of keys are kept and nothing is copied.
//! A field of the wrong type reads as missing.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

static NO_ENTRIES: LazyLock<Map<String, Value>> = LazyLock::new(Map::new);

/// A field of `metadata`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetaField {
    Annotations,
    CreationTimestamp,
    DeletionGracePeriodSeconds,
    DeletionTimestamp,
    Finalizers,
    GenerateName,
    Generation,
    Labels,
    ManagedFields,
    Name,
    Namespace,
    OwnerReferences,
    ResourceVersion,
    Uid,
}

impl MetaField {
    /// The field's key in JSON.
    pub fn key(self) -> &'static str {
        match self {
            Self::Annotations => "annotations",
            Self::CreationTimestamp => "creationTimestamp",
            Self::DeletionGracePeriodSeconds => "deletionGracePeriodSeconds",
            Self::DeletionTimestamp => "deletionTimestamp",
            Self::Finalizers => "finalizers",
            Self::GenerateName => "generateName",
            Self::Generation => "generation",
            Self::Labels => "labels",
            Self::ManagedFields => "managedFields",
            Self::Name => "name",
            Self::Namespace => "namespace",
            Self::OwnerReferences => "ownerReferences",
            Self::ResourceVersion => "resourceVersion",
            Self::Uid => "uid",
        }
    }
}

/// Reads and changes the metadata of an object or a pod template.
///
/// As in Kubernetes, a name, uid or resource version that is not set is empty. Methods that set
/// something create the maps on the way to it, and panic if one of them has another type.
pub trait ObjectMeta {
    fn metadata(&self) -> &Value;

    fn metadata_mut(&mut self) -> &mut Value;

    /// A field as it was written, to copy or compare it. It is null if it is missing.
    fn meta(&self, field: MetaField) -> &Value {
        &self.metadata()[field.key()]
    }

    /// A field to change in place. A missing one is added as null.
    fn meta_mut(&mut self, field: MetaField) -> &mut Value {
        &mut self.metadata_mut()[field.key()]
    }

    fn set_meta(&mut self, field: MetaField, value: impl Into<Value>) {
        *self.meta_mut(field) = value.into();
    }

    /// Removes a field, and keeps the order of the others.
    fn remove_meta(&mut self, field: MetaField) -> Option<Value> {
        self.metadata().get(field.key())?;
        self.metadata_mut().as_object_mut()?.shift_remove(field.key())
    }

    fn name(&self) -> &str {
        self.given_name().unwrap_or_default()
    }

    /// The name in a manifest that has not been admitted, and may therefore lack one.
    fn given_name(&self) -> Option<&str> {
        self.meta(MetaField::Name).as_str()
    }

    fn namespace(&self) -> Option<&str> {
        self.meta(MetaField::Namespace).as_str()
    }

    fn uid(&self) -> &str {
        self.meta(MetaField::Uid).as_str().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.meta(MetaField::ResourceVersion).as_str().unwrap_or_default()
    }

    fn generation(&self) -> Option<u64> {
        self.meta(MetaField::Generation).as_u64()
    }

    fn creation_timestamp(&self) -> Option<&str> {
        self.meta(MetaField::CreationTimestamp).as_str()
    }

    fn is_deleting(&self) -> bool {
        self.meta(MetaField::DeletionTimestamp).is_string()
    }

    fn finalizers(&self) -> &[Value] {
        items(self.meta(MetaField::Finalizers))
    }

    fn labels(&self) -> &Map<String, Value> {
        self.meta(MetaField::Labels).as_object().unwrap_or(&NO_ENTRIES)
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.labels().get(key)?.as_str()
    }

    fn set_label(&mut self, key: &str, value: impl Into<Value>) {
        self.meta_mut(MetaField::Labels)[key] = value.into();
    }

    fn annotations(&self) -> &Map<String, Value> {
        self.meta(MetaField::Annotations).as_object().unwrap_or(&NO_ENTRIES)
    }

    fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations().get(key)?.as_str()
    }

    fn set_annotation(&mut self, key: &str, value: impl Into<Value>) {
        self.meta_mut(MetaField::Annotations)[key] = value.into();
    }

    /// Removes an annotation, and keeps the order of the others.
    fn remove_annotation(&mut self, key: &str) -> Option<Value> {
        self.annotations().get(key)?;
        self.meta_mut(MetaField::Annotations).as_object_mut()?.shift_remove(key)
    }

    fn owners(&self) -> impl Iterator<Item = OwnerReference<'_>> {
        items(self.meta(MetaField::OwnerReferences)).iter().map(OwnerReference::read)
    }

    /// The first owner. What Muster creates has at most one.
    fn owner(&self) -> Option<OwnerReference<'_>> {
        self.owners().next()
    }

    /// The uid of the owner that controls the object.
    fn controller_uid(&self) -> Option<&str> {
        Some(self.owners().find(|owner| owner.is_controller)?.uid)
    }
}

impl ObjectMeta for Value {
    fn metadata(&self) -> &Value {
        &self["metadata"]
    }

    fn metadata_mut(&mut self) -> &mut Value {
        &mut self["metadata"]
    }
}

/// The `metadata` without the object around it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Metadata(pub Value);

impl ObjectMeta for Metadata {
    fn metadata(&self) -> &Value {
        &self.0
    }

    fn metadata_mut(&mut self) -> &mut Value {
        &mut self.0
    }
}

/// An entry of `metadata.ownerReferences`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerReference<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    pub is_controller: bool,
    /// Whether a deletion of the owner in the foreground waits for the object.
    pub blocks_deletion: bool,
}

impl<'a> OwnerReference<'a> {
    fn read(reference: &'a Value) -> Self {
        let [api_version, kind, name, uid] = ["apiVersion", "kind", "name", "uid"]
            .map(|field| reference[field].as_str().unwrap_or_default());
        let is_controller = reference["controller"] == true;
        let blocks_deletion = reference["blockOwnerDeletion"] == true;
        Self { api_version, kind, name, uid, is_controller, blocks_deletion }
    }
}

/// Returns the `ownerReferences` of an object that is only deleted with its owner.
pub fn owned_by(api_version: &str, kind: &str, name: &str, uid: &str) -> Value {
    json!([{"apiVersion": api_version, "kind": kind, "name": name, "uid": uid}])
}

/// Returns the `ownerReferences` of an object that its owner also controls.
pub fn controlled_by(api_version: &str, kind: &str, name: &str, uid: &str) -> Value {
    let mut references = owned_by(api_version, kind, name, uid);
    references[0]["controller"] = true.into();
    references[0]["blockOwnerDeletion"] = true.into();
    references
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_malformed_fields_read_as_unset_and_are_not_added() {
        let malformed = json!({"metadata": {"name": 7, "labels": [], "annotations": "a"}});
        for mut object in [json!({}), json!([]), json!({"metadata": null}), malformed] {
            let before = object.clone();
            assert_eq!((object.name(), object.given_name(), object.namespace()), ("", None, None));
            assert_eq!((object.label("a"), object.owner()), (None, None));
            assert_eq!(object.remove_annotation("a"), None);
            assert_eq!(object.remove_meta(MetaField::Uid), None);
            assert_eq!(object, before);
        }
    }

    #[test]
    fn changes_keep_unknown_fields_and_the_order_of_keys() {
        let mut object = json!({"metadata": {"uid": "u", "unknown": 1}});
        for key in ["c", "b", "a"] {
            object.set_annotation(key, "x");
        }
        object.set_meta(MetaField::Name, "n");
        object.remove_annotation("c");
        object.remove_meta(MetaField::Uid);
        let expected = r#"{"unknown":1,"annotations":{"b":"x","a":"x"},"name":"n"}"#;
        assert_eq!(object["metadata"].to_string(), expected);
    }

    #[test]
    fn only_a_controlling_owner_is_the_controller() {
        let mut object = json!({"metadata": {"ownerReferences": owned_by("v1", "Pod", "a", "1")}});
        assert_eq!(object.owner().map(|owner| (owner.kind, owner.name)), Some(("Pod", "a")));
        assert_eq!(object.controller_uid(), None);
        object.set_meta(MetaField::OwnerReferences, controlled_by("v1", "Pod", "a", "1"));
        assert_eq!(object.controller_uid(), Some("1"));
        assert!(object.owners().all(|owner| owner.blocks_deletion));
    }
}
