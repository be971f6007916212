//! Typed access to the `status.conditions` of Kubernetes objects of any kind.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::metadata::items;
use crate::time::Timestamp;

/// Whether a condition holds. For services, `Unknown` means that work is in progress, and `False`
/// that the user has to act.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ConditionStatus {
    False,
    Unknown,
    True,
}

impl ConditionStatus {
    /// Returns the name that statuses use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::False => "False",
            Self::Unknown => "Unknown",
            Self::True => "True",
        }
    }
}

impl From<bool> for ConditionStatus {
    fn from(holds: bool) -> Self {
        if holds { Self::True } else { Self::False }
    }
}

/// The conditions in the JSON of a status.
#[derive(Debug, Clone, Copy)]
pub struct StatusConditions<'a>(&'a [Value]);

impl<'a> StatusConditions<'a> {
    pub fn of(object: &'a Value) -> Self {
        Self::of_status(&object["status"])
    }

    pub fn of_status(status: &'a Value) -> Self {
        Self(items(&status["conditions"]))
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = StatusCondition<'a>> {
        self.0.iter().map(StatusCondition)
    }

    pub fn find(self, kind: &str) -> Option<StatusCondition<'a>> {
        self.iter().find(|condition| condition.kind() == kind)
    }

    pub fn holds(self, kind: &str) -> bool {
        self.iter().any(|condition| condition.kind() == kind && condition.holds())
    }
}

/// An entry of [`StatusConditions`]. Its texts are empty if they are not set.
#[derive(Debug, Clone, Copy)]
pub struct StatusCondition<'a>(&'a Value);

impl<'a> StatusCondition<'a> {
    pub fn kind(self) -> &'a str {
        self.text("type")
    }

    /// `None` if the status is missing or invalid.
    pub fn status(self) -> Option<ConditionStatus> {
        ConditionStatus::deserialize(&self.0["status"]).ok()
    }

    pub fn holds(self) -> bool {
        self.status() == Some(ConditionStatus::True)
    }

    pub fn reason(self) -> &'a str {
        self.text("reason")
    }

    pub fn message(self) -> &'a str {
        self.text("message")
    }

    pub fn last_transition_time(self) -> &'a str {
        self.text("lastTransitionTime")
    }

    pub fn last_update_time(self) -> &'a str {
        self.text("lastUpdateTime")
    }

    pub fn last_heartbeat_time(self) -> &'a str {
        self.text("lastHeartbeatTime")
    }

    fn text(self, field: &str) -> &'a str {
        self.0[field].as_str().unwrap_or_default()
    }
}

/// Returns a condition in the standard form of Kubernetes. `at` is when its status last changed.
pub fn condition_json(
    kind: &str,
    holds: bool,
    reason: &str,
    message: &str,
    at: Timestamp,
) -> Value {
    json!({
        "type": kind,
        "status": ConditionStatus::from(holds),
        "reason": reason,
        "message": message,
        "lastTransitionTime": at.to_rfc3339(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_true_condition_holds() {
        let object = json!({"status": {"conditions": [
            condition_json("Ready", true, "Up", "it runs", Timestamp(0)),
            condition_json("Failed", false, "", "", Timestamp(0)),
            {"type": "Odd", "status": true},
        ]}});
        let conditions = StatusConditions::of(&object);
        let held = ["Ready", "Failed", "Odd", "Missing"].map(|kind| conditions.holds(kind));
        assert_eq!(held, [true, false, false, false]);
        let ready = conditions.find("Ready").unwrap();
        assert_eq!((ready.reason(), ready.message()), ("Up", "it runs"));
        assert_eq!(ready.last_transition_time(), "1970-01-01T00:00:00Z");
    }
}
