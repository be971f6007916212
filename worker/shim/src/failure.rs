//! The error type for a replica that cannot be started.

use muster_agent_core::launch;
use muster_model::{ExitStatus, StartFailure};

/// Why a replica cannot be started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Failure {
    /// A message for the job's owner.
    pub reason: String,
    /// Whether another attempt would fail, too.
    pub permanent: bool,
    /// The cause as data, if it is one that the coordinator acts on.
    pub cause: Option<StartFailure>,
}

impl Failure {
    /// Creates a failure that a retry cannot fix: the manifest or the node must change first.
    pub fn permanent(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), permanent: true, cause: None }
    }

    /// Creates a failure after which a retry may succeed, perhaps on another node.
    pub fn transient(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), permanent: false, cause: None }
    }
}

impl From<Failure> for ExitStatus {
    fn from(failure: Failure) -> Self {
        Self::StartFailed {
            reason: failure.reason,
            permanent: failure.permanent,
            cause: failure.cause,
        }
    }
}

impl From<launch::Error> for Failure {
    fn from(error: launch::Error) -> Self {
        Self::permanent(error.to_string())
    }
}
