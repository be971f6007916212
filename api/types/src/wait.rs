//! Why a gang has to wait: the scheduler's explanation, for users and for clients.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::content::MissingRef;
use crate::data::ClaimWait;
use crate::dependency::UnmetDependency;
use crate::ids::JobId;
use crate::maintenance::MaintenanceWait;
use crate::names::NodeName;
use crate::node_rules::{Excluded, list};
use crate::queues::QueueWait;
use crate::resources::{ResourceName, Resources, show_gpu_millis};
use crate::time::Millis;

/// Why a gang has no placement yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    /// No node has registered, or none is schedulable.
    NoUsableNode {
        /// The number of nodes.
        known: usize,
        /// Why they are not schedulable.
        excluded: Vec<Excluded>,
    },
    /// No node matches the constraints of a role.
    NoMatchingNode {
        role: String,
        /// Why the nodes do not match.
        excluded: Vec<Excluded>,
    },
    /// One replica requests more than the largest node has in total.
    NeverFits {
        /// The role of the replica.
        role: String,
        /// The missing resource.
        shortage: Shortage,
    },
    /// The gang would fit into the empty cluster, but not into the free resources.
    NotEnoughFree {
        /// How many replicas the gang has.
        replicas: u32,
        /// How many of them would fit now.
        would_fit: u32,
        /// The role of the first replica that does not fit.
        role: String,
        /// The resource that this replica lacks.
        shortage: Shortage,
        /// The nodes that this replica cannot use, and why.
        excluded: Vec<Excluded>,
    },
    /// The gang would fit into the empty cluster, but not into the nodes that are schedulable now.
    NodesUnavailable {
        /// How many replicas the gang has.
        replicas: u32,
        /// How many of them would fit if nothing else ran there.
        would_fit: u32,
        /// The other nodes, and why they cannot be used.
        excluded: Vec<Excluded>,
    },
    /// The gang would not even fit into the empty cluster.
    ClusterTooSmall {
        /// How many replicas the gang has.
        replicas: u32,
        /// How many of them would fit into the empty cluster.
        would_fit: u32,
        /// The resources of the first replica that does not fit.
        request: Resources,
    },
    /// Other jobs are ahead in line.
    BehindOlder {
        /// The first of them.
        job: JobId,
    },
    /// The job would fit, but it would delay the reserved start of another job.
    Reserved {
        job: JobId,
        /// A job with a time limit of up to this would start.
        gap: Option<Millis>,
    },
    /// Enough GPUs are free in all, but not in the blocks that the replicas need.
    Fragmented { free_gpus: u64, shortage: Box<Wait> },
    /// The job waits for `cause`, and a rule keeps it from preempting the jobs in its way.
    MayNotPreempt { rule: PreemptionRule, cause: Box<Wait> },
    /// Room is held for the job while other jobs stop.
    Preempting,
    /// A queue, a priority class or a limit holds the job back.
    Queue(Box<QueueWait>),
    /// The gang's pods refer to something that does not exist.
    #[serde(rename = "Lacks")]
    MissingRefs {
        /// The missing references. There is at least one.
        #[serde(rename = "lacks")]
        missing_refs: Vec<MissingRef>,
    },
    /// One of the gang's claims cannot be used now.
    Claim(Box<ClaimWait>),
    /// The job has these scheduling gates.
    Gated { gates: Vec<String> },
    /// Another job has not ended as this one requires.
    Dependency(UnmetDependency),
    /// No GPU has room for a replica's share. The amounts are thousandths of a GPU.
    NoGpuShare { role: String, needs: u16, largest: u16 },
    /// A replica would use the CPU or memory that is kept for free GPUs.
    KeptForGpus { role: String, resource: ResourceName, per_gpu: u64 },
    /// The replicas that require one domain would fit into the free resources, but not into one
    /// domain.
    NoFreeDomain {
        /// The node label that names the domains.
        label: String,
        replicas: u32,
        /// How many of them fit into the best domain now.
        would_fit: u32,
        domain: Option<String>,
    },
    /// No domain would hold the replicas that require one, even if it were empty.
    ImpossibleTopology {
        /// The node label that names the domains.
        label: String,
        replicas: u32,
        /// How many of them would fit into the best domain.
        would_fit: u32,
        /// The best domain, if any suitable node has the label.
        domain: Option<String>,
    },
    /// The job would run into a maintenance window.
    Maintenance(Box<MaintenanceWait>),
    /// The scheduler has not planned the gang yet.
    NotTriedYet,
}

