//! Why a replica cannot be started.

use muster_agent_core::launch;
use muster_model::{ExitStatus, StartFailure};

/// Why a replica cannot be started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Failure {
    /// A sentence for the job's owner.
    pub why: String,
    /// Whether another attempt would fail, too.
    pub permanent: bool,
    /// The cause as data, if it is one that the coordinator acts on.
    pub cause: Option<StartFailure>,
}

impl Failure {
    /// Another attempt would fail, too: the manifest or the node must be changed first.
    pub fn permanent(why: impl Into<String>) -> Self {
        Self { why: why.into(), permanent: true, cause: None }
    }

    /// Another attempt may succeed, perhaps on another node.
    pub fn passing(why: impl Into<String>) -> Self {
        Self { why: why.into(), permanent: false, cause: None }
    }
}

impl From<Failure> for ExitStatus {
    fn from(failure: Failure) -> Self {
        Self::StartFailed { why: failure.why, permanent: failure.permanent, cause: failure.cause }
    }
}

impl From<launch::Error> for Failure {
    fn from(error: launch::Error) -> Self {
        Self::permanent(error.to_string())
    }
}
