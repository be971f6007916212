//! Validation of peer messages before they reach Raft.
//!
//! The `raft` crate treats an impossible message as a bug and panics. Peers are authenticated, but
//! a peer with a damaged disk, a lost log or an old version must not crash this process. Every
//! message is therefore checked against the rules that a correct peer follows:
//!
//! - It is of a type that members exchange, is addressed to this member, and has a sender and a
//!   term. Proposals, reads and transfers are never forwarded, and snapshots are never requested.
//! - The entries of an append are contiguous, follow the stated position, and have non-decreasing
//!   terms.
//! - It does not refer to entries beyond the end of the receiver's log.
//! - A snapshot has a valid membership.
//!
//! The votes, match indexes and commit indexes in a message are **trusted**. Raft does not tolerate
//! Byzantine faults, so peers must authenticate (mutual TLS).

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self as pb, MessageType};
use raft::{RawNode, StateRole};
use thiserror::Error as ThisError;

use crate::ids::{Index, MemberId};
use crate::log::MemoryLog;
use crate::membership::{Membership, decode_change};
use crate::wire;

/// Upper bound for terms and indexes. The margin keeps sums from overflowing.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;

/// The reason why a peer message was rejected. The node is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum Error {
    /// The message is too large and was not decoded.
    #[error("a message of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size of the message.
        bytes: usize,
        /// [`crate::Config::max_receive_bytes`].
        limit: usize,
    },
    /// The bytes do not decode, or no correct peer sends such a message.
    #[error("malformed peer message: {0}")]
    Malformed(&'static str),
    /// The message reached the wrong member, so addresses and member IDs are mixed up.
    #[error("a message for member {to} from member {from} arrived here: check the peer addresses")]
    Misdelivered {
        /// The intended recipient.
        to: MemberId,
        /// The sender of the message.
        from: MemberId,
    },
    /// A response came from a node that is not, or is no longer, a member.
    #[error("a response came from node {0}, which is not a member")]
    NotAMember(MemberId),
    /// The leader believes that this member stores entries that it does not have.
    #[error(
        "the leader says that this member holds entry {commit}, but its log ends at {last}: \
         acknowledged entries were lost; remove this member, empty its directory and add it again"
    )]
    LogLost {
        /// The commit index that the leader sent.
        commit: Index,
        /// The last entry.
        last: Index,
    },
    /// Votes are counted only while no write is pending. This is as harmless as a lost message.
    #[error("a vote arrived while a write was pending")]
    WritePending,
    /// The node stopped because a write was not completed.
    #[error("this node has stopped")]
    Stopped,
}

/// Decodes a message and runs the checks that do not depend on the node's state.
pub(crate) fn decode(bytes: &Bytes, limit: usize) -> Result<pb::Message, Error> {
    if bytes.len() > limit {
        return Err(Error::TooLarge { bytes: bytes.len(), limit });
    }
    wire::check_message(bytes).map_err(Error::Malformed)?;
    let message = pb::Message::parse_from_carllerche_bytes(bytes)
        .map_err(|_| Error::Malformed("the bytes do not decode"))?;
    check_form(&message).map_err(Error::Malformed)?;
    Ok(message)
}

