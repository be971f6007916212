//! Errors in a manifest that prevent a container from starting.

use muster_model::SourceRef;
use thiserror::Error;

/// An error in the manifest. Retrying does not help.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// A `fieldRef` names an unsupported field.
    #[error(
        "env {variable} of container {container} refers to the field {field:?}, which is not \
         known; use one of metadata.name, metadata.namespace, metadata.uid, \
         metadata.labels['KEY'], metadata.annotations['KEY'], spec.nodeName, \
         spec.serviceAccountName, status.podIP, status.hostIP"
    )]
    UnknownField { container: String, variable: String, field: String },
    /// Neither `command` nor an image specifies a program.
    #[error(
        "container {container} has no command, and the process runtime does not know the entry \
         point of the image {image:?}: write the program into `command`, or let a container engine \
         run it with the annotation muster.dev/runtime: container"
    )]
    NoCommand { container: String, image: String },
    /// A job kind's variable needs a port that the generation does not have.
    #[error("the variable {variable} needs the {port}, but the generation was opened without one")]
    NoPort { variable: String, port: &'static str },
    /// The name of a variable is invalid.
    #[error(
        "container {container} sets a variable named {variable:?}; a name must not be empty or \
         contain '=' or NUL"
    )]
    BadName { container: String, variable: String },
    /// A `subPathExpr` names a variable that the container does not have.
    #[error(
        "the subPathExpr of the mount at {path} in container {container} names the variable \
         {variable}, which is not set before the gang starts; set it under env"
    )]
    NoVariable {
        container: String,
        /// The mount path.
        path: String,
        variable: String,
    },
    /// An entry that is used as a variable is not UTF-8.
    #[error(
        "env {variable} of container {container} is the key {key:?} of {object}, which holds bytes \
         that are not UTF-8; mount the object as a volume"
    )]
    NoText { container: String, variable: String, object: SourceRef, key: String },
    /// An entry of an object is not valid base64.
    #[error("the key {key:?} of {object} is not valid base64; apply the object again")]
    Unreadable { object: SourceRef, key: String },
    /// A value holds a NUL byte.
    #[error(
        "the value of {what} of container {container} contains a NUL byte, which no program can \
         receive"
    )]
    Nul {
        container: String,
        /// The variable or argument that contains it.
        what: String,
    },
}
