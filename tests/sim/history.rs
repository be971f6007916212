//! The committed history, as first applied by any member. All members must agree on it.

use std::collections::{BTreeMap, BTreeSet};

use muster_consensus::Position;
use muster_coordinator_core::RoleView;
use muster_model::{JobId, NodeId, RequestId};
use muster_state::{Changes, Digest, Index, State};

use crate::time::SimTime;

/// The committed history and facts derived from it.
#[derive(Debug)]
pub(crate) struct History {
    /// The state after everything that was committed.
    pub(crate) state: State,
    /// The state before the last entry.
    pub(crate) before: State,
    /// Term and digest at each index.
    pub(crate) entries: BTreeMap<u64, (u64, Digest)>,
    /// The leader of each term.
    pub(crate) leaders: BTreeMap<u64, u64>,
    /// The last index that each member has applied since its last start.
    pub(crate) reached: BTreeMap<u64, u64>,
    /// The manifest that each job has; it names the request that wrote it.
    pub(crate) manifests: BTreeMap<JobId, String>,
    /// How often each request has made or changed a job.
    pub(crate) effects_of: BTreeMap<String, u32>,
    /// The name of each node.
    pub(crate) nodes: BTreeMap<NodeId, String>,
    /// The requests that removed nodes, with the node's name. Another node may have taken the name
    /// since.
    pub(crate) removals: BTreeSet<(RequestId, String)>,
    /// The highest index that any client has seen.
    pub(crate) acknowledged: Index,
    pub(crate) installs: u64,
    pub(crate) last_commit: SimTime,
}

/// An entry that a member has applied.
#[derive(Debug)]
pub(crate) struct Applied<'a> {
    pub(crate) member: u64,
    pub(crate) at: Position,
    pub(crate) changes: &'a Changes,
    pub(crate) digest: Digest,
}

impl History {
    pub(crate) fn new() -> Self {
        let mut state = State::new();
        // Where the log of a new cluster begins.
        state.apply(Index(1), &Changes::default());
        let entries = BTreeMap::from([(1, (1, state.digest()))]);
        Self {
            before: state.clone(),
            state,
            entries,
            leaders: BTreeMap::new(),
            reached: BTreeMap::new(),
            manifests: BTreeMap::new(),
            effects_of: BTreeMap::new(),
            nodes: BTreeMap::new(),
            removals: BTreeSet::new(),
            acknowledged: Index::default(),
            installs: 0,
            last_commit: SimTime::default(),
        }
    }

    /// Appends an entry if it is the next new one, and returns whether it was.
    pub(crate) fn append(&mut self, applied: &Applied<'_>, now: SimTime) -> bool {
        let index = applied.at.index.0;
        if index != self.state.applied().0 + 1 {
            return false;
        }
        self.before = self.state.clone();
        self.state.apply(Index(index), applied.changes);
        self.entries.insert(index, (applied.at.term.0, self.state.digest()));
        self.last_commit = now;
        true
    }

    /// How many jobs were made for trials of experiments.
    pub(crate) fn trials(&self) -> u64 {
        let made = self.effects_of.keys();
        made.filter(|manifest| manifest.contains(r#""kind":"Trial""#)).count() as u64
    }

    /// Records a term's leader, and returns the first member that led that term.
    pub(crate) fn leads(&mut self, role: RoleView) -> u64 {
        *self.leaders.entry(role.term).or_insert(role.member)
    }
}
