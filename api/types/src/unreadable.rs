//! The error of a stored manifest that does not parse.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// A manifest is stored, but this version cannot parse it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "the manifest of {object} cannot be read: {cause}; if a newer version of Muster wrote it, \
     upgrade to that version, and otherwise delete the object"
)]
pub struct UnreadableManifest {
    pub object: String,
    pub cause: String,
}

impl UnreadableManifest {
    pub fn new(object: impl Display, cause: impl Display) -> Self {
        Self { object: object.to_string(), cause: cause.to_string() }
    }
}
