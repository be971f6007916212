//! The messages between the leader and agents that run an all-reduce over a set of nodes, in two
//! rounds.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{JobId, Uid};
use crate::time::Millis;

/// Timeout for checking a node's GPUs on their own, and separately for connecting and running.
pub const NCCL_TIMEOUT: Millis = Millis(60_000);

/// A request to an agent. The response is a [`Reply`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Round {
    /// Check the node's GPUs on their own, and respond with [`Listening`].
    Listen {
        /// Identifies the all-reduce. Only its nodes know the token, and they authenticate each
        /// other with it.
        token: Uid,
        /// The job whose GPUs take part. Without a job, the free GPUs do.
        job: Option<JobId>,
        /// Whether the process gets the variables of the job, whose replicas are ready.
        #[serde(rename = "extended")]
        with_job_variables: bool,
    },
    /// Run the all-reduce, and respond with the bus bandwidth in bytes per second, or 0 for a
    /// single rank.
    Run(Plan),
    /// End the node's process, and respond with `()` once its GPUs are free.
    Cancel { token: Uid },
}

/// The response to a [`Round`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply<T> {
    Ok(T),
    /// A failure that any node of the ring may have caused.
    Err(String),
    /// A GPU of this node has failed while no other node took part.
    FaultyGpu(String),
    /// The result is wrong, which any node of the ring may have caused.
    WrongSums(String),
    /// NCCL has rejected the nodes' settings, which says nothing about their hardware.
    Misconfigured(String),
}

/// A node that is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listening {
    /// The address to which the previous node in the ring connects.
    pub address: SocketAddr,
    /// How many GPUs can take part.
    pub gpus: u32,
    /// An `ncclUniqueId`, if the node has usable GPUs. It is valid only while the process that
    /// created it lives.
    pub nccl_id: Vec<u8>,
    /// The result of `ncclGetVersion`, if the node has usable GPUs. All ranks of a communicator
    /// need the same version.
    pub nccl_version: Option<u32>,
    /// Why some of the node's GPUs do not take part, or which network NCCL uses.
    pub note: Option<String>,
}

/// A node's place in the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// As in [`Round::Listen`].
    pub token: Uid,
    pub position: u32,
    /// How many nodes there are.
    pub size: u32,
    /// The address of the next node in the ring.
    pub next: SocketAddr,
    /// Timeout for receiving data from a neighbour.
    pub timeout: Millis,
    /// The NCCL ranks of the node, if all nodes have GPUs.
    pub nccl: Option<NcclPlan>,
}

/// A node's place in a communicator with a rank for each GPU.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NcclPlan {
    /// The first node's `ncclUniqueId`.
    pub id: Vec<u8>,
    /// The rank of its first GPU.
    pub first_rank: u32,
    /// How many GPUs there are in all.
    pub ranks: u32,
    /// Always true. Ranks of the previous release repeat their measurement only then.
    pub repeat: bool,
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
    /// Returns the time after which the node's process is killed.
    pub fn limit(&self) -> Millis {
        let nccl = self.nccl.as_ref().map_or(0, |_| NCCL_TIMEOUT.0);
        Millis(self.timeout.0.saturating_mul(3).saturating_add(nccl))
    }
}
