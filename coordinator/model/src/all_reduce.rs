//! What the leader and agents say to each other to run an all-reduce over some nodes, in two rounds.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{JobId, Uid};
use crate::time::Millis;

/// How long NCCL may take to load, and again to connect and run.
pub const NCCL_WITHIN: Millis = Millis(60_000);

/// A question to an agent. The answer is a `Result` with a sentence as its error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Round {
    /// Get ready, and answer [`Listening`].
    Listen {
        /// Names the all-reduce. Only its nodes know it, and show it to each other.
        token: Uid,
        /// A job whose GPUs take part, besides those that are free.
        job: Option<JobId>,
    },
    /// Run it, and answer the bus bandwidth in bytes a second; 0 for a single rank.
    Run(Plan),
}

/// A node that is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// Where the node before it connects.
    pub address: SocketAddr,
    /// How many GPUs can take part.
    pub gpus: u32,
    /// If any can: an `ncclUniqueId`, which only works while the process that made it lives.
    pub nccl_id: Vec<u8>,
    /// Why GPUs that are there do not take part.
    pub note: Option<String>,
}

/// A node's place in the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// As in [`Round::Listen`].
    pub token: Uid,
    /// Its position.
    pub position: u32,
    /// How many nodes there are.
    pub size: u32,
    /// The node after it.
    pub next: SocketAddr,
    /// How long its neighbours may be silent.
    pub timeout: Millis,
    /// Its place among the GPUs, if all nodes have some.
    pub nccl: Option<NcclPlan>,
}

/// A node's place in a communicator with a rank for each GPU.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NcclPlan {
    /// That of the first node.
    pub id: Vec<u8>,
    /// The rank of its first GPU.
    pub first_rank: u32,
    /// How many GPUs there are in all.
    pub ranks: u32,
}

/// How fast an all-reduce was.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    /// How many nodes took part.
    pub nodes: u32,
    /// How many GPUs; 0 over TCP.
    pub gpus: u32,
    /// The bus bandwidth in bytes a second.
    pub bandwidth: u64,
}

impl Plan {
    /// After this time the node's process is killed.
    #[must_use]
    pub fn limit(&self) -> Millis {
        let nccl = self.nccl.as_ref().map_or(0, |_| NCCL_WITHIN.0);
        Millis(self.timeout.0.saturating_mul(3).saturating_add(nccl))
    }
}
