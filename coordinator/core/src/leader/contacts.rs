//! Tracks the leader's contact with agents, and computes when a silent agent must have stopped its
//! replicas.
//!
//! When an agent's session ends, its lease starts to run out. When the lease expires, the node is
//! unreachable. Some time later the agent has stopped its replicas, as
//! `docs/development/adr/0014-cut-off-agents.md` guarantees. Only the leader tracks this, on its
//! own monotonic clock, so a new leader restarts the full timeout for every agent.
//!
//! The time by which a silent agent must have stopped follows from what it could have heard:
//!
//! * From a leader: nothing since its session ended.
//! * From members that see no leader: only replies from before this leader was elected.
//! * From its witnesses, the agents on the gang's other nodes: that they hear no leader. A single
//!   witness that has heard this leader throughout rules this out. Heartbeats provide the proof:
//!   they count how often the agent has lost its lease, and name the newest acknowledgement that it
//!   received.

use std::collections::BTreeMap;

use muster_model::{Millis, NodeId};

/// An agent's clock may drift from the leader's by one part in this many.
const CLOCK_DRIFT_DIVISOR: u64 = 100;
/// Extra time for killed processes to exit and for messages to be handled.
const STOP_MARGIN: Millis = Millis(2000);

/// The contents of an agent's heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The agent's sequence number, which the acknowledgement repeats.
    pub number: u64,
    /// Whether the agent considers its lease valid.
    pub hearing: bool,
    /// How often the agent has lost its lease since it started.
    pub lapses: u64,
    /// The number of the newest acknowledgement that the agent has received.
    pub heard: Option<u64>,
}

/// An agent that has a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Present {
    /// The interval in which the agent's lease provably held: from the arrival of a heartbeat to
    /// the sending of an acknowledgement that the agent has received.
    lease_held: Option<LeaseInterval>,
    /// The number of the newest acknowledgement, and when it was sent.
    last_ack: Option<(u64, Millis)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaseInterval {
    lapses: u64,
    from: Millis,
    to: Millis,
}

/// An agent without a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Absent {
    since: Millis,
    /// Whether the agent's node was declared unreachable.
    declared: bool,
}

/// The sessions and leases of all agents. Times are milliseconds of a monotonic clock with an
/// arbitrary origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Contacts {
    lease: Millis,
    present: BTreeMap<NodeId, Present>,
    absent: BTreeMap<NodeId, Absent>,
    /// When leases were last checked.
    last_check: Option<Millis>,
}

impl Contacts {
    /// Creates a tracker for leases of the given duration.
    pub(super) fn new(lease: Millis) -> Self {
        Self { lease, present: BTreeMap::new(), absent: BTreeMap::new(), last_check: None }
    }

    /// Returns the lease duration.
    pub(super) fn lease(&self) -> Millis {
        self.lease
    }

    /// Restarts all leases for a new leader. `nodes` lists all nodes with their readiness.
    pub(super) fn start_leading(
        &mut self,
        nodes: impl IntoIterator<Item = (NodeId, bool)>,
        now: Millis,
    ) {
        // Keep agents that connected and disconnected recently: they may be newer than `nodes`.
        self.absent.retain(|_, absent| !absent.declared);
        self.absent.values_mut().for_each(|absent| absent.since = now);
        self.last_check = None;
        // Earlier heartbeats belong to the previous leader's term.
        self.present.values_mut().for_each(|present| *present = Present::default());
        for (node, is_ready) in nodes {
            if !self.present.contains_key(&node) {
                self.absent.entry(node).or_insert(Absent { since: now, declared: !is_ready });
            }
        }
    }

    /// Records that a node's agent has opened a session.
    pub(super) fn attached(&mut self, node: NodeId) {
        self.absent.remove(&node);
        self.present.insert(node, Present::default());
    }

    /// Records that a node's session has ended.
    pub(super) fn detached(&mut self, node: NodeId, now: Millis) {
        self.present.remove(&node);
        self.absent.insert(node, Absent { since: now, declared: false });
    }

    /// Records a registration that was committed after its session had ended. The node counts as
    /// ready, so it needs a lease if it has no other session.
    pub(super) fn registered(&mut self, node: NodeId, now: Millis) {
        if !self.is_present(node) {
            self.detached(node, now);
        }
    }

    /// Forgets a node whose record was deleted.
    pub(super) fn removed(&mut self, node: NodeId) {
        self.absent.remove(&node);
    }