/// A rule that keeps a waiting job from preempting others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PreemptionRule {
    /// A member of the coordinator is too old for preemption.
    Upgrade,
    /// The job's priority class never preempts.
    PriorityClass,
    /// The queue's `withinClusterQueue` protects its other jobs.
    WithinQueue,
    /// The queue's `reclaimWithinCohort` protects the borrowers.
    Reclaim,
    /// The job would borrow, so it cannot reclaim quota.
    Borrowing,
    /// The job would borrow, and no other queue has a larger share.
    FairShare,
    /// The other jobs are in queues that do not borrow from this job's queue.
    OtherQueue,
    /// The job is outside all queues, and the other jobs are not.
    NoQueue,
    /// The job was preempted itself, and would borrow.
    WasPreempted,
    /// The other jobs have not run for the minimum time.
    MinRunTime,
}

impl fmt::Display for PreemptionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Upgrade => "no job is preempted until all coordinators are upgraded",
            Self::PriorityClass => "its priority class has preemptionPolicy: Never",
            Self::WithinQueue => "its queue's withinClusterQueue is Never",
            Self::Reclaim => {
                "its queue's reclaimWithinCohort does not allow it to stop the jobs that borrow"
            }
            Self::Borrowing => "a job reclaims quota only within its queue's nominal quota",
            Self::FairShare => {
                "a job that borrows stops only jobs of queues with a larger share than its own"
            }
            Self::OtherQueue => {
                "jobs of other queues give way only if they borrow in the same cohort"
            }
            Self::NoQueue => "a job outside all queues does not stop jobs in a queue",
            Self::WasPreempted => {
                "a job that was preempted stops others only within its queue's nominal quota"
            }
            Self::MinRunTime => "jobs are not stopped before they have run for minRunTime",
        })
    }
}

/// Limit for the missing references that a message lists.
const MAX_LISTED_MISSING_REFS: usize = 5;

/// The resource that is missing for one replica, on the best node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// The scarce resource.
    pub resource: ResourceName,
    /// The amount that one replica needs, in base units.
    pub needs: u64,
    /// The largest amount on one node, in base units.
    pub largest: u64,
    /// The node that has the largest amount, if any has the resource.
    pub node: Option<NodeName>,
    /// The replica's whole resource request.
    pub request: Resources,
}

impl Wait {
    /// The job that this one waits for. The message does not name it, because not every reader may
    /// list it.
    pub fn other_job(&self) -> Option<JobId> {
        match self {
            Self::BehindOlder { job } | Self::Reserved { job, .. } => Some(*job),
            _ => None,
        }
    }

    /// The machine-readable name of the reason.
    pub fn name(&self) -> &'static str {
        match self {
            Self::NoUsableNode { .. } => "NoUsableNode",
            Self::NoMatchingNode { .. } => "NoMatchingNode",
            Self::NeverFits { .. } => "NeverFits",
            Self::NotEnoughFree { .. } => "NotEnoughFree",
            Self::NodesUnavailable { .. } => "NodesUnavailable",
            Self::ClusterTooSmall { .. } => "ClusterTooSmall",
            Self::BehindOlder { .. } => "BehindOlder",
            Self::Reserved { .. } => "Reserved",
            Self::Fragmented { shortage, .. } => shortage.name(),
            Self::MayNotPreempt { cause, .. } => cause.name(),
            Self::Preempting => "WaitingForPreemptedWorkloads",
            Self::Queue(wait) => wait.name(),
            Self::MissingRefs { .. } => "Lacks",
            Self::Claim(_) => "ClaimUnavailable",
            Self::Gated { .. } => "SchedulingGated",
            Self::Dependency(_) => "Dependency",
            Self::NoGpuShare { .. } => "NoGpuShare",
            Self::KeptForGpus { .. } => "KeptForGpus",
            Self::NoFreeDomain { .. } => "NoFreeDomain",
            Self::ImpossibleTopology { .. } => "ImpossibleTopology",
            Self::Maintenance(_) => "Maintenance",
            Self::NotTriedYet => "NotTriedYet",
        }
    }
}

