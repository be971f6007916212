//! The platforms for which jobs are admitted.

/// Where the replicas of a job run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Platform {
    #[default]
    Muster,
    Kubernetes {
        /// Whether the pods have Muster's sidecar, which can hold a rendezvous store.
        has_sidecar: bool,
    },
}
