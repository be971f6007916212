//! The scheduler's input: nodes, and the jobs that wait for them or hold them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::gang::{RoleIndex, RoleName};
use crate::ids::{Attempt, JobId, NodeId, Rank};
use crate::names::{Namespace, NodeName};
use crate::node_rules::{NodeFacts, NodeRules, Obstacle};
use crate::plan::{Admission, Slot};
use crate::resources::Resources;
use crate::scheduling::{SchedulingPolicy, TopologyRequest};
use crate::taint::Taint;
use crate::time::{Millis, Timestamp};
use crate::user::UserName;
use crate::wait::Wait;

/// A node as the scheduler sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    pub id: NodeId,
    pub name: NodeName,
    pub labels: BTreeMap<String, String>,
    /// Its total resources.
    pub capacity: Resources,
    /// Whether its agent is reachable and has a session.
    pub usable: bool,
    /// Whether it is cordoned.
    pub cordoned: bool,
    pub taints: Vec<Taint>,
}

/// A job that waits for resources, holds some, or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobView {
    pub id: JobId,
    /// The current attempt. An action is refused if the attempt has changed since.
    pub attempt: Attempt,
    pub namespace: Namespace,
    pub user: UserName,
    /// The job's place in line, which evictions and preemptions do not change.
    pub submitted: Timestamp,
    pub policy: SchedulingPolicy,
    /// The roles in rank order, each with its minimum number of replicas.
    pub roles: Vec<RoleView>,
    /// How many more replicas of the last role an elastic gang takes if there is room.
    pub optional: u32,
    pub demand: Demand,
    /// The replicas that hold resources, in rank order.
    pub placed: Vec<PlacedReplica>,
    /// The terms under which `placed` is held, if they are recorded.
    pub admission: Option<Admission>,
    /// Whether the gang is stopping and will then release all of `placed`.
    pub is_releasing: bool,
    /// The running time that the job itself asks for at most, over all its placements.
    pub time_limit: Option<Millis>,
    /// The running time of earlier placements.
    pub earlier_run_time: Millis,
    /// Whether the gang, or an index of the array, was preempted and has not started again.
    pub was_preempted: bool,
    /// The set, if the job is a replica of a service. Such a job is not expected to end, and its
    /// queue does not limit its time.
    pub service_set: Option<Box<str>>,
    pub saving: Saving,
    /// The room that preemptions are freeing for this job.
    pub nomination: Option<Nomination>,
    pub indexes: Indexes,
    /// The running time that an admin has allowed the job, whatever the limits of its queue.
    pub granted_time_limit: Option<Millis>,
}

/// What the scheduler knows about the indexes of an array. It is the default for other jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Indexes {
    /// How many indexes have yet to start, including those that `parallelism` holds back.
    pub waiting: u32,
    pub parallelism: u32,
    /// When the newest index was placed, even if it has ended since.
    pub last_start: Option<Timestamp>,
    /// The terms of the placed indexes that do not run under [`JobView::admission`].
    pub admissions: BTreeMap<Rank, Admission>,
}

impl JobView {
    /// The terms under which a replica of `placed` is held.
    pub fn admission_of(&self, rank: Rank) -> Option<&Admission> {
        self.indexes.admissions.get(&rank).or(self.admission.as_ref())
    }
}

/// What a job needs from the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Demand {
    /// The job needs nothing more.
    Satisfied,
    /// The job waits for something other than resources, and holds nobody back.
    Blocked(Wait),
    /// All replicas must be placed at once.
    Gang,
    /// A stopped gang keeps `placed` and needs slots for its other ranks. An elastic gang takes
    /// what fits, down to `min_size` ranks. The first `replaceable` ranks existed before and may
    /// use hot spares.
    Repair { min_size: u32, max_size: u32, replaceable: u32 },
    /// A running elastic gang would restart to use more of its optional replicas.
    Growth,
    /// Up to this many independent replicas of the only role can start, each as soon as it fits.
    Replicas(u32),
}

/// How much work a job loses when it is preempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Saving {
    /// The job is not known to save, so it loses everything since it was placed.
    Unknown,
    /// The job loses the work since this checkpoint.
    Since(Timestamp),
    /// The job saves through its barrier when it is told to stop.
    OnRequest,
}

/// A replica that holds resources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacedReplica {
    pub rank: Rank,
    pub role: RoleIndex,
    pub slot: Slot,
    /// When the replica's gang was placed, or the replica itself if it is independent.
    pub since: Timestamp,
    /// Whether the replica is stopping and will then release its slot, as when its gang shrinks.
    pub is_releasing: bool,
}

/// Room that is held for a job while its victims stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nomination {
    /// The slot of each rank, in rank order.
    pub slots: Vec<Slot>,
    pub admission: Admission,
    pub since: Timestamp,
}

/// The replicas of one role of a gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleView {
    pub name: RoleName,
    pub replicas: u32,
    /// The resources of each replica.
    pub request: Resources,
    /// The thousandths of one shared GPU that each replica needs besides `request`, or 0.
    pub gpu_share: u16,
    pub rules: NodeRules,
    /// Whether the replicas share a node only if there is no other.
    pub spread: bool,
    pub topology: Option<TopologyRequest>,
}

impl NodeView {
    /// Why no gang can use the node now.
    pub fn closed(&self) -> Option<Obstacle> {
        match (self.usable, self.cordoned) {
            (false, _) => Some(Obstacle::Unreachable),
            (true, true) => Some(Obstacle::Cordoned),
            (true, false) => None,
        }
    }

    /// The properties that scheduling constraints refer to.
    pub fn facts(&self) -> NodeFacts<'_> {
        NodeFacts { name: &self.name, labels: &self.labels, taints: &self.taints }
    }
}
