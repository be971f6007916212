//! The sources of the API's objects.

/// Where the objects of a resource come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Objects that are stored as submitted.
    Stored,
    /// Like [`Source::Stored`], but a namespace also exists implicitly while it contains objects.
    Namespaces,
    /// The jobs of one kind that were submitted in the resource's version.
    Jobs,
    /// The replicas of jobs, and bare pods.
    Pods,
    /// One view of each job, as Kueue would create it.
    Workloads,
    /// Machines that have an agent.
    Nodes,
    /// Events about other objects.
    Events,
    /// Reviews, which are answered and not stored.
    Reviews,
}
