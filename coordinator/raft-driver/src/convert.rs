//! Conversions between consensus types and store types; neither crate depends on the other.

use muster_consensus as raft;
use muster_store::{Entry, HardState, Position};

pub(crate) fn to_position(at: raft::Position) -> Position {
    Position::new(muster_store::Index(at.index.0), muster_store::Term(at.term.0))
}

pub(crate) fn from_position(at: Position) -> raft::Position {
    raft::Position::new(raft::Index(at.index.0), raft::Term(at.term.0))
}

pub(crate) fn to_hard_state(state: raft::HardState) -> HardState {
    HardState {
        term: muster_store::Term(state.term.0),
        vote: state.vote.map_or(0, |member| member.0),
        commit: muster_store::Index(state.commit.0),
    }
}

/// Entry kinds as stored in the log. Numbers must never be reused.
const KIND_DATA: u8 = 0;
const KIND_MEMBERSHIP: u8 = 1;

pub(crate) fn to_entry(entry: &raft::Entry) -> Entry {
    Entry {
        index: muster_store::Index(entry.index.0),
        term: muster_store::Term(entry.term.0),
        kind: match entry.kind {
            raft::EntryKind::Data => KIND_DATA,
            raft::EntryKind::Membership => KIND_MEMBERSHIP,
        },
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}

pub(crate) fn from_entry(entry: &Entry) -> raft::Entry {
    raft::Entry {
        index: raft::Index(entry.index.0),
        term: raft::Term(entry.term.0),
        kind: if entry.kind == KIND_MEMBERSHIP {
            raft::EntryKind::Membership
        } else {
            raft::EntryKind::Data
        },
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}