impl From<QueueWait> for Wait {
    fn from(wait: QueueWait) -> Self {
        Self::Queue(Box::new(wait))
    }
}

impl Shortage {
    /// Formats an amount of the scarce resource with the resource's name.
    fn amount(&self, amount: u64) -> String {
        match self.resource.0.as_str() {
            "cpu" | "memory" => format!("{} {}", self.resource.show(amount), self.resource),
            name if name.starts_with("hugepages-") => {
                format!("{} of {name}", self.resource.show(amount))
            }
            _ => format!("{}x {}", self.resource.show(amount), self.resource),
        }
    }

    /// Says what to do if no node is large enough.
    fn advice(&self) -> String {
        let name = self.resource.0.as_str();
        if name.starts_with("hugepages-") {
            return "request less, or reserve more huge pages on a node and restart its agent"
                .into();
        }
        if self.largest > 0 || !name.contains('/') || name.starts_with("nvidia.com/") {
            return "request less or add a larger node".into();
        }
        format!(
            "no agent has detected {name}; remove the request, or start the agents that have it \
             with --capacity {name}=COUNT"
        )
    }
}

impl fmt::Display for Wait {
    #[expect(clippy::too_many_lines, reason = "one message for each variant")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoUsableNode { known: 0, .. } => {
                f.write_str("no node has registered; start an agent with `muster agent`")
            }
            Self::NoUsableNode { known, excluded } => write!(
                f,
                "none of the {known} known nodes can be used now: {}; see `muster nodes`",
                list(excluded)
            ),
            Self::NoMatchingNode { role, excluded } => {
                write!(f, "no node can take role {role}: {}", list(excluded))
            }
            Self::NeverFits { role, shortage } => write!(
                f,
                "needs {} on one node for each {role} replica; the largest node has {}{}: {}",
                shortage.amount(shortage.needs),
                shortage.resource.show(shortage.largest),
                on_node(shortage.node.as_ref()),
                shortage.advice(),
            ),
            Self::NotEnoughFree { replicas, would_fit, role, shortage, excluded } => {
                let needs = shortage.amount(shortage.needs);
                let block = shortage.resource.show(shortage.largest);
                let node = on_node(shortage.node.as_ref());
                write!(f, "needs {needs} on one node for role {role}; ")?;
                if *would_fit > 0 {
                    write!(f, "{would_fit} of {replicas} replicas fit now, then the ")?;
                }
                write!(f, "largest free block is {block}{node}")?;
                write_excluded(f, excluded)
            }
            Self::NodesUnavailable { replicas, would_fit, excluded } => {
                write!(
                    f,
                    "only {would_fit} of {replicas} replicas would fit into the nodes that can be \
                     used now"
                )?;
                write_excluded(f, excluded)
            }
            Self::ClusterTooSmall { replicas, would_fit, request } => write!(
                f,
                "only {would_fit} of {replicas} replicas would fit into the empty cluster; each \
                 further one needs {request}: use fewer replicas or add nodes"
            ),
            Self::BehindOlder { .. } => f.write_str("waiting behind another job"),
            Self::Reserved { gap, .. } => {
                if let Some(gap) = gap {
                    let hours = gap.0 / 3_600_000;
                    let minutes = gap.0 / 60_000 % 60;
                    write!(f, "only a time limit of up to {hours}h{minutes:02}m would fit: ")?;
                }
                f.write_str("the free resources are reserved for another job")
            }
            Self::Fragmented { free_gpus, shortage } => {
                write!(
                    f,
                    "{shortage}; {free_gpus} GPUs are free, but in fragments on several nodes"
                )
            }
            Self::MayNotPreempt { rule, cause } => write!(f, "{cause}; it cannot preempt: {rule}"),
            Self::Preempting => {
                f.write_str("waiting for other jobs to stop; their room is held for this job")
            }
            Self::Queue(wait) => write!(f, "{wait}"),
            Self::MissingRefs { missing_refs } => {
                for (index, missing_ref) in
                    missing_refs.iter().take(MAX_LISTED_MISSING_REFS).enumerate()
                {
                    write!(f, "{}{missing_ref}", if index == 0 { "" } else { "; " })?;
                }
                if missing_refs.len() > MAX_LISTED_MISSING_REFS {
                    write!(f, "; and {} more", missing_refs.len() - MAX_LISTED_MISSING_REFS)?;
                }
                f.write_str(": the job starts as soon as this is fixed")
            }
            Self::Claim(wait) => write!(f, "{wait}"),
            Self::Gated { gates } => write!(
                f,
                "waiting until its schedulingGates are removed from the manifest: {}",
                gates.join(", ")
            ),
            Self::Dependency(unmet) => write!(f, "{unmet}"),
            Self::NoGpuShare { role, needs, largest } => write!(
                f,
                "needs {} of one GPU for role {role}; the largest free share is {}",
                show_gpu_millis((*needs).into()),
                show_gpu_millis((*largest).into()),
            ),
            Self::KeptForGpus { role, resource, per_gpu } => write!(
                f,
                "role {role} does not fit beside the {} {resource} kept for each free GPU: request \
                 less {resource} or more GPUs",
                resource.show(*per_gpu),
            ),
            Self::NoFreeDomain { label, replicas, would_fit, domain } => {
                write_domain_need(f, *replicas, label)?;
                match domain {
                    Some(domain) => write!(f, "{domain} has the most, for {would_fit}"),
                    None => f.write_str("no node with this label has room now"),
                }
            }
            Self::ImpossibleTopology { label, replicas, would_fit, domain } => {
                write_domain_need(f, *replicas, label)?;
                match domain {
                    Some(domain) => write!(
                        f,
                        "the largest, {domain}, holds only {would_fit} when it is empty: use fewer \
                         replicas, require a higher level, or make the topology preferred"
                    ),
                    None => f.write_str(
                        "no suitable node has this label: correct the topology request, or label \
                         the nodes",
                    ),
                }
            }
            Self::Maintenance(wait) => write!(f, "{wait}"),
            Self::NotTriedYet => f.write_str("not scheduled yet"),
        }
    }
}

