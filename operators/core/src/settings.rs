//! What the owner of the cluster chooses for all jobs.

use muster_model::Millis;

/// The settings of the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The scheduler for which PodGroups are created: Volcano, or one with the coscheduling plugin.
    pub gang_scheduler: Option<String>,
    /// The image of the sidecar. Without it no job has one.
    pub sidecar_image: Option<String>,
    pub sidecar_pull_policy: Option<String>,
    /// Whether jobs get the sidecar unless they refuse it.
    pub sidecar_by_default: bool,
    /// An image with a shell and kubectl, for the launcher of a `kubeflow.org/v1` MPIJob.
    pub kubectl_image: String,
    /// The DNS domain of the cluster.
    pub cluster_domain: String,
    /// The grace period of the pods of a failed generation, unless their template names one.
    pub restart_grace_seconds: u32,
    /// Whether gangs without a gang scheduler are released one at a time.
    pub takes_turns: bool,
    /// How long a gang that does not fit may keep others waiting.
    pub placement_timeout: Millis,
    /// How long a node may be not ready before its ranks count as lost.
    pub node_timeout: Millis,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            gang_scheduler: None,
            sidecar_image: None,
            sidecar_pull_policy: None,
            sidecar_by_default: false,
            kubectl_image: "kubeflow/kubectl-delivery:latest".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            restart_grace_seconds: 3,
            takes_turns: false,
            placement_timeout: Millis::from_secs(30),
            node_timeout: Millis::from_secs(60),
        }
    }
}
