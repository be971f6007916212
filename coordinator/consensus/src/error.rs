//! Errors for the requests that a driver makes of a node.

use thiserror::Error as ThisError;

use crate::ids::{Index, MemberId, Position};

/// The reason why a proposal was rejected. The log is unchanged, so retrying is safe.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum ProposeError {
    /// Only the leader proposes.
    #[error("this member is not the leader{}", leader_hint(*leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<MemberId>,
    },
    /// Larger than [`crate::Config::max_entry_bytes`].
    #[error("a proposal of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The combined size of data and context.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// An entry without data and context would be indistinguishable from a new leader's first
    /// entry.
    #[error("a proposal needs data or a context")]
    Empty,
    /// The leader accepts no proposals during a leadership transfer.
    #[error("leadership is being handed to member {to}; try again shortly")]
    Transferring {
        /// The next leader.
        to: MemberId,
    },
    /// Too much data is waiting to be committed.
    #[error("{waiting} bytes of proposals wait to be committed already; try again later")]
    Busy {
        /// The size of the uncommitted data in bytes.
        waiting: usize,
    },
    /// The node stopped because a write was not completed.
    #[error("this node has stopped")]
    Stopped,
}

/// Why a membership change was not put into the log.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum ChangeError {
    /// The change was rejected for a reason that applies to all proposals.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// One change at a time (Raft thesis, section 4.1): an earlier one, or an entry from before
    /// this leader's election, is not applied yet.
    #[error(
        "an earlier membership change may still be under way; try again when entry {until} is \
         applied"
    )]
    Pending {
        /// The index that must be applied first.
        until: Index,
    },
    /// The change is invalid for the current membership.
    #[error("the membership cannot change like this: {0}")]
    Impossible(String),
}

/// Why a linearizable read cannot be started.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum ReadError {
    /// Only the leader knows what is committed.
    #[error("this member is not the leader{}", leader_hint(*leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<MemberId>,
    },
    /// A new leader does not know what is committed until its first entry is (Raft thesis,
    /// section 6.4).
    #[error("the leader has just been elected and cannot serve reads yet; try again shortly")]
    NotYet,
    /// The node stopped because a write was not completed.
    #[error("this node has stopped")]
    Stopped,
}

/// The reason why a leadership transfer or a campaign was not started.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum ElectionError {
    /// Only the leader can transfer leadership.
    #[error("this member is not the leader{}", leader_hint(*leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<MemberId>,
    },
    /// Only a voter can lead.
    #[error("member {0} has no vote, so it cannot lead")]
    NotVoter(MemberId),
    /// A pending write must complete first.
    #[error("pending log writes must be durable before this member can campaign")]
    WritePending,
    /// The node stopped because a write was not completed.
    #[error("this node has stopped")]
    Stopped,
}

/// Why the log cannot be compacted to an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ThisError)]
#[error("cannot compact to {to}: the log is only applied up to {applied}")]
pub struct CompactError {
    /// The requested index.
    pub to: Index,
    /// The last entry delivered for applying.
    pub applied: Index,
}

/// Why a snapshot cannot be sent to followers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ThisError)]
#[error(
    "the snapshot at {at} is outside the applied log ({base} to {applied}), so followers could not \
     continue from it"
)]
pub struct SupplySnapshotError {
    /// The position of the snapshot.
    pub at: Position,
    /// The earliest position from which a follower can continue.
    pub base: Position,
    /// The last entry delivered for applying.
    pub applied: Index,
}

fn leader_hint(leader: Option<MemberId>) -> String {
    leader.map_or_else(
        || "; no leader is known at the moment".to_owned(),
        |leader| format!("; member {leader} is"),
    )
}
