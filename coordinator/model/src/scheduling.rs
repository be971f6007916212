//! What a job asks of the scheduler, whichever dialect its manifest uses.

use serde::{Deserialize, Serialize};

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
}

/// A request to keep replicas in one domain, such as a rack. Each variant holds the node label that names the domains.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TopologyRequest {
    /// The replicas wait until one domain has room for all of them.
    Required(String),
    /// The replicas use as few domains as the free resources allow.
    Preferred(String),
}
