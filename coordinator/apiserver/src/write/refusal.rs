//! The reasons for refusing to write an object.

use muster_apimachinery::{FieldConflict, PatchError};
use muster_kinds::Rejection;
use muster_model::{Uid, UnreadableManifest};
use thiserror::Error;

/// Why an object cannot be written. Each API rewords these where its clients compare messages.
#[derive(Debug, Error)]
pub enum Refusal {
    /// The manifest failed admission.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The manifest has unknown fields, and the client requested strict validation.
    #[error("{}", .0.join(", "))]
    UnknownFields(Vec<String>),
    /// The object already exists.
    #[error("it exists already")]
    Exists {
        /// The uid of the existing object.
        uid: Uid,
    },
    /// The object is being deleted, and its spec can no longer change.
    #[error("it is being deleted")]
    BeingDeleted { uid: Uid },
    #[error("it does not exist")]
    NotFound,
    /// The change would alter the identity of the object.
    #[error("its {field} cannot change to {to:?}")]
    Renamed {
        /// `name`, `namespace` or `kind`.
        field: &'static str,
        /// The requested value.
        to: String,
    },
    /// The object has a different uid than the request expects.
    #[error("it has been deleted and recreated")]
    UidMismatch { expected: String, actual: Uid },
    /// The object has changed since the version that the request names.
    #[error(
        "it was changed by someone else; get it again, or omit metadata.resourceVersion to \
         overwrite that change"
    )]
    Modified,
    /// The `resourceVersion` precondition of a deletion failed.
    #[error("Precondition failed: the object has another ResourceVersion by now; get it again")]
    VersionMismatch,
    /// Other managers have set some fields to different values.
    #[error("{}", describe_conflicts(.0))]
    FieldConflicts(Vec<FieldConflict>),
    #[error("the patch cannot be applied: {0}")]
    Patch(#[from] PatchError),
    /// The object is built in and read-only.
    #[error("it comes with Muster and cannot be changed; create one with a different name")]
    Shipped,
    /// An earlier document in the same request defines the same object.
    #[error("document {} defines the same object; give one of them another name", .first + 1)]
    Duplicate {
        /// The index of the earlier document.
        first: usize,
    },
    #[error("it is larger than {limit} bytes")]
    TooLarge { limit: usize },
    /// The user has too many waiting jobs.
    #[error("{0}")]
    OverLimit(String),
    /// The operation is not allowed on this object.
    #[error("{0}")]
    Forbidden(String),
    /// A stored manifest that the write depends on does not parse.
    #[error("{0}")]
    Unreadable(String),
}

impl From<UnreadableManifest> for Refusal {
    fn from(error: UnreadableManifest) -> Self {
        Self::Unreadable(error.to_string())
    }
}

fn describe_conflicts(conflicts: &[FieldConflict]) -> String {
    let describe =
        |conflict: &FieldConflict| format!("{} has set {}", conflict.manager, conflict.field);
    conflicts.iter().map(describe).collect::<Vec<_>>().join(", ")
}
