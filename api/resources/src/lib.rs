//! L1: the resources of the API: their names, validation, expansion and display.
//!
//! [`parse_documents`] parses manifests into JSON values, [`Resource::admit`] validates one and
//! expands a job into a gang, and [`show`] and [`ObjectView`] render the object that clients see.
//! This crate does not know where manifests come from or where gangs run.

mod access;
mod action;
mod admission;
mod admit;
mod annotations;
mod cluster;
pub mod experiments;
mod jobs;
mod metadata;
pub mod models;
pub mod notebooks;
mod object;
mod parse;
pub mod pipelines;
mod platform;
mod pods;
pub mod queues;
mod registry;
mod resource;
mod resources;
mod schema;
pub mod serving;
mod source;
mod status;
pub mod teams;
pub mod template_copies;
pub mod tensorboards;
#[cfg(test)]
mod testing;

pub use access::namespace::{NamespaceCondition, NamespacePhase, NamespaceStatus};
pub use access::profile::{ProfileCondition, ProfileStatus};
pub use action::Action;
pub use admission::{AdmitContext, Admitted};
pub use admit::kubernetes::KubernetesJob;
pub use admit::{Admission, Rejection};
pub use cluster::retention;
pub use jobs::job_set::ReplicatedJob;
pub use jobs::kinds::{api_version_of, replica_labels};
pub use jobs::launcher::{MPI_LAUNCHERS, SingleNodeLaunch, is_launcher, single_node_launch};
pub use jobs::ray::group::{RAY_PACKAGES, packages_of_ray_image};
pub use jobs::replica::selector;
pub use jobs::status::{JobView, RoleCounts};
pub use jobs::steps;
pub use jobs::trainjob::Runtimes;
pub use object::{AdmittedObject, ObjectView, OwnedObject};
pub use parse::document::{
    Document, Error as ManifestError, Location, MAX_BYTES, MAX_DEPTH, parse_documents,
};
pub use parse::findings::{Warning, WarningKind};
pub use parse::rfc3339::{rfc3339, timestamp};
pub use parse::suggest::nearest;
pub use pods::config_map::{TRAINER_INFO_NAME, TRAINER_INFO_NAMESPACE};
pub use pods::pod_default;
pub use queues::resource_quota::{class_rules, is_quota_key};
pub use queues::scheduling::group::PodGroups;
pub use queues::scheduling::{
    PREFERRED_TOPOLOGY_ANNOTATION, PRIORITY_CLASS_LABEL, QUEUE_LABEL, REQUIRED_TOPOLOGY_ANNOTATION,
    inherit_scheduling,
};
pub use registry::Resource;
pub use registry::scheduling::config_of;
pub use registry::show::show;
pub use registry::unknown_kind::{Hint, UnknownKind};
pub use resource::{Access, QuotaResource};
pub use source::Source;
pub use status::{
    CommonStatus, Condition, ConditionStatus, ResourceStatus, UnreadableStatus, shown_status,
};
