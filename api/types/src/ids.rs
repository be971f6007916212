//! Ids, each with its own type.

use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize,
            Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl $name {
            /// The next id.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// A job, numbered by the replicated state in the order of creation; never reused.
    JobId(u64)
);
number_id!(
    /// A node, numbered by the replicated state at its first registration; never reused.
    NodeId(u32)
);
number_id!(
    /// A member of the replicated coordinator; never reused.
    MemberId(u64)
);
number_id!(
    /// One placement of a gang on nodes. A new placement is a new attempt; a job has at most one
    /// live attempt.
    Attempt(u32)
);
number_id!(
    /// One opening of a gang's rendezvous: all its ranks start together in a generation and end
    /// together with it. Counts up over the whole life of a job, across attempts.
    Generation(u32)
);
number_id!(
    /// A replica's place in its gang, 0 .. replicas. It is the node rank of torchrun and, with one
    /// process per replica, the rank of `torch.distributed`.
    Rank(u32)
);
number_id!(
    /// An event, numbered by the replicated state.
    EventId(u64)
);
number_id!(
    /// The index of a training process within its gang: the rank of `torch.distributed`.
    ProcessRank(u32)
);
number_id!(
    /// A step of a training, as its program counts them.
    TrainingStep(u64)
);
number_id!(
    /// A request for a checkpoint, numbered within its job.
    SaveId(u64)
);
number_id!(
    /// A quorum of a torchft lighthouse. Ids increase, may have gaps, and are never reused.
    QuorumId(u64)
);

/// One replica of one job's gang.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{job}/{rank}")]
pub struct ReplicaId {
    /// The job that the replica belongs to.
    pub job: JobId,
    /// Its place in the gang.
    pub rank: Rank,
}

/// Part of every order to an agent and every report from it. Messages with an older fence than the
/// gang's are dropped.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Fence {
    /// The placement.
    pub attempt: Attempt,
    pub generation: Generation,
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a{}g{}", self.attempt, self.generation)
    }
}

/// Identifies a mutating request, so that a retry is applied once and gets the first result. A
/// random UUIDv4 from the client.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{_0:016x}{_1:016x}")]
pub struct RequestId(pub u64, pub u64);

impl RequestId {
    /// From the client's 128 bits.
    pub fn from_u128(bits: u128) -> Self {
        Self((bits >> 64) as u64, bits as u64)
    }
}

/// An object's uid, as in Kubernetes: never reused. The leader generates it and puts it into the
/// command.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct Uid(pub String);

/// The key of a stored object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectKey {
    /// The resource with its group: `configmaps`, `trainingruntimes.trainer.kubeflow.org`.
    pub resource: String,
    /// The namespace; empty for cluster-scoped resources.
    pub namespace: String,
    pub name: String,
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.namespace {
            "" => write!(f, "{} {:?}", self.resource, self.name),
            namespace => write!(f, "{} {:?} in namespace {namespace}", self.resource, self.name),
        }
    }
}
