//! Log entries, hard state and snapshots, independent of the `raft` crate's types.

use bytes::Bytes;
use raft::eraftpb as pb;

use crate::ids::{Index, MemberId, Position, Term};
use crate::membership::Membership;

/// The type of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryKind {
    /// A proposal of the application, or the empty entry of a new leader.
    Data,
    /// A membership change. Its data is private to this crate.
    Membership,
}

/// One log entry, as it is written to disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index in the log.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// The type of the entry.
    pub kind: EntryKind,
    /// The replicated bytes.
    pub data: Bytes,
    /// Opaque bytes replicated with the data. By convention they let a proposer recognize its own
    /// entry.
    pub context: Bytes,
}

/// Raft's persistent state (Raft paper, figure 2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The newest term this member has seen.
    pub term: Term,
    /// The member that it voted for in that term.
    pub vote: Option<MemberId>,
    /// Everything up to here is known to be committed. Only a hint: it may lag.
    pub commit: Index,
}

/// The log position and membership that a snapshot corresponds to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry whose effect the snapshot contains.
    pub at: Position,
    /// The membership as of that entry.
    pub membership: Membership,
}

/// A snapshot sent inside a Raft message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The snapshot's position and membership.
    pub meta: SnapshotMeta,
    /// The state, or a handle (a file name, a stream number) that the transport on both sides
    /// understands. Opaque to Raft.
    pub data: Bytes,
}

/// A committed entry. It is durable on a quorum and on this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The entry's index. Entries are delivered without gaps or duplicates.
    pub index: Index,
    /// The term of the leader that created it.
    pub term: Term,
    /// The content to apply.
    pub payload: Payload,
}

/// The content of a committed entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Nothing,
    /// Apply the data.
    Data {
        /// The replicated bytes.
        data: Bytes,
        /// The context passed with the proposal.
        context: Bytes,
    },
    /// A membership change, which this node has already applied.
    Membership {
        /// The membership from this entry on.
        now: Membership,
        /// The context passed with the proposal.
        context: Bytes,
    },
}

impl Entry {
    pub(crate) fn from_raft(entry: &pb::Entry) -> Self {
        let kind = match entry.get_entry_type() {
            pb::EntryType::EntryNormal => EntryKind::Data,
            pb::EntryType::EntryConfChange | pb::EntryType::EntryConfChangeV2 => {
                EntryKind::Membership
            }
        };
        Self {
            index: Index(entry.index),
            term: Term(entry.term),
            kind,
            data: entry.data.clone(),
            context: entry.context.clone(),
        }
    }

    pub(crate) fn to_raft(&self) -> pb::Entry {
        let mut entry = pb::Entry::default();
        entry.set_entry_type(match self.kind {
            EntryKind::Data => pb::EntryType::EntryNormal,
            EntryKind::Membership => pb::EntryType::EntryConfChangeV2,
        });
        entry.index = self.index.0;
        entry.term = self.term.0;
        entry.data = self.data.clone();
        entry.context = self.context.clone();
        entry
    }

    /// Returns the entry's index and term.
    pub fn position(&self) -> Position {
        Position::new(self.index, self.term)
    }
}

impl HardState {
    pub(crate) fn from_raft(state: &pb::HardState) -> Self {
        Self {
            term: Term(state.term),
            vote: MemberId::some(state.vote),
            commit: Index(state.commit),
        }
    }

    pub(crate) fn to_raft(self) -> pb::HardState {
        pb::HardState {
            term: self.term.0,
            vote: self.vote.map_or(0, |member| member.0),
            commit: self.commit.0,
            ..pb::HardState::default()
        }
    }
}

impl Snapshot {
    pub(crate) fn from_raft(snapshot: &pb::Snapshot) -> Self {
        let meta = snapshot.get_metadata();
        Self {
            meta: SnapshotMeta {
                at: Position::new(Index(meta.index), Term(meta.term)),
                membership: Membership::from_raft(meta.get_conf_state()),
            },
            data: snapshot.data.clone(),
        }
    }

    pub(crate) fn to_raft(&self) -> pb::Snapshot {
        let mut snapshot = pb::Snapshot { data: self.data.clone(), ..pb::Snapshot::default() };
        let meta = snapshot.mut_metadata();
        meta.index = self.meta.at.index.0;
        meta.term = self.meta.at.term.0;
        meta.set_conf_state(self.meta.membership.to_raft());
        snapshot
    }
}