    /// Records a heartbeat.
    pub(super) fn heartbeat_received(&mut self, node: NodeId, beat: Heartbeat, now: Millis) {
        let Some(present) = self.present.get_mut(&node) else { return };
        if !beat.hearing {
            present.lease_held = None;
            return;
        }
        let lease_held = match &mut present.lease_held {
            Some(lease_held) if lease_held.lapses == beat.lapses => lease_held,
            other => other.insert(LeaseInterval { lapses: beat.lapses, from: now, to: now }),
        };
        // The agent sent this heartbeat after it received that acknowledgement, so its lease still
        // held when the acknowledgement was sent.
        if let Some((number, at)) = present.last_ack
            && beat.heard == Some(number)
        {
            lease_held.to = lease_held.to.max(at);
        }
    }

    /// Records an acknowledgement. A leader may send one only if a majority has confirmed its
    /// leadership since the heartbeat arrived.
    pub(super) fn heartbeat_acknowledged(&mut self, node: NodeId, number: u64, now: Millis) {
        if let Some(present) = self.present.get_mut(&node) {
            present.last_ack = Some((number, now));
        }
    }

    /// Ends the lease of an absent node early. Returns whether it must be declared unreachable.
    pub(super) fn expire(&mut self, node: NodeId) -> bool {
        let absent = self.absent.get_mut(&node);
        absent.is_some_and(|absent| !std::mem::replace(&mut absent.declared, true))
    }

    /// Records that declaring a node unreachable failed, so that it is retried.
    pub(super) fn declaration_failed(&mut self, node: NodeId) {
        if let Some(absent) = self.absent.get_mut(&node) {
            absent.declared = false;
        }
    }
}

impl Contacts {
    /// Whether a node has a session.
    pub(super) fn is_present(&self, node: NodeId) -> bool {
        self.present.contains_key(&node)
    }

    /// Whether a node is known and has no session.
    pub(super) fn is_absent(&self, node: NodeId) -> bool {
        self.absent.contains_key(&node)
    }

    /// Returns when the acknowledgement that a heartbeat names was sent, if it is the newest.
    pub(super) fn acknowledged_at(&self, node: NodeId, beat: Heartbeat) -> Option<Millis> {
        let (number, at) = self.present.get(&node)?.last_ack?;
        (beat.heard == Some(number)).then_some(at)
    }

    /// Returns the nodes that have a session.
    pub(super) fn present(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.present.keys().copied()
    }

    /// Whether any node has no session, so that leases must be checked.
    pub(super) fn any_absent(&self) -> bool {
        !self.absent.is_empty()
    }

    /// Returns the nodes whose leases have newly expired, to be declared unreachable. Call this at
    /// least twice per lease duration while [`Contacts::any_absent`] is true.
    pub(super) fn take_expired(&mut self, now: Millis) -> Vec<NodeId> {
        let was_stalled =
            self.last_check.is_some_and(|last_check| now.0 > last_check.0 + self.lease.0);
        self.last_check = self.any_absent().then_some(now);
        if was_stalled {
            // This process was stalled, so messages from agents may still be unread.
            self.absent.values_mut().for_each(|absent| absent.since = now);
            self.present.values_mut().for_each(|present| present.lease_held = None);
        }
        let mut expired = Vec::new();
        for (node, absent) in &mut self.absent {
            if !absent.declared && absent.since.0 + self.lease.0 <= now.0 {
                absent.declared = true;
                expired.push(*node);
            }
        }
        expired
    }

    /// Returns the nodes that were declared unreachable.
    pub(super) fn declared(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.absent.iter().filter(|(_, absent)| absent.declared).map(|(node, _)| *node)
    }

    /// Returns when an absent agent must have stopped its replicas of a gang with these witnesses,
    /// if that is known. `cut_off` is the agent's self-fencing timeout, counted from the leader's
    /// last reply.
    pub(super) fn stopped_at(
        &self,
        node: NodeId,
        cut_off: Millis,
        witnesses: &[NodeId],
    ) -> Option<Millis> {
        let since = self.absent.get(&node)?.since;
        let timeout = cut_off.0;
        let stopped = if witnesses.is_empty() {
            Some(since.0 + timeout)
        } else {
            let lease_held = witnesses.iter().filter_map(|node| self.present.get(node)?.lease_held);
            let deadlines = lease_held.filter_map(|lease_held| {
                let begin = since.0.max(lease_held.from.0);
                (lease_held.to.0 >= begin + timeout).then_some(begin + timeout)
            });
            deadlines.min()
        };
        let is_early = muster_model::seeded_bug("give_up_early");
        let stopped = if is_early { Some(since.0) } else { stopped };
        let margin = if is_early { 0 } else { timeout / CLOCK_DRIFT_DIVISOR + STOP_MARGIN.0 };
        stopped.map(|at| Millis(at + margin))
    }
}

#[cfg(test)]
mod tests;
