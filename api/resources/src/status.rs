//! What the statuses of all resources with a controller share: how they are read, and conditions.

#[cfg(test)]
mod tests;

use std::fmt::Display;

use muster_apimachinery::{ApiStatus, StatusReason};
pub use muster_model::ConditionStatus;
use muster_model::{ObjectMeta, StatusCondition, UnreadableManifest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// This version cannot parse a status, or a manifest from which a status is computed. Acting as if
/// there were none would repeat or undo the work that it records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the {part} of {object} cannot be read: {cause}; if a newer version of Muster wrote it, \
     upgrade to that version, and otherwise delete the object"
)]
pub struct UnreadableStatus {
    part: &'static str,
    object: String,
    cause: String,
}

impl UnreadableStatus {
    fn new(object: impl Display, cause: impl Display) -> Self {
        Self { part: "status", object: object.to_string(), cause: cause.to_string() }
    }
}

impl From<UnreadableManifest> for UnreadableStatus {
    fn from(error: UnreadableManifest) -> Self {
        Self { part: "manifest", object: error.object, cause: error.cause }
    }
}

impl From<UnreadableStatus> for ApiStatus {
    fn from(error: UnreadableStatus) -> Self {
        Self::new(StatusReason::InternalError, error.to_string())
    }
}

/// What a table shows in place of a value that is computed from an unreadable status.
pub(crate) const UNREADABLE_CELL: &str = "<unreadable>";

/// Returns what a table shows as the status of a condition, which may be missing.
pub(crate) fn status_cell(condition: Option<StatusCondition<'_>>) -> Value {
    condition.and_then(StatusCondition::status).map_or("", ConditionStatus::as_str).into()
}

/// serde would read a list as the fields of a struct, and an empty one as the default.
const NOT_AN_OBJECT: &str = "it is not a JSON object";

/// The `status` of a resource. Its default is that of an object which its controller has not seen
/// yet.
pub trait ResourceStatus: Default + DeserializeOwned {
    /// Parses the stored status of an object. `name` identifies the object in the error.
    ///
    /// # Errors
    /// There is a status, and it does not parse.
    fn read(name: impl Display, stored: Option<&str>) -> Result<Self, UnreadableStatus> {
        match stored {
            None => Ok(Self::default()),
            Some(text) if text.trim_start().starts_with('{') => {
                serde_json::from_str(text).map_err(|error| UnreadableStatus::new(name, error))
            }
            Some(_) => Err(UnreadableStatus::new(name, NOT_AN_OBJECT)),
        }
    }

    /// Parses the status of an object as the API shows it.
    ///
    /// # Errors
    /// There is a status, and it does not parse.
    fn of(object: &Value) -> Result<Self, UnreadableStatus> {
        let name = object.name();
        match &object["status"] {
            Value::Null => Ok(Self::default()),
            status @ Value::Object(_) => {
                Self::deserialize(status).map_err(|error| UnreadableStatus::new(name, error))
            }
            _ => Err(UnreadableStatus::new(name, NOT_AN_OBJECT)),
        }
    }
}

/// Converts a stored status to what the API shows. Anything but a JSON object is passed on as a
/// string, so that clients cannot mistake it for a missing status.
pub fn shown_status(stored: &str) -> Value {
    serde_json::from_str(stored).map_or_else(|_| stored.into(), Value::Object)
}

/// The fields that the statuses of all resources spell alike, for code that handles any resource.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct CommonStatus {
    pub phase: Option<String>,
    pub conditions: Vec<Condition<String>>,
}

impl ResourceStatus for CommonStatus {}

/// An entry of `status.conditions`, where `T` is the resource's enum of condition types. Each
/// resource leaves empty the fields that its upstream format lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Condition<T> {
    #[serde(rename = "type")]
    pub kind: T,
    pub status: ConditionStatus,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub last_update_time: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub last_transition_time: String,
    /// The `metadata.generation` that the condition describes, if it may differ from that of the
    /// status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<u64>,
}

impl<T> Condition<T> {
    /// Creates a condition without a reason, a message or times.
    pub fn new(kind: T, status: ConditionStatus) -> Self {
        Self {
            kind,
            status,
            reason: String::new(),
            message: String::new(),
            last_update_time: String::new(),
            last_transition_time: String::new(),
            observed_generation: None,
        }
    }
}
