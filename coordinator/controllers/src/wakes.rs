//! The times at which the manager has to look at a concern again.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::Timestamp;

use crate::manager::Concern;

/// At most one wake-up time for each concern, indexed both by concern and by time.
#[derive(Debug, Default)]
pub(crate) struct Wakes {
    by_concern: BTreeMap<Concern, Timestamp>,
    by_time: BTreeSet<(Timestamp, Concern)>,
}

impl Wakes {
    /// Schedules a wake-up, unless the concern already has an earlier one.
    pub(crate) fn schedule(&mut self, concern: Concern, at: Timestamp) {
        let at = self.cancel(&concern).map_or(at, |scheduled| scheduled.min(at));
        self.by_concern.insert(concern.clone(), at);
        self.by_time.insert((at, concern));
    }

    /// Cancels the wake-up of a concern and returns its time.
    pub(crate) fn cancel(&mut self, concern: &Concern) -> Option<Timestamp> {
        let (concern, at) = self.by_concern.remove_entry(concern)?;
        self.by_time.remove(&(at, concern));
        Some(at)
    }

    /// Returns the time of the earliest wake-up.
    pub(crate) fn earliest(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes and returns a concern whose wake-up time has come.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<Concern> {
        if self.earliest()? > now {
            return None;
        }
        let (_, concern) = self.by_time.pop_first()?;
        self.by_concern.remove(&concern);
        Some(concern)
    }
}
