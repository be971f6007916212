//! The name of the person or service account that submitted a job.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A user, as the server authenticated it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UserName(pub String);

impl UserName {
    /// Stands for the submitter of jobs that were stored without one. No token can have this name.
    pub fn unknown() -> Self {
        Self("system:unknown".into())
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