/// Checks a decoded message against the state of the receiving node.
pub(crate) fn check(node: &RawNode<MemoryLog>, message: &pb::Message) -> Result<(), Error> {
    let raft = &node.raft;
    let from = MemberId(message.from);
    if message.to != raft.id || message.from == raft.id {
        return Err(Error::Misdelivered { to: MemberId(message.to), from });
    }

    let is_current = message.term >= raft.term;
    match message.get_msg_type() {
        MessageType::MsgHeartbeat if is_current => {
            let last = raft.raft_log.last_index();
            if message.commit > last {
                return Err(Error::LogLost { commit: Index(message.commit), last: Index(last) });
            }
        }
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
            if raft.prs().get(message.from).is_none() {
                return Err(Error::NotAMember(from));
            }
            let is_leader_of_term = message.term == raft.term && raft.state == StateRole::Leader;
            if is_leader_of_term && !message.reject && message.index > raft.raft_log.last_index() {
                return Err(Error::Malformed("acknowledges entries that were never sent"));
            }
        }
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
            if raft.prs().get(message.from).is_none() {
                return Err(Error::NotAMember(from));
            }
            // Raft asserts that a new leader's log is durable, which holds once its vote requests
            // have been sent. A response that arrives before then cannot be for this election.
            if !is_log_durable(node) {
                return Err(Error::WritePending);
            }
        }
        MessageType::MsgTimeoutNow if is_sole_voter(node) && !is_log_durable(node) => {
            return Err(Error::WritePending);
        }
        _ => {}
    }

    Ok(())
}

/// Returns whether everything in Raft's log is durable.
pub(crate) fn is_log_durable(node: &RawNode<MemoryLog>) -> bool {
    let log = &node.raft.raft_log;
    log.unstable_snapshot().is_none() && log.persisted == log.last_index()
}

/// Returns whether this member is the only voter, counting both halves of a joint membership.
pub(crate) fn is_sole_voter(node: &RawNode<MemoryLog>) -> bool {
    let raft = &node.raft;
    raft.promotable() && raft.prs().conf().voters().ids().iter().all(|id| id == raft.id)
}

/// Checks the rules that do not depend on the receiver's state.
fn check_form(message: &pb::Message) -> Result<(), &'static str> {
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    if numbers.iter().any(|number| *number > MAX_TERM_OR_INDEX) {
        return Err("a term or index is out of range");
    }
    if message.from == 0 || message.term == 0 {
        return Err("no sender or no term");
    }

    if message.request_snapshot != 0 || message.priority != 0 || message.deprecated_priority != 0 {
        return Err("a feature that members do not use");
    }
    if message.get_msg_type() != MessageType::MsgSnapshot && message.snapshot.is_some() {
        return Err("a snapshot in a message that carries none");
    }
    if message.get_msg_type() != MessageType::MsgAppend && !message.entries.is_empty() {
        return Err("entries in a message that carries none");
    }

    match message.get_msg_type() {
        MessageType::MsgAppend => check_append(message),
        MessageType::MsgSnapshot => check_snapshot(message),
        MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgTimeoutNow
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => Ok(()),
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => Err("a message type that members do not exchange"),
    }
}

fn check_append(message: &pb::Message) -> Result<(), &'static str> {
    // Raft reads "term 0" at any index beyond the log, so that such a message would match there.
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err("an append after an impossible position");
    }
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in message.get_entries() {
        if entry.index != index + 1 || entry.index > MAX_TERM_OR_INDEX {
            return Err("entries that are not contiguous");
        }
        if entry.term < term || entry.term == 0 || entry.term > message.term {
            return Err("entries with inconsistent terms");
        }
        match entry.get_entry_type() {
            pb::EntryType::EntryNormal => {}
            pb::EntryType::EntryConfChangeV2 if decode_change(&entry.data).is_some() => {}
            _ => return Err("a membership entry that does not decode"),
        }
        (index, term) = (entry.index, entry.term);
    }
    Ok(())
}

fn check_snapshot(message: &pb::Message) -> Result<(), &'static str> {
    let meta = message.get_snapshot().get_metadata();
    if meta.index == 0
        || meta.index > MAX_TERM_OR_INDEX
        || meta.term == 0
        || meta.term > message.term
    {
        return Err("a snapshot at an impossible position");
    }
    let state = meta.get_conf_state();
    let membership = Membership::from_raft(state);
    if membership.voters.is_empty() || membership.validate().is_err() {
        return Err("a snapshot with an impossible membership");
    }
    // Raft's lists may contain duplicates, which the conversion to sets drops.
    if membership.to_raft().compute_size() != state.compute_size() {
        return Err("a snapshot that names a member twice");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
