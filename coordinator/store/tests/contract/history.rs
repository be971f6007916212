//! Tracks a writer's events and checks the recovered log against them.

use std::collections::BTreeMap;

use muster_store::{HardState, Recovered};

use crate::scratch::{INITIAL_POSITION, entry, state};
use crate::writer::Event;

/// What must be on disk, and what may be.
#[derive(Debug, Clone)]
pub(crate) struct History {
    /// The term of each acknowledged entry, by index.
    entries: BTreeMap<u64, u64>,
    base: u64,
    /// The last acknowledged hard state, and those written after it without a sync.
    states: Vec<HardState>,
    /// The write that was started but not yet acknowledged.
    pending: Option<Event>,
    /// The total number of acknowledged entries.
    pub(crate) acknowledged: u64,
}

/// A difference between the recovered log and the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Mismatch {
    /// The number of acknowledged entries that are missing or replaced.
    Lost(usize),
    /// Any other difference.
    Other(String),
}

impl Default for History {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            base: INITIAL_POSITION.index.0,
            states: vec![state(1, 0, 1)],
            pending: None,
            acknowledged: 0,
        }
    }
}

impl History {
    pub(crate) fn record(&mut self, event: Event) {
        match event {
            Event::Appending { .. } | Event::Compacting { .. } => self.pending = Some(event),
            Event::Acknowledged => self.acknowledge(),
            Event::WritingUnsynced(state) => self.states.push(state),
            Event::Stopped => {}
        }
    }

    /// Compares the history with the state recovered after a crash, and continues from that state.
    pub(crate) fn check(&mut self, recovered: &Recovered) -> Result<(), Mismatch> {
        let other = |what: String| Err(Mismatch::Other(what));
        let found: BTreeMap<_, _> =
            recovered.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect();
        if let Some(wrong) =
            recovered.entries.iter().find(|found| **found != entry(found.index.0, found.term.0))
        {
            return other(format!("entry {} has another payload", wrong.index));
        }

        let mut possible = vec![self.clone()];
        if self.pending.is_some() {
            let mut done = self.clone();
            done.acknowledge();
            possible.push(done);
        }

        let agrees = |history: &&History| {
            history.base == recovered.base.index.0
                && history.entries == found
                && history.states.contains(&recovered.hard_state)
        };

        if let Some(agreed) = possible.iter().find(agrees) {
            *self = Self {
                states: vec![recovered.hard_state],
                pending: None,
                acknowledged: self.acknowledged,
                ..agreed.clone()
            };
            return Ok(());
        }

        let lost = self.entries.iter().filter(|(index, term)| {
            found.get(index) != Some(term) && **index > recovered.base.index.0
        });
        match lost.count() {
            0 => other(format!(
                "found base {}, {:?} and {} entries; history {self:?}",
                recovered.base,
                recovered.hard_state,
                found.len()
            )),
            lost => Err(Mismatch::Lost(lost)),
        }
    }

    /// Marks the pending write as acknowledged.
    fn acknowledge(&mut self) {
        match self.pending.take() {
            Some(Event::Appending { first, last, term, state }) => {
                self.entries.split_off(&first);
                self.entries.extend((first..=last).map(|index| (index, term)));
                self.states = vec![state];
                self.acknowledged += last + 1 - first;
            }
            Some(Event::Compacting { to }) => {
                self.base = to;
                self.entries = self.entries.split_off(&(to + 1));
            }
            _ => {}
        }
    }
}
