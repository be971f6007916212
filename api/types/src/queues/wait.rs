//! Why a queue, a priority class or a limit makes a job wait.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{CohortName, FlavorName, QueueName};
use crate::resources::ResourceName;
use crate::time::Millis;

/// Limit for the names that a message lists.
pub(super) const MAX_LISTED_NAMES: usize = 20;

/// Why a job is not admitted. Amounts are in thousandths of the resource's base unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueWait {
    /// The job's namespace has no LocalQueue with this name.
    UnknownQueue {
        name: String,
        namespace: String,
        known: Vec<String>,
    },
    /// The job names no queue, and the cluster requires one.
    QueueRequired {
        namespace: String,
        known: Vec<String>,
    },
    UnknownClass {
        name: String,
        known: Vec<String>,
    },
    /// The job's user may not use this class, but may use those in `known`.
    ForbiddenClass {
        name: String,
        known: Vec<String>,
    },
    Inactive {
        queue: QueueName,
        fault: QueueFault,
    },
    LocalQueueStopped {
        name: String,
    },
    NamespaceNotSelected {
        queue: QueueName,
        namespace: String,
    },
    /// The job's time limit is above the maximum of its queue, or of the cluster.
    RunTimeTooLong {
        queue: Option<QueueName>,
        requested: Millis,
        max: Millis,
    },
    /// The queue has no flavor for this resource that the job can use.
    NoFlavor {
        queue: QueueName,
        resource: ResourceName,
        reasons: Vec<String>,
    },
    /// The job needs more than the queue could hold if its whole cohort were idle.
    ExceedsQuota {
        queue: QueueName,
        flavor: FlavorName,
        resource: ResourceName,
        needs: u128,
        max: u128,
    },
    QuotaInUse {
        queue: QueueName,
        flavor: FlavorName,
        resource: ResourceName,
        needs: u128,
        available: u128,
    },
    /// The job would take its user above the limit of GPUs in the queue, or in the cluster.
    UserGpus {
        queue: Option<QueueName>,
        needs: u64,
        used: u64,
        max: u32,
    },
    UserJobs {
        queue: Option<QueueName>,
        max: u32,
    },
    /// The job would take the cluster's long jobs above their limit of GPUs.
    LongJobs {
        longer_than: Millis,
        needs: u64,
        used: u64,
        max: u32,
    },
}

/// Why a ClusterQueue admits no job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueFault {
    Missing,
    Stopped,
    UnknownFlavor(FlavorName),
    UnknownTopology {
        flavor: FlavorName,
        topology: String,
    },
    /// Each of these cohorts has the next as its parent, and the last has the first.
    CohortCycle(Vec<CohortName>),
}

impl QueueWait {
    /// The machine-readable name of the reason. It is Kueue's, where Kueue has one.
    pub fn name(&self) -> &'static str {
        match self {
            Self::UnknownQueue { .. } => "UnknownQueue",
            Self::QueueRequired { .. } => "QueueRequired",
            Self::UnknownClass { .. } => "UnknownPriorityClass",
            Self::ForbiddenClass { .. } => "ForbiddenPriorityClass",
            Self::Inactive { fault: QueueFault::Stopped, .. } | Self::LocalQueueStopped { .. } => {
                "Suspended"
            }
            Self::Inactive { .. } | Self::NamespaceNotSelected { .. } => "Misconfigured",
            Self::RunTimeTooLong { .. } => "ExceedsMaxRunTime",
            Self::NoFlavor { .. } => "NoMatchingFlavor",
            Self::ExceedsQuota { .. } => "ExceedsMaxQuota",
            Self::QuotaInUse { .. } => "WaitingForQuota",
            Self::UserGpus { .. } | Self::UserJobs { .. } => "UserLimit",
            Self::LongJobs { .. } => "LongJobLimit",
        }
    }
}

impl QueueFault {
    /// The reason of the ClusterQueue's `Active` condition.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Missing => "ClusterQueueDoesNotExist",
            Self::Stopped => "Stopped",
            Self::UnknownFlavor(_) => "FlavorNotFound",
            Self::UnknownTopology { .. } => "TopologyNotFound",
            Self::CohortCycle(_) => "CohortCycleDetected",
        }
    }
}

impl fmt::Display for QueueFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("it does not exist; see `muster queue`"),
            Self::Stopped => f.write_str("it is stopped; remove its stopPolicy to resume it"),
            Self::UnknownFlavor(flavor) => write!(
                f,
                "its ResourceFlavor {flavor} does not exist; create it, or remove it from the queue"
            ),
            Self::UnknownTopology { flavor, topology } => write!(
                f,
                "the Topology {topology} of its ResourceFlavor {flavor} does not exist; create it, \
                 or remove the flavor's topologyName"
            ),
            Self::CohortCycle(cohorts) => {
                let names: Vec<_> =
                    cohorts.iter().chain(cohorts.first()).map(|name| name.0.as_str()).collect();
                write!(
                    f,
                    "the cohorts {} form a cycle; remove the parentName of one of them",
                    names.join(" -> ")
                )
            }
        }
    }
}

