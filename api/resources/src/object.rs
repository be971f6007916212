//! Objects that are not jobs: ConfigMaps, roles, quotas, and objects that a controller acts on.
//!
//! Each is stored in JSON as its author wrote it, without server-managed fields.

#[cfg(test)]
mod tests;

use muster_model::{Timestamp, Uid};
use serde_json::Value;

use crate::parse::findings::Warning;
use crate::resource::QuotaResource;

/// An accepted manifest that needs no gang.
#[derive(Debug, Clone, PartialEq)]
pub struct AdmittedObject {
    /// The manifest as stored.
    pub manifest: Value,
    /// Warnings for the manifest's author.
    pub warnings: Vec<Warning>,
}

/// The inputs for rendering a stored object.
pub struct ObjectView<'o> {
    /// The manifest as stored.
    pub manifest: &'o Value,
    /// The object's `metadata.uid`.
    pub uid: &'o Uid,
    /// When it was created.
    pub created: Timestamp,
    /// When its deletion was requested.
    pub deleting: Option<Timestamp>,
    /// The object's `metadata.generation`.
    pub generation: u64,
    /// The status that a controller has written.
    pub status: Option<Value>,
    /// Returns the namespace's current usage of a quota resource.
    pub used: &'o dyn Fn(&QuotaResource) -> u64,
    /// Returns the objects that the owner with this uid owns.
    pub owned_by: &'o dyn Fn(&Uid) -> Vec<OwnedObject<'o>>,
}

/// An object that another one owns.
#[derive(Debug, Clone, Copy)]
pub struct OwnedObject<'o> {
    /// Its resource, such as `trials.kubeflow.org`.
    pub resource: &'o str,
    /// The object's name.
    pub name: &'o str,
    /// The phase that its controller has set.
    pub phase: &'o str,
    /// The manifest as stored.
    pub json: &'o str,
}