fn write_excluded(f: &mut fmt::Formatter<'_>, excluded: &[Excluded]) -> fmt::Result {
    if excluded.is_empty() { Ok(()) } else { write!(f, "; not used: {}", list(excluded)) }
}

fn write_domain_need(f: &mut fmt::Formatter<'_>, replicas: u32, label: &str) -> fmt::Result {
    let plural = if replicas == 1 { "" } else { "s" };
    write!(f, "needs room for {replicas} replica{plural} within one {label}; ")
}

fn on_node(node: Option<&NodeName>) -> String {
    node.map(|name| format!(" (node {name})")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_rules::Obstacle;

    #[test]
    fn a_resource_that_no_node_has_is_named_with_the_way_to_offer_it() {
        let explain = |name: &str, needs| {
            let resource = ResourceName(name.into());
            let request = Resources::new();
            let shortage = Shortage { resource, needs, largest: 0, node: None, request };
            Wait::NeverFits { role: "Worker".into(), shortage }.to_string()
        };
        assert!(explain("rdma/hca", 1).ends_with("with --capacity rdma/hca=COUNT"));
        assert!(explain("nvidia.com/gpu", 1).ends_with("add a larger node"));

        let pages = explain("hugepages-2Mi", 64 << 20);
        assert!(pages.starts_with("needs 64Mi of hugepages-2Mi "), "{pages}");
        assert!(pages.contains("reserve more huge pages"), "{pages}");
    }

    #[test]
    fn the_explanation_names_need_offer_and_node() {
        let wait = Wait::NotEnoughFree {
            replicas: 3,
            would_fit: 1,
            role: "Worker".into(),
            shortage: Shortage {
                resource: ResourceName::nvidia_gpu(),
                needs: 4,
                largest: 2,
                node: NodeName::new("a").ok(),
                request: Resources::new().with("nvidia.com/gpu", 4),
            },
            excluded: vec![Excluded { nodes: 2, reason: Obstacle::Cordoned }],
        };
        assert_eq!(
            wait.to_string(),
            "needs 4x nvidia.com/gpu on one node for role Worker; 1 of 3 replicas fit now, then \
             the largest free block is 2 (node a); not used: 2 nodes cordoned"
        );
    }
}
