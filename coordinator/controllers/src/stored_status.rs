//! Reads stored statuses, and reports those that do not parse.

use muster_model::{EventId, ObjectKey, Severity};
use muster_state::{Feature, Notice, Object, Step};
use serde::de::DeserializeOwned;

use crate::controller::{Outcome, View};

/// The reason of events and conditions about an [`UnreadableStatus`].
pub(crate) const UNREADABLE_STATUS: &str = "UnreadableStatus";

/// A status exists, but this version cannot parse it. Acting as if there were none would repeat or
/// undo the work that it records.
#[derive(Debug, thiserror::Error)]
#[error(
    "the status of {key} cannot be read: {cause}; if a newer version of Muster wrote it, upgrade \
     to that version, and otherwise delete the object"
)]
pub(crate) struct UnreadableStatus {
    key: ObjectKey,
    cause: serde_json::Error,
}

/// Parses the status of an object. One that its controller has not seen yet has the default.
pub(crate) fn read<S: Default + DeserializeOwned>(
    key: &ObjectKey,
    object: &Object,
) -> Result<S, UnreadableStatus> {
    let Some(text) = &object.status else { return Ok(S::default()) };
    serde_json::from_str(text).map_err(|cause| UnreadableStatus { key: key.clone(), cause })
}

impl View<'_> {
    /// Parses the object's status.
    pub(crate) fn status<S: Default + DeserializeOwned>(&self) -> Result<S, UnreadableStatus> {
        read(self.key, self.object)
    }

    /// Returns the outcome for an object that depends on an unreadable status: one warning, and no
    /// change to the object or its dependents.
    pub(crate) fn report_unreadable(&self, error: &UnreadableStatus) -> Outcome {
        let message = error.to_string();
        let range = (self.key.clone(), EventId(0))..=(self.key.clone(), EventId(u64::MAX));
        let mut events = self.state.tables().object_events.range(range);
        let is_reported =
            events.any(|(_, event)| event.uid == self.object.uid && event.message == message);
        if is_reported || !self.state.meta().level.supports(Feature::ResourceEvents) {
            return Outcome::finished();
        }

        let event =
            Notice { severity: Severity::Warning, reason: UNREADABLE_STATUS.into(), message };
        Outcome { step: Step { events: vec![event], ..Step::default() }, ..Outcome::finished() }
    }
}