impl fmt::Display for QueueWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownQueue { name, namespace, known } => write!(
                f,
                "queue {name:?} does not exist in namespace {namespace}; its queues are: {}",
                list(known)
            ),
            Self::QueueRequired { namespace, known } => write!(
                f,
                "every job in this cluster needs a queue (`muster run --queue`); the queues of \
                 namespace {namespace} are: {}",
                list(known)
            ),
            Self::UnknownClass { name, known } => {
                write!(
                    f,
                    "priority class {name:?} does not exist; the classes are: {}",
                    list(known)
                )
            }
            Self::ForbiddenClass { name, known } => write!(
                f,
                "priority class {name:?} is reserved for other users and namespaces; this job may \
                 use: {}",
                list(known)
            ),
            Self::Inactive { queue, fault } => {
                write!(f, "ClusterQueue {queue} admits no jobs: {fault}")
            }
            Self::LocalQueueStopped { name } => {
                write!(f, "LocalQueue {name} admits no jobs: {}", QueueFault::Stopped)
            }
            Self::NamespaceNotSelected { queue, namespace } => write!(
                f,
                "the namespaceSelector of ClusterQueue {queue} does not select namespace \
                 {namespace}; `namespaceSelector: {{}}` selects all"
            ),
            Self::RunTimeTooLong { queue, requested, max } => write!(
                f,
                "its time limit of {requested} is above the maximum of {max} in {}: ask for less \
                 time",
                scope(queue.as_ref())
            ),
            Self::NoFlavor { queue, resource, reasons } if reasons.is_empty() => {
                write!(f, "queue {queue} has no quota for {resource}: use another queue")
            }
            Self::NoFlavor { queue, resource, reasons } => write!(
                f,
                "queue {queue} has no flavor of {resource} that the job can use: {}",
                reasons.join("; ")
            ),
            Self::ExceedsQuota { queue, flavor, resource, needs, max } => write!(
                f,
                "needs {} {resource}, but queue {queue} can never hold more than {} (flavor \
                 {flavor}): request less, or have the quota raised",
                show_amount(resource, *needs),
                show_amount(resource, *max),
            ),
            Self::QuotaInUse { queue, flavor, resource, needs, available } => write!(
                f,
                "waiting for quota in queue {queue}: needs {} {resource}, and {} is available \
                 (flavor {flavor})",
                show_amount(resource, *needs),
                show_amount(resource, *available),
            ),
            Self::UserGpus { queue, needs, used, max } => {
                write!(f, "each user may hold {max} GPUs in {}; ", scope(queue.as_ref()))?;
                if *needs > u64::from(*max) * 1000 {
                    write!(f, "this job needs {}: request fewer", gpus(needs))
                } else {
                    write!(f, "this job needs {}, and its user holds {}", gpus(needs), gpus(used))
                }
            }
            Self::UserJobs { queue, max } => write!(
                f,
                "its user has reached the limit of {max} running jobs in {}",
                scope(queue.as_ref())
            ),
            Self::LongJobs { longer_than, needs, used, max } => write!(
                f,
                "jobs that may run for more than {longer_than} can hold {max} GPUs together; they \
                 hold {}, and this job needs {}: set a shorter time limit, or make it preemptible",
                gpus(used),
                gpus(needs)
            ),
        }
    }
}

fn gpus(thousandths: &u64) -> String {
    show_amount(&ResourceName::nvidia_gpu(), (*thousandths).into())
}

/// Formats thousandths of a resource's base unit. Only shared GPUs have fractions.
pub fn show_amount(resource: &ResourceName, thousandths: u128) -> String {
    let whole = u64::try_from(thousandths / 1000).unwrap_or(u64::MAX);
    match thousandths % 1000 {
        0 => resource.show(whole),
        fraction => format!("{whole}.{fraction:03}").trim_end_matches('0').to_owned(),
    }
}

fn scope(queue: Option<&QueueName>) -> String {
    queue.map_or_else(|| "this cluster".to_owned(), |queue| format!("queue {queue}"))
}

fn list(names: &[String]) -> String {
    match names.len() {
        0 => "none".to_owned(),
        1..=MAX_LISTED_NAMES => names.join(", "),
        _ => format!("{} and more", names[..MAX_LISTED_NAMES].join(", ")),
    }
}
