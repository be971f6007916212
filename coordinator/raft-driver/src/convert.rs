//! Conversions between consensus types and store types.

use muster_consensus as raft;
use muster_store::{Entry, HardState};

pub(crate) fn to_hard_state(state: raft::HardState) -> HardState {
    HardState {
        term: state.term,
        vote: state.vote.map_or(0, |member| member.0),
        commit: state.commit,
    }
}

/// Entry kinds as stored in the log. Numbers must never be reused.
const KIND_DATA: u8 = 0;
const KIND_MEMBERSHIP: u8 = 1;

pub(crate) fn to_entry(entry: &raft::Entry) -> Entry {
    Entry {
        index: entry.index,
        term: entry.term,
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
        index: entry.index,
        term: entry.term,
        kind: if entry.kind == KIND_MEMBERSHIP {
            raft::EntryKind::Membership
        } else {
            raft::EntryKind::Data
        },
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}
