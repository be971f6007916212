//! The scheduler's output: the actions that it proposes, and the outlook of the jobs that still
//! wait.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{Attempt, JobId, NodeId, Rank};
use crate::queues::{FlavorName, QueueName};
use crate::resources::ResourceName;
use crate::taint::Toleration;
use crate::time::{Millis, Timestamp};
use crate::view::Nomination;
use crate::wait::Wait;

/// A proposal of the scheduler. The state machine checks it again before it is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Admits a waiting gang to its queue and binds it to nodes in one step, so that quota is never
    /// granted without room.
    Bind(Placement),
    /// Gives a gang under repair the slots of all its ranks, including those that it keeps.
    Rebind(Placement),
    /// Starts further independent replicas, one on each slot.
    Extend(Placement),
    /// Restarts a running elastic gang, because there is room for more of it.
    Grow { job: JobId, attempt: Attempt },
    /// Queues a gang again that cannot be repaired.
    Requeue { job: JobId, attempt: Attempt },
    /// Stops a job whose queue is being drained, and queues it again.
    Evict { job: JobId, attempt: Attempt },
    /// Stops the victims, all or none, and holds their room for the job.
    Preempt { job: JobId, attempt: Attempt, victims: Vec<Victim>, nomination: Nomination },
    /// Raises the time limit under which a job runs in a queue. `None` removes the limit.
    RaiseTimeLimit { job: JobId, attempt: Attempt, queue: Option<QueueName>, limit: Option<Millis> },
}

/// Where the replicas of a job go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub job: JobId,
    /// As in [`crate::JobView::attempt`].
    pub attempt: Attempt,
    /// The slot of each rank, in rank order.
    pub slots: Vec<Slot>,
    pub admission: Admission,
}

/// The place of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Slot {
    pub node: NodeId,
    /// For a fraction of a GPU: replicas of a node with the same number share one device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_gpu: Option<u16>,
}

impl From<NodeId> for Slot {
    fn from(node: NodeId) -> Self {
        Self { node, shared_gpu: None }
    }
}

/// The terms under which a job holds resources.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Admission {
    /// The ClusterQueue that is charged, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueName>,
    /// The flavor under which each resource is charged.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flavors: BTreeMap<ResourceName, FlavorName>,
    pub priority: i32,
    /// The limit of the job's running time that the queue imposes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<Millis>,
    /// The tolerations that the flavors add to the job's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// The flavors of each role in rank order, if they differ. They take precedence over `flavors`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub role_flavors: Vec<RoleFlavors>,
}

/// The flavors of one role. A rank identifies it, because the scheduler may see a role in parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleFlavors {
    pub first_rank: Rank,
    pub flavors: BTreeMap<ResourceName, FlavorName>,
}

impl Admission {
    /// The flavor under which each resource of a rank is charged.
    pub fn flavors_of(&self, rank: Rank) -> &BTreeMap<ResourceName, FlavorName> {
        let role = self.role_flavors.iter().rfind(|role| role.first_rank <= rank);
        role.map_or(&self.flavors, |role| &role.flavors)
    }

    /// Whether both are charged to the same queue and flavors.
    pub fn has_same_quota(&self, other: &Self) -> bool {
        self.queue == other.queue
            && self.flavors == other.flavors
            && self.role_flavors == other.role_flavors
    }
}

/// A job that gives up resources for another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Victim {
    pub job: JobId,
    pub attempt: Attempt,
    /// The ranks that an elastic gang or an array gives up. If empty, the whole job is stopped.
    pub ranks: Vec<Rank>,
    pub cause: PreemptionCause,
}

/// Why a job is preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PreemptionCause {
    /// The preemptor has a higher priority.
    Priority,
    /// The preemptor's queue takes back quota that it had lent.
    Reclaim,
    /// The victim's queue or user has more than its fair share.
    FairShare,
    /// The victim is preemptible, or an elastic gang above its minimum.
    Opportunistic,
    /// The victim moves to other nodes, so that free fragments join.
    Consolidation,
}

/// The outlook of a waiting job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    pub cause: Wait,
    /// The position in line, from 1. A job that waits for something other than resources has none.
    pub position: Option<u32>,
    /// The first few jobs that are ahead.
    pub ahead: Vec<JobId>,
    /// When the job starts if every job before it runs to its time limit, where that is known.
    pub estimated_start: Option<Timestamp>,
    /// The ClusterQueue in which the job waits, if any.
    pub queue: Option<QueueName>,
    pub priority: i32,
}
