//! Status conditions of experiments, trials and suggestions. The last condition gives the current
//! state.

use muster_kinds::rfc3339;
use muster_model::Timestamp;
use serde::{Deserialize, Serialize};

/// A condition in Katib's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Condition {
    pub(crate) r#type: String,
    /// `True` or `False`.
    pub(crate) status: String,
    #[serde(default)]
    pub(crate) reason: String,
    #[serde(default)]
    pub(crate) message: String,
    last_update_time: String,
    last_transition_time: String,
}

/// The conditions of an object. A condition whose status or reason changes moves to the end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Conditions(Vec<Condition>);

impl Conditions {
    pub(crate) fn get(&self, kind: &str) -> Option<&Condition> {
        self.0.iter().find(|condition| condition.r#type == kind)
    }

    pub(crate) fn is_true(&self, kind: &str) -> bool {
        self.get(kind).is_some_and(|condition| condition.status == "True")
    }

    pub(crate) fn set(
        &mut self,
        kind: &str,
        is_true: bool,
        reason_and_message: (&str, &str),
        now: Timestamp,
    ) {
        let status = if is_true { "True" } else { "False" };
        let (reason, message) = reason_and_message;
        let now = rfc3339(now);
        let position = self.0.iter().position(|condition| condition.r#type == kind);
        if let Some(old) = position.and_then(|position| self.0.get_mut(position))
            && (&*old.status, &*old.reason) == (status, reason)
        {
            if old.message != message {
                message.clone_into(&mut old.message);
                old.last_update_time = now;
            }
            return;
        }

        let old =
            position.map(|position| self.0.remove(position)).filter(|old| old.status == status);
        self.0.push(Condition {
            r#type: kind.into(),
            status: status.into(),
            reason: reason.into(),
            message: message.into(),
            last_transition_time: old.map_or_else(|| now.clone(), |old| old.last_transition_time),
            last_update_time: now,
        });
    }

    /// Sets a condition to `False` if it exists, keeping its reason and message.
    pub(crate) fn set_false(&mut self, kind: &str, now: Timestamp) {
        if let Some(Condition { reason, message, .. }) = self.get(kind).cloned() {
            self.set(kind, false, (&reason, &message), now);
        }
    }

    pub(crate) fn remove(&mut self, kind: &str) {
        self.0.retain(|condition| condition.r#type != kind);
    }
}
