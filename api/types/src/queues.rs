//! The queues and priority classes that a cluster's owner has defined.

mod resolve;
mod wait;

use std::collections::BTreeMap;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::node_rules::LabelRule;
use crate::resources::{ResourceName, Resources};
use crate::taint::{Taint, Toleration};
use crate::time::Millis;

pub use resolve::{DEFAULT_QUEUE, Priority};
pub use wait::{QueueFault, QueueWait, show_amount};

/// The name of a ClusterQueue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct QueueName(pub String);

/// The name of a ResourceFlavor.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct FlavorName(pub String);

/// The name of a Cohort.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct CohortName(pub String);

/// Everything that the owner has configured. The default is a cluster without queues or classes.
///
/// Objects may refer to others that do not exist, because they are created and deleted in any
/// order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SchedulerConfig {
    pub queues: BTreeMap<QueueName, ClusterQueue>,
    /// The Cohort objects. A cohort also exists, without quota of its own, while something names
    /// it.
    pub cohorts: BTreeMap<CohortName, Member>,
    /// By namespace and name. No inner map is empty.
    pub local_queues: BTreeMap<String, BTreeMap<String, LocalQueue>>,
    pub flavors: BTreeMap<FlavorName, Flavor>,
    /// The node labels of each Topology, from the widest domain to the narrowest.
    pub topologies: BTreeMap<String, Vec<String>>,
    pub priority_classes: BTreeMap<String, PriorityClass>,
    pub workload_priority_classes: BTreeMap<String, PriorityClass>,
    /// The labels of the namespaces that have any.
    pub namespace_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// The CPU and memory that each node keeps for each of its free GPUs.
    pub gpu_headroom: Resources,
    /// How long a job runs before it can be preempted, if not the scheduler's default.
    pub min_run_time: Option<Millis>,
    /// The limits for the whole cluster.
    pub limits: Limits,
    /// Whether a job without a queue waits, instead of running outside all quotas.
    pub requires_queue: bool,
    /// The maintenance windows by name.
    pub maintenance_windows: BTreeMap<String, crate::maintenance::MaintenanceWindow>,
    pub long_jobs: Option<LongJobs>,
}

/// A limit for the GPUs that all long jobs of the cluster hold together. Preemptible jobs and the
/// replicas of services do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongJobs {
    /// A job is long if it has more than this time left when it starts, or no time limit.
    pub longer_than: Millis,
    pub max_gpus: u32,
}

/// A place in a tree of cohorts: what ClusterQueues and Cohorts have in common.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    pub parent: Option<CohortName>,
    pub groups: Vec<ResourceGroup>,
    /// The weight in thousandths. If any member of a tree has one, the tree uses fair sharing.
    pub weight: Option<u64>,
}

/// Resources that a job takes from the same flavor.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ResourceGroup {
    /// In order of preference. All have quotas for the same resources.
    pub flavors: Vec<FlavorQuotas>,
}

/// The quotas of one flavor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlavorQuotas {
    pub flavor: FlavorName,
    pub quotas: BTreeMap<ResourceName, Quota>,
}

/// The quota of one resource in one flavor, in the resource's base unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quota {
    pub nominal: u64,
    /// How much may be used above `nominal`.
    pub borrowing_limit: Option<u64>,
    /// How much of `nominal` others may use.
    pub lending_limit: Option<u64>,
}

/// A pool of quota in which jobs wait.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClusterQueue {
    pub member: Member,
    /// The rules that a job's namespace must match. `None` admits no namespace.
    pub namespace_selector: Option<Vec<LabelRule>>,
    /// Whether the first job in line holds back all others, even those that fit.
    pub is_strict_fifo: bool,
    pub preemption: Preemption,
    pub fungibility: Fungibility,
    pub stop: StopPolicy,
    pub limits: Limits,
}

/// Whom the jobs of a queue may preempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Preemption {
    pub within_queue: PreemptionPolicy,
    /// Applies to the jobs of other queues that borrow.
    pub reclaim: PreemptionPolicy,
    /// If set, a job that must borrow may preempt borrowers with a lower priority that is at most
    /// this.
    pub while_borrowing_up_to: Option<i32>,
}

/// Which jobs may be preempted, compared with the job that needs room.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PreemptionPolicy {
    #[default]
    Never,
    LowerPriority,
    LowerOrNewerEqualPriority,
    Any,
}

/// How a queue chooses among its flavors.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fungibility {
    /// Whether it tries the next flavor before it borrows.
    pub avoids_borrowing: bool,
    /// Whether it preempts before it tries the next flavor.
    pub preempts_early: bool,
    /// Whether it would rather preempt within its nominal quota than borrow, when no flavor is
    /// free.
    pub prefers_preemption: bool,
}

/// Whether a queue admits jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum StopPolicy {
    #[default]
    None,
    /// No job starts.
    Hold,
    /// No job starts, and running jobs are evicted.
    HoldAndDrain,
}

/// Limits for jobs and users, in a queue or in the whole cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// The time limit of a job that has none.
    pub default_run_time: Option<Millis>,
    pub max_run_time: Option<Millis>,
    pub gpus_per_user: Option<u32>,
    pub running_jobs_per_user: Option<u32>,
    pub waiting_jobs_per_user: Option<u32>,
}

/// A namespace's access to a ClusterQueue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalQueue {
    pub queue: QueueName,
    pub stop: StopPolicy,
}

/// A kind of node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Flavor {
    pub node_labels: BTreeMap<String, String>,
    /// The taints that a job must tolerate to get this flavor.
    pub node_taints: Vec<Taint>,
    /// The tolerations that a job gains with this flavor.
    pub tolerations: Vec<Toleration>,
    /// The name of a Topology.
    pub topology: Option<String>,
}

/// A PriorityClass or a WorkloadPriorityClass.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PriorityClass {
    pub value: i32,
    pub is_global_default: bool,
    pub never_preempts: bool,
    /// If this or `namespaces` is not empty, only jobs of these users or in those namespaces may
    /// name the class.
    pub users: Vec<String>,
    pub namespaces: Vec<String>,
}
