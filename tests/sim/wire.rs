//! The messages between members, agents and clients.

use std::rc::Rc;

use muster_consensus::{Message, SnapshotMeta};
use muster_coordinator_core::Outcome;
use muster_model::{Fence, GangSpec, JobId, JobKey, ReplicaId, RequestId};
use muster_state::{Body, Digest, Index, RegisterNode, ReplicaOrder, ReplicaReport, State};

use crate::network::Address;

/// One session of one agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SessionId(pub(crate) u64);

/// Identifies one attempt of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ticket {
    pub(crate) client: usize,
    pub(crate) op: u64,
    pub(crate) attempt: u32,
}

/// The snapshot state that accompanies a Raft snapshot message.
pub(crate) type SnapshotData = (SnapshotMeta, Rc<State>);

/// A packet in flight.
#[derive(Debug, Clone)]
pub(crate) struct Packet {
    pub(crate) from: Address,
    pub(crate) to: Address,
    pub(crate) body: Payload,
}

/// The contents of a packet.
#[derive(Debug, Clone)]
pub(crate) enum Payload {
    /// A Raft message, with the sender's incarnation for reporting a snapshot's outcome.
    Raft {
        message: Message,
        snapshot_data: Option<SnapshotData>,
        incarnation: u64,
    },
    /// The process of the sender has died, and its machine closes its connections.
    Closed,
    ToMember(SessionId, ToMember),
    ToAgent(SessionId, ToAgent),
    /// An agent asks a member or another agent whether there is a leader. The answer repeats the
    /// round and the address.
    LeaderQuery {
        round: u64,
        address: String,
    },
    LeaderAnswer {
        round: u64,
        address: String,
        answer: muster_agent_core::LeaderStatus,
    },
    Ask(Ticket, Ask),
    Answer(Ticket, Answer),
}

/// A session message from an agent.
#[derive(Debug, Clone)]
pub(crate) enum ToMember {
    Hello(Box<RegisterNode>),
    Reports(Vec<ReplicaReport>),
    Beat(muster_agent_core::Heartbeat, Vec<muster_coordinator_core::SilentReplica>),
    /// The member addresses that the agent knows.
    Knows(Vec<String>),
}

/// A session message from a member.
#[derive(Debug, Clone)]
pub(crate) enum ToAgent {
    Welcome,
    Orders {
        full: bool,
        orders: Vec<AgentOrder>,
    },
    Members(Vec<String>),
    /// A keepalive.
    Beat,
    /// A heartbeat has reached a leader that a majority has confirmed since.
    Heard(u64),
    End {
        leader: Option<u64>,
    },
}

/// An order, or an instruction to remove whatever the agent has of a replica.
#[derive(Debug, Clone)]
pub(crate) enum AgentOrder {
    Order(ReplicaOrder),
    Clear(ReplicaId),
}

/// A client's request.
#[derive(Debug, Clone)]
pub(crate) enum Ask {
    Command { request: Option<RequestId>, body: Box<Body> },
    Read(Option<JobKey>),
}

/// The answer to a client's request.
#[derive(Debug, Clone)]
pub(crate) enum Answer {
    /// The outcome, and what the member had applied when it answered.
    Outcome(Outcome, Index),
    /// The result of a read.
    Read(Read),
    /// The member does not lead. Contains the leader, if known.
    NotLeader(Option<u64>),
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) index: Index,
    pub(crate) digest: Digest,
    pub(crate) job: Option<(JobId, Index, Box<GangSpec>)>,
}

/// A replica under one fence.
pub(crate) type Key = (ReplicaId, Fence);

impl Payload {
    /// Returns a label for the trace.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            Self::Raft { snapshot_data: None, .. } => "raft",
            Self::Raft { snapshot_data: Some(_), .. } => "raft with a snapshot",
            Self::Closed => "closed connections",
            Self::ToMember(_, ToMember::Hello(_)) => "hello",
            Self::ToMember(_, ToMember::Reports(_)) => "reports",
            Self::ToMember(_, ToMember::Beat(..)) | Self::ToAgent(_, ToAgent::Beat) => "beat",
            Self::ToMember(_, ToMember::Knows(_)) => "knows",
            Self::ToAgent(_, ToAgent::Members(_)) => "members",
            Self::ToAgent(_, ToAgent::Heard(_)) => "heard",
            Self::LeaderQuery { .. } => "question",
            Self::LeaderAnswer { .. } => "told",
            Self::ToAgent(_, ToAgent::Welcome) => "welcome",
            Self::ToAgent(_, ToAgent::Orders { full: true, .. }) => "all orders",
            Self::ToAgent(_, ToAgent::Orders { full: false, .. }) => "orders",
            Self::ToAgent(_, ToAgent::End { .. }) => "end of session",
            Self::Ask(..) => "request",
            Self::Answer(..) => "answer",
        }
    }

    /// Returns a number that distinguishes this packet from others of its kind.
    pub(crate) fn fingerprint(&self) -> u64 {
        match self {
            Self::Raft { message, .. } => {
                use std::hash::Hasher;
                let mut hash = crate::rng::StableHasher::default();
                hash.write(&message.bytes);
                hash.finish()
            }
            Self::Closed => 0,
            Self::ToMember(session, ToMember::Reports(reports)) => {
                session.0 ^ (reports.len() as u64) << 32
            }
            Self::ToAgent(session, ToAgent::Orders { orders, .. }) => {
                session.0 ^ (orders.len() as u64) << 32
            }
            Self::ToMember(session, _) | Self::ToAgent(session, _) => session.0,
            Self::LeaderQuery { round, .. } | Self::LeaderAnswer { round, .. } => *round,
            Self::Ask(ticket, _) | Self::Answer(ticket, _) => {
                ticket.op << 8 | u64::from(ticket.attempt)
            }
        }
    }
}
