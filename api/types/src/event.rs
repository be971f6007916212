//! Events of a job, as in Kubernetes.

use serde::{Deserialize, Serialize};

use crate::ids::{EventId, JobId, Rank};
use crate::time::Timestamp;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    /// Normal operation.
    Normal,
    /// A possible problem.
    Warning,
}

impl Severity {
    /// The `type` of a Kubernetes event.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "Normal",
            Self::Warning => "Warning",
        }
    }
}

/// The machine-readable cause of an event, such as `SuccessfulCreatePod`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct EventReason(pub String);

impl From<&str> for EventReason {
    fn from(reason: &str) -> Self {
        Self(reason.into())
    }
}

/// One event of a job. Consecutive equal events are counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its number.
    pub id: EventId,
    /// The job that it is about.
    pub job: JobId,
    /// The rank that reported it first, if it is the notice of a replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank: Option<Rank>,
    /// Its type.
    pub severity: Severity,
    /// Its machine-readable cause.
    pub reason: EventReason,
    /// Its human-readable cause.
    pub message: String,
    /// When it first happened.
    pub first: Timestamp,
    /// When it last happened.
    pub last: Timestamp,
    /// How often it happened.
    pub count: u32,
}
