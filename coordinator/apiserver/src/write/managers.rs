//! Tracks which manager set each field of an object (`metadata.managedFields`).
//!
//! An object without stored managers counts as applied entirely by `muster`. This covers objects
//! from before managers were tracked, and costs no space for jobs submitted in the usual way.

use muster_apimachinery::{Manager, is_applied_by, record_applied, record_update};
use muster_driver::Clock;
use muster_kinds::{Resource, rfc3339};
use muster_model::{MetaField, ObjectMeta, Timestamp};
use serde_json::{Value, json};

/// The field manager name of `muster`.
pub const MUSTER_MANAGER: &str = "muster";

/// Updates the managed fields of an object on behalf of one manager.
pub(super) struct Managers<'m> {
    name: &'m str,
    api_version: String,
    time: String,
}

impl<'m> Managers<'m> {
    /// Creates the tracker for a write by the manager `name`.
    pub(super) fn new(resource: Resource, name: &'m str) -> Self {
        let info = resource.info();
        let time = rfc3339(Timestamp(Clock.now().0));
        Self { name, api_version: info.api_version(), time }
    }

    /// Returns the manager that performs the write.
    pub(super) fn manager(&self) -> Manager<'_> {
        let Self { name, api_version, time } = self;
        Manager { name, api_version, time }
    }

    fn muster(&self) -> Manager<'_> {
        Manager { name: MUSTER_MANAGER, ..self.manager() }
    }

    /// Returns a stored manifest with its managed fields added.
    pub(super) fn with_managed_fields(&self, manifest: &Value, managed: &Value) -> Value {
        let mut object = manifest.clone();
        if managed.is_null() {
            record_applied(&mut object, &self.muster());
        } else {
            object.set_meta(MetaField::ManagedFields, managed.clone());
        }
        object
    }

    /// Records that the manager created or applied a new object.
    pub(super) fn record_new(&self, new: &mut Value, is_applied: bool) {
        match (self.name, is_applied) {
            (MUSTER_MANAGER, _) => drop(take_managers(new)),
            (_, true) => record_applied(new, &self.manager()),
            (_, false) => record_update(&json!({}), new, &self.manager()),
        }
    }

    /// Records the fields that the manager changed.
    pub(super) fn record_update(&self, old: &Value, new: &mut Value) {
        record_update(old, new, &self.manager());
    }

    /// Removes the managed fields from an object and returns them in their stored form.
    pub(super) fn take(&self, object: &mut Value) -> Value {
        // `is_applied_by` parses the fields of all managers, so the names are checked first.
        let entries = object.meta(MetaField::ManagedFields).as_array();
        let is_listed =
            entries.into_iter().flatten().any(|entry| entry["manager"] == MUSTER_MANAGER);
        let is_applied_by_muster = is_listed && is_applied_by(object, &self.muster());
        let managed = take_managers(object);
        if is_applied_by_muster { Value::Null } else { managed }
    }
}

/// Removes and returns the managed fields of an object.
pub(super) fn take_managers(object: &mut Value) -> Value {
    object.remove_meta(MetaField::ManagedFields).unwrap_or_default()
}
