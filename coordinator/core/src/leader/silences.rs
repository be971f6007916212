//! Collects the watchers' reports of silent replicas, and keeps those that prove that a replica has
//! been killed. See `docs/development/adr/0028-watchers.md`.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Fence, Millis, NodeId, ReplicaId, SILENCE_TIMEOUT};

/// A replica whose machine its watcher has not reached for [`SILENCE_TIMEOUT`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SilentReplica {
    pub node: NodeId,
    pub id: ReplicaId,
    pub fence: Fence,
}

#[derive(Debug, Default)]
pub(super) struct Silences {
    /// An earlier leader may have answered any agent until this time.
    leading_since: Millis,
    /// When the newest message arrived whose answer renews the agent's lease.
    last_contact: BTreeMap<NodeId, Millis>,
    killed: BTreeMap<NodeId, BTreeSet<(ReplicaId, Fence)>>,
}

impl Silences {
    pub(super) fn new(leading_since: Millis) -> Self {
        Self { leading_since, ..Self::default() }
    }

    pub(super) fn record_contact(&mut self, node: NodeId, now: Millis) {
        self.last_contact.insert(node, now);
        self.killed.remove(&node);
    }

    pub(super) fn removed(&mut self, node: NodeId) {
        self.last_contact.remove(&node);
        self.killed.remove(&node);
    }

    /// Records a report that was made no earlier than `not_before`. It counts only if the leader
    /// did not hear the node during the silence either, because that contact keeps the replica
    /// alive.
    pub(super) fn record_report(&mut self, silent: SilentReplica, not_before: Millis) -> bool {
        let last_contact = *self.last_contact.get(&silent.node).unwrap_or(&self.leading_since);
        let counts = last_contact.0 + SILENCE_TIMEOUT.0 <= not_before.0;
        if counts {
            self.killed.entry(silent.node).or_default().insert((silent.id, silent.fence));
        }
        counts
    }

    /// Returns the nodes that are known to be silent.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.killed.keys().copied()
    }

    /// Whether all these replicas of a node have been killed.
    pub(super) fn are_killed(&self, node: NodeId, replicas: &[(ReplicaId, Fence)]) -> bool {
        let killed = self.killed.get(&node);
        killed.is_some_and(|killed| replicas.iter().all(|replica| killed.contains(replica)))
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{JobId, Rank};

    use super::*;

    #[test]
    fn a_report_counts_only_if_no_leader_heard_the_node_during_the_silence() {
        let node = NodeId(1);
        let fence = Fence::default();
        let id = |rank| ReplicaId { job: JobId(1), rank: Rank(rank) };
        let silent = SilentReplica { node, id: id(0), fence };
        let mut silences = Silences::new(Millis(100_000));
        assert!(!silences.record_report(silent, Millis(110_999)), "just elected");
        silences.record_contact(node, Millis(105_000));
        assert!(!silences.record_report(silent, Millis(115_999)));
        assert!(silences.record_report(silent, Millis(116_000)));
        assert!(silences.are_killed(node, &[(id(0), fence)]));
        assert!(!silences.are_killed(node, &[(id(0), fence), (id(1), fence)]));
        silences.record_contact(node, Millis(117_000));
        assert!(!silences.are_killed(node, &[(id(0), fence)]));
    }
}
