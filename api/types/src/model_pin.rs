//! The content that a revision of a service serves.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The length of `sha256:` and of the digits that are shown.
const SHORT_DIGEST_LEN: usize = 19;

/// Identifies the files of one model. A replica's pins are in the order of its models, and the base
/// model of an adapter follows the adapter.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ModelPin {
    /// The model's address, without a query.
    pub uri: String,
    /// The digest of the files' names and contents, as `sha256:HEX`.
    pub digest: String,
    /// The total size of the files.
    pub bytes: u64,
    /// The hub's commit or the registry's version number, by which the source is asked for the
    /// files again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

impl ModelPin {
    /// Whether two replicas have the same files, whichever versions they came from.
    pub fn have_same_content(first: &[Self], second: &[Self]) -> bool {
        first.iter().map(|pin| &pin.digest).eq(second.iter().map(|pin| &pin.digest))
    }
}

/// The beginning of the digest, and the version.
impl fmt::Display for ModelPin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.SHORT_DIGEST_LEN$}", self.digest)?;
        match &self.version {
            Some(version) => write!(f, " (version {version:.12})"),
            None => Ok(()),
        }
    }
}
