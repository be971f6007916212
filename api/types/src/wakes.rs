//! The times at which something has to be looked at again.

use std::collections::{BTreeMap, BTreeSet};

use crate::time::Timestamp;

/// At most one wake-up time for each key, indexed both by key and by time.
#[derive(Debug)]
pub struct Wakes<K> {
    by_key: BTreeMap<K, Timestamp>,
    by_time: BTreeSet<(Timestamp, K)>,
}

impl<K> Default for Wakes<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Wakes<K> {
    /// Schedules a wake-up, unless the key already has an earlier one.
    pub fn schedule(&mut self, key: K, at: Timestamp) {
        let at = self.cancel(&key).map_or(at, |scheduled| scheduled.min(at));
        self.by_key.insert(key.clone(), at);
        self.by_time.insert((at, key));
    }

    /// Cancels the wake-up of a key and returns its time.
    pub fn cancel(&mut self, key: &K) -> Option<Timestamp> {
        let (key, at) = self.by_key.remove_entry(key)?;
        self.by_time.remove(&(at, key));
        Some(at)
    }

    /// Returns the time of the earliest wake-up.
    pub fn earliest(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Returns the keys whose wake-up time has come, and keeps them.
    pub fn due(&self, now: Timestamp) -> impl Iterator<Item = &K> {
        self.by_time.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }

    /// Removes and returns a key whose wake-up time has come.
    pub fn pop_due(&mut self, now: Timestamp) -> Option<K> {
        if self.earliest()? > now {
            return None;
        }
        let (_, key) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }
}
