//! L1: the resources of the API: their names, validation, expansion and display.
//!
//! [`parse_documents`] parses manifests into JSON values, [`Resource::admit`] validates one and
//! expands a job into a gang, and [`show`] and [`ObjectView`] render the object that clients see.
//! This crate does not know where manifests come from or where gangs run.

mod action;
mod admit;
mod annotations;
mod document;
pub mod experiment;
mod field_paths;
mod findings;
mod injection;
mod jax;
mod kind;
mod kubernetes;
mod launcher;
mod merge;
mod metadata;
mod mpi;
mod mxnet;
mod node;
pub mod notebook;
mod object;
mod paddle;
pub mod pipeline;
mod plain;
mod pod;
pub mod pod_default;
mod pytorch;
pub mod queues;
mod registry;
mod replica;
mod resource;
mod resources;
pub mod retention;
mod rfc3339;
mod roles;
mod run_policy;
mod scheduling;
mod schema;
pub mod serving;
mod status;
mod suggest;
mod syntax;
mod tensorflow;
#[cfg(test)]
mod testing;
mod trainjob;
mod unknown_kind;
mod update;
mod xgboost;

pub use action::Action;
pub use admit::{Admission, AdmitContext, Admitted, Rejection};
pub use document::{
    Document, Error as ManifestError, Location, MAX_BYTES, MAX_DEPTH, parse_documents,
};
pub use findings::{Warning, WarningKind};
pub use kind::api_version_of;
pub use kubernetes::KubernetesJob;
pub use launcher::is_launcher;
pub use object::{AdmittedObject, ObjectView, OwnedObject};
pub use registry::Resource;
pub use replica::{replica_labels, selector};
pub use resource::{Access, QuotaResource, Source};
pub use resources::is_quota_key;
pub use resources::resource_quota::class_rules;
pub use rfc3339::{rfc3339, timestamp};
pub use scheduling::group::PodGroups;
pub use scheduling::{
    PREFERRED_TOPOLOGY_ANNOTATION, PRIORITY_CLASS_LABEL, QUEUE_LABEL, REQUIRED_TOPOLOGY_ANNOTATION,
    inherit_scheduling,
};
pub use status::{JobView, RoleCounts, show};
pub use trainjob::Runtimes;
pub use unknown_kind::{Hint, UnknownKind};
