//! The error type for a replica that cannot be started.

use std::fmt::Display;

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

/// Turns the error of a result into a [`Failure`] with the reason `{context}: {error}`.
pub trait OrFailure<T> {
    /// Converts to [`Failure::permanent`].
    fn or_permanent(self, context: impl Display) -> Result<T, Failure>;

    /// Converts to [`Failure::transient`].
    fn or_transient(self, context: impl Display) -> Result<T, Failure>;
}

impl<T, E: Display> OrFailure<T> for Result<T, E> {
    fn or_permanent(self, context: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::permanent(format!("{context}: {error}")))
    }

    fn or_transient(self, context: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::transient(format!("{context}: {error}")))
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
