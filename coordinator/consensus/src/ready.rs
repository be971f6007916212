//! The work that a node gives its driver, in an order that the types enforce.
//!
//! A [`Ready`] borrows the node, so the node gets no input while the work is in progress. The
//! driver consumes it with [`Ready::persisted`] to confirm that the [`Write`] is durable; only that
//! call returns the work that must follow the write. If the write fails, the driver drops the
//! [`Ready`] instead. The node then stops as if it had crashed and must be restarted from disk.

use bytes::Bytes;
use raft::eraftpb as pb;

use crate::entry::{Committed, Entry, HardState, Payload, Snapshot};
use crate::ids::{Index, Position, ReadId, Term};
use crate::message::{Message, encode_all};
use crate::node::Node;
use crate::status::{Leadership, Role};

/// The state to make durable before calling [`Ready::persisted`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Write {
    /// A snapshot from the leader, which replaces the whole log and the application's state. Write
    /// it before the entries.
    pub snapshot: Option<Snapshot>,
    /// Entries to append. If the first overwrites an existing entry, all later existing entries are
    /// dropped too.
    pub entries: Vec<Entry>,
    /// The hard state, when it has changed.
    pub hard_state: Option<HardState>,
    /// Whether the write must be synced. If not, only the commit index has changed, and the write
    /// may be delayed, lost or skipped.
    pub sync: bool,
}

/// A read that may be answered now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadReady {
    /// The ID passed to [`Node::read_index`].
    pub id: ReadId,
    /// The read must be served from a state that has applied this index.
    pub index: Index,
}

/// Work for the driver. The crate documentation shows the order of the steps.
#[must_use = "dropping a Ready stops the node; call `persisted` when its write is durable"]
pub struct Ready<'n> {
    node: &'n mut Node,
    /// Raft's own `Ready`. [`Ready::persisted`] takes it.
    round: Option<raft::Ready>,
    messages: Vec<Message>,
    committed: Vec<Committed>,
    reads: Vec<ReadReady>,
    leadership: Option<Leadership>,
    write: Write,
    /// Messages that must not be sent before the write is durable.
    held: Vec<pb::Message>,
    /// Committed entries that wait because one of them changes the membership.
    deferred: Vec<pb::Entry>,
}

/// The work that may be done once the write is durable.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use = "messages must be sent and committed entries applied"]
pub struct Persisted {
    /// Messages to send.
    pub messages: Vec<Message>,
    /// Entries to apply, after those of [`Ready::take_committed`] and after any snapshot.
    pub committed: Vec<Committed>,
}

impl Write {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.snapshot.is_none() && self.entries.is_empty() && self.hard_state.is_none()
    }
}

impl<'n> Ready<'n> {
    /// Takes the node's pending work. The caller has checked that there is some.
    pub(crate) fn take(node: &'n mut Node) -> Self {
        let mut round = node.raw.ready();
        let hard_state = HardState::from_raft(&node.raw.raft.hard_state());
        let last = node.written;
        let new_vote = (hard_state.term, hard_state.vote) != (last.term, last.vote);
        let write = write(&round, (hard_state != last).then_some(hard_state));
        if write.hard_state.is_some() {
            node.written = hard_state;
        }

        let leadership = Leadership::of(&node.raw);
        let changed_leadership = (leadership != node.reported_leadership).then_some(leadership);
        node.reported_leadership = leadership;
        if leadership.role != Role::Leader {
            node.raw.mut_store().clear_snapshot_requests();
        }

        // Raft lets a leader send before writing, because its term is normally durable by then.
        // However, a sole voter with learners becomes leader in the same round that starts the
        // term. If it lost that term in a crash, it could use the term twice.
        let mut immediate = round.take_messages();
        let mut held = round.take_persisted_messages();
        if new_vote {
            held.splice(..0, immediate.drain(..));
        }

        let mut deferred = round.take_committed_entries();
        let mut committed = Vec::new();
        let is_data = |entry: &pb::Entry| entry.get_entry_type() == pb::EntryType::EntryNormal;
        if deferred.iter().all(is_data) {
            committed = deferred.drain(..).map(data_entry).collect();
        }

        let reads = round
            .take_read_states()
            .iter()
            .filter_map(|read| {
                let id = ReadId::from_context(&read.request_ctx)?;
                Some(ReadReady { id, index: Index(read.index) })
            })
            .collect();

        let messages = encode_all(immediate, node.config.max_message_bytes);
        Self {
            node,
            round: Some(round),
            messages,
            committed,
            reads,
            leadership: changed_leadership,
            write,
            held,
            deferred,
        }
    }

