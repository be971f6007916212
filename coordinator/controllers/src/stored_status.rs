//! Reads stored statuses, and reports those that do not parse.

use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::{EventId, Severity};
use muster_state::{Notice, Step};

use crate::controller::{Outcome, View};

/// The reason of events and conditions about an [`UnreadableStatus`].
pub(crate) const UNREADABLE_STATUS: &str = "UnreadableStatus";

impl View<'_> {
    /// Parses the object's status.
    pub(crate) fn status<S: ResourceStatus>(&self) -> Result<S, UnreadableStatus> {
        S::read(self.key, self.object.status.as_deref())
    }

    /// Returns the outcome for an object that depends on an unreadable status: one warning, and no
    /// change to the object or its dependents.
    pub(crate) fn report_unreadable(&self, error: &UnreadableStatus) -> Outcome {
        let message = error.to_string();
        let range = (self.key.clone(), EventId(0))..=(self.key.clone(), EventId(u64::MAX));
        let mut events = self.state.tables().object_events.range(range);
        let is_reported =
            events.any(|(_, event)| event.uid == self.object.uid && event.message == message);
        if is_reported {
            return Outcome::finished();
        }

        let event =
            Notice { severity: Severity::Warning, reason: UNREADABLE_STATUS.into(), message };
        Outcome { step: Step { events: vec![event], ..Step::default() }, ..Outcome::finished() }
    }
}
