//! The status of a node.

use raft::{RawNode, StateRole};

use crate::ids::{Index, MemberId, Term};
use crate::log::MemoryLog;
use crate::membership::Membership;

/// A member's Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Collects pre-votes to learn whether it could win an election, without raising its term.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Replicates the log to the other members.
    Leader,
}

/// Role, term and leader: what changes with an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    /// This member's role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The current leader, if known.
    pub leader: Option<MemberId>,
}

/// A detailed status report, for operators and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The ID of this member.
    pub id: MemberId,
    /// Role, term and leader.
    pub leadership: Leadership,
    /// The membership as of the last delivered entry.
    pub membership: Membership,
    /// The first entry in memory.
    pub first: Index,
    /// The last entry, durable or not.
    pub last: Index,
    /// The last entry that is durable here.
    pub durable: Index,
    /// The last entry known to be committed.
    pub commit: Index,
    /// The last entry delivered for applying.
    pub applied: Index,
    /// The target of the leadership transfer in progress.
    pub transferring: Option<MemberId>,
    /// The replication progress of the other members, ordered by ID. Empty unless this member
    /// leads.
    pub peers: Vec<PeerStatus>,
}

/// What a leader knows about another member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerStatus {
    /// The ID of the member.
    pub id: MemberId,
    /// The last entry known to be durable there.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// Whether a message from it arrived within the shortest election timeout.
    pub active: bool,
}

impl Leadership {
    pub(crate) fn of(raw: &RawNode<MemoryLog>) -> Self {
        let role = match raw.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        Self { role, term: Term(raw.raft.term), leader: MemberId::some(raw.raft.leader_id) }
    }
}

impl Status {
    /// `is_active` returns whether a member has sent a message recently.
    pub(crate) fn of(raw: &RawNode<MemoryLog>, is_active: impl Fn(MemberId) -> bool) -> Self {
        let raft = &raw.raft;
        let log = &raft.raft_log;
        let leadership = Leadership::of(raw);
        let mut peers = Vec::new();
        if leadership.role == Role::Leader {
            peers = raft
                .prs()
                .iter()
                .filter(|(id, _)| **id != raft.id)
                .map(|(id, progress)| PeerStatus {
                    id: MemberId(*id),
                    matched: Index(progress.matched),
                    next: Index(progress.next_idx),
                    active: is_active(MemberId(*id)),
                })
                .collect();

            // Raft keeps its peers in a hash map.
            peers.sort_unstable_by_key(|peer| peer.id);
        }

        Self {
            id: MemberId(raft.id),
            leadership,
            membership: Membership::from_raft(&raft.prs().conf().to_conf_state()),
            first: Index(log.first_index()),
            last: Index(log.last_index()),
            durable: Index(log.persisted),
            commit: Index(log.committed),
            applied: Index(log.applied),
            transferring: raft.lead_transferee.map(MemberId),
            peers,
        }
    }
}
