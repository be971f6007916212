//! What a job asks of the scheduler, whichever dialect its manifest uses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::dependency::Dependency;
use crate::gang::RoleName;
use crate::queues::DEFAULT_QUEUE;
use crate::time::Millis;

/// A job's queue, priority and other requests. Names are resolved when the job is scheduled.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SchedulingPolicy {
    /// The name of a LocalQueue in the job's namespace.
    pub queue: Option<String>,
    /// The name of a PriorityClass.
    pub priority_class: Option<String>,
    /// The name of a WorkloadPriorityClass, which takes precedence over `priority_class`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload_priority_class: Option<String>,
    /// Whether the job may use any idle resources, at the price of giving way to other jobs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preemptible: bool,
    /// A domain that all roles share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<TopologyRequest>,
    /// A domain that the replicas of one role share.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub role_topology: BTreeMap<RoleName, TopologyRequest>,
    /// The scheduling gates. The job waits until an update has removed all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gates: Vec<String>,
    /// The jobs that must end before this one starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<Dependency>,
    /// Kueue's limit of the running time. Unlike `activeDeadlineSeconds`, it does not start anew
    /// after a suspension.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution_limit: Option<Millis>,
    /// Set if the job is an array. [`crate::GangSpec::parallelism`] is then set too, and is a
    /// ceiling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<ArrayPolicy>,
}

impl SchedulingPolicy {
    /// The queue that the job names, or else the default queue.
    pub fn queue_name(&self) -> &str {
        self.queue.as_deref().unwrap_or(DEFAULT_QUEUE)
    }
}

/// The limits of an array: a job whose replicas, called indexes, are placed, stopped and retried
/// one by one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ArrayPolicy {
    /// The running time of each index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<Millis>,
    /// How often each index is retried. With this limit, the other indexes continue after one has
    /// failed for good.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff_limit: Option<u32>,
    /// How many indexes may fail for good before the others are stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_failed: Option<u32>,
}

/// A request to keep replicas in one domain, such as a rack. Each variant holds the node label that
/// names the domains.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TopologyRequest {
    /// The replicas wait until one domain has room for all of them.
    Required(String),
    /// The replicas use as few domains as the free resources allow.
    Preferred(String),
}
