//! L1: every resource of the API: what it is called, how it is checked, what it means, how it is shown.
//!
//! [`parse_documents`] turns the text of manifests into JSON values, [`Resource::admit`] checks one of them and says what it
//! means, and [`show`] and [`ObjectView`] write the object that clients see. Nothing here knows where manifests come from or
//! where gangs run.

mod action;
mod admit;
mod annotations;
mod document;
pub mod experiment;
mod findings;
mod injection;
mod jax;
mod kind;
mod launcher;
mod metadata;
mod mpi;
mod mxnet;
mod node;
mod object;
mod paddle;
pub mod pipeline;
mod plain;
mod pod;
mod pytorch;
mod register;
mod replica;
mod resource;
mod resources;
mod rfc3339;
mod roles;
mod run_policy;
mod schema;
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
    Document, Error as ManifestError, MAX_BYTES, MAX_DEPTH, Place, parse_documents,
};
pub use findings::{Warning, WarningKind};
pub use kind::api_version_of;
pub use launcher::is_launcher;
pub use object::{AdmittedObject, ObjectView, OwnedObject};
pub use register::Resource;
pub use replica::{replica_labels, selector};
pub use resource::{Access, Limited, Source};
pub use rfc3339::{rfc3339, timestamp};
pub use status::{JobView, RoleCounts, show};
pub use trainjob::Runtimes;
pub use unknown_kind::{Hint, UnknownKind};
