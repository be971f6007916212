//! The conditions of experiments, trials and suggestions. The last one gives the current state.

use derive_more::Display;
use muster_model::Timestamp;
use serde::{Deserialize, Serialize};

use crate::parse::rfc3339::rfc3339;
use crate::status::{Condition, ConditionStatus};

/// What a condition is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}", self.as_str())]
pub enum ConditionType {
    Created,
    Running,
    Restarting,
    /// Katib has no such condition. It is removed when it no longer holds.
    Suspended,
    Succeeded,
    Failed,
    Killed,
    EarlyStopped,
    MetricsUnavailable,
    DeploymentReady,
}

impl ConditionType {
    /// Returns the name of the type.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "Created",
            Self::Running => "Running",
            Self::Restarting => "Restarting",
            Self::Suspended => "Suspended",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
            Self::Killed => "Killed",
            Self::EarlyStopped => "EarlyStopped",
            Self::MetricsUnavailable => "MetricsUnavailable",
            Self::DeploymentReady => "DeploymentReady",
        }
    }

    /// Whether an object has ended if this condition holds.
    pub fn is_final(self) -> bool {
        !matches!(
            self,
            Self::Created
                | Self::Running
                | Self::Restarting
                | Self::Suspended
                | Self::DeploymentReady
        )
    }
}

/// The conditions of an object. A condition whose status or reason changes moves to the end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Conditions(Vec<Condition<ConditionType>>);

impl Conditions {
    /// Returns the condition of a type.
    pub fn get(&self, kind: ConditionType) -> Option<&Condition<ConditionType>> {
        self.0.iter().find(|condition| condition.kind == kind)
    }

    /// Whether the condition of a type exists and holds.
    pub fn is_true(&self, kind: ConditionType) -> bool {
        self.get(kind).is_some_and(|condition| condition.status == ConditionStatus::True)
    }

    /// Returns the current state, which is the type of the last condition.
    pub fn state(&self) -> ConditionType {
        self.0.last().map_or(ConditionType::Created, |last| last.kind)
    }

    /// Returns the message of the last condition.
    pub fn message(&self) -> Option<&str> {
        self.0.last().map(|last| last.message.as_str())
    }

    /// Returns the condition with which the object has ended, if it has.
    pub fn end(&self) -> Option<&Condition<ConditionType>> {
        self.0.iter().find(|condition| {
            condition.kind.is_final() && condition.status == ConditionStatus::True
        })
    }

    /// Adds or updates a condition.
    pub fn set(
        &mut self,
        kind: ConditionType,
        is_true: bool,
        reason_and_message: (&str, &str),
        now: Timestamp,
    ) {
        let status = ConditionStatus::from(is_true);
        let (reason, message) = reason_and_message;
        let now = rfc3339(now);
        let position = self.0.iter().position(|condition| condition.kind == kind);
        if let Some(old) = position.and_then(|position| self.0.get_mut(position))
            && old.status == status
            && old.reason == reason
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
            reason: reason.into(),
            message: message.into(),
            last_transition_time: old.map_or_else(|| now.clone(), |old| old.last_transition_time),
            last_update_time: now,
            ..Condition::new(kind, status)
        });
    }

    /// Sets `Running` to `False` if it holds, keeping its reason. `subject` begins the message.
    pub fn set_not_running(&mut self, subject: &str, now: Timestamp) {
        let running =
            self.get(ConditionType::Running).filter(|it| it.status == ConditionStatus::True);
        if let Some(Condition { reason, .. }) = running.cloned() {
            let message = format!("{subject} is not running");
            self.set(ConditionType::Running, false, (&reason, &message), now);
        }
    }

    /// Removes the condition of a type.
    pub fn remove(&mut self, kind: ConditionType) {
        self.0.retain(|condition| condition.kind != kind);
    }
}