    /// Takes the messages that do not depend on the write. Send them before or during the write.
    pub fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }

    /// Takes the entries to apply, which are already durable. There are none when a snapshot is to
    /// be installed.
    pub fn take_committed(&mut self) -> Vec<Committed> {
        std::mem::take(&mut self.committed)
    }

    /// Takes the reads that may be answered.
    pub fn take_reads(&mut self) -> Vec<ReadReady> {
        std::mem::take(&mut self.reads)
    }

    /// Returns the role, term and leader, if any of them has changed.
    pub fn leadership(&self) -> Option<Leadership> {
        self.leadership
    }

    /// Returns the state to make durable.
    pub fn write(&self) -> &Write {
        &self.write
    }

    /// Confirms that the write is durable, or that it needed no sync.
    pub fn persisted(mut self) -> Persisted {
        let round = self.round.take().expect("only this method takes the round, and it takes self");
        let node = &mut *self.node;
        let log = node.raw.mut_store();
        let snapshot = round.snapshot();
        if !snapshot.is_empty() {
            let meta = snapshot.get_metadata();
            log.reset(Position::new(Index(meta.index), Term(meta.term)));
            node.membership_since = Index(meta.index);
        }
        node.raw.mut_store().append(round.entries());
        let mut after = node.raw.advance_append(round);
        let mut messages = std::mem::take(&mut self.held);
        messages.extend(after.take_messages());
        let mut entries = std::mem::take(&mut self.deferred);
        entries.extend(after.take_committed_entries());
        let committed = entries.into_iter().map(|entry| commit(node, entry)).collect();
        // The order matters: Raft leaves a joint membership when the entry that entered it is both
        // in effect and counted as applied.
        node.raw.advance_apply();
        node.step_down_if_not_voter();
        node.campaign_if_sole_voter();
        node.campaign_when_due();
        node.pin_timeout();
        Persisted { messages: encode_all(messages, node.config.max_message_bytes), committed }
    }
}

impl Drop for Ready<'_> {
    fn drop(&mut self) {
        if self.round.is_some() {
            self.node.stopped = true;
        }
    }
}

/// Collects what a round must make durable.
fn write(round: &raft::Ready, hard_state: Option<HardState>) -> Write {
    let snapshot = round.snapshot();
    let mut write = Write {
        snapshot: (!snapshot.is_empty()).then(|| Snapshot::from_raft(snapshot)),
        entries: round.entries().iter().map(Entry::from_raft).collect(),
        hard_state: None,
        sync: round.must_sync(),
    };
    // Raft does not report a commit index that advanced after the last round. Include it in the
    // next write so that the stored value does not lag for long.
    if round.hs().is_some() || !write.is_empty() {
        write.hard_state = hard_state;
    }
    write
}

/// Converts a committed entry, and applies it if it is a membership change.
fn commit(node: &mut Node, entry: pb::Entry) -> Committed {
    if entry.get_entry_type() == pb::EntryType::EntryNormal {
        return data_entry(entry);
    }
    node.change_membership(Index(entry.index), &entry.data);
    let payload = Payload::Membership { now: node.membership(), context: entry.context };
    Committed { index: Index(entry.index), term: Term(entry.term), payload }
}

fn data_entry(entry: pb::Entry) -> Committed {
    let index = Index(entry.index);
    let term = Term(entry.term);
    let data: Bytes = entry.data;
    let context: Bytes = entry.context;
    let payload = if data.is_empty() && context.is_empty() {
        Payload::Nothing
    } else {
        Payload::Data { data, context }
    };
    Committed { index, term, payload }
}
