//! The user and privileges of a container.

use serde::{Deserialize, Serialize};

/// The supported fields of `securityContext`, for containers that run from their image.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SecurityContext {
    /// `runAsUser`; otherwise the image's user.
    pub user: Option<u32>,
    /// `runAsGroup`; defaults to the user's primary group.
    pub group: Option<u32>,
    /// Further groups of the user: `supplementalGroups` and `fsGroup`.
    pub groups: Vec<u32>,
    /// `runAsNonRoot`: refuse to start as root.
    pub non_root: bool,
    /// `readOnlyRootFilesystem`: only volumes are writable.
    pub read_only_root: bool,
}

impl SecurityContext {
    /// Whether all fields have their defaults.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
