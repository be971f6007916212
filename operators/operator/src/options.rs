//! The operator's flags. Those that upstream's operator has too keep their names.

use clap::{ArgAction, Args, value_parser};
use muster_kinds::Resource;
use muster_model::{Millis, Namespace, is_dns1123_subdomain};
use muster_operator_core::{Settings, kinds};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Run only the jobs of this namespace [default: all namespaces].
    #[arg(long, value_parser = namespace)]
    pub(crate) namespace: Option<String>,
    /// Run only these kinds, such as pytorchjob,trainjob [default: all].
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = kind)]
    pub(crate) enable_scheme: Vec<String>,
    /// Create PodGroups for this scheduler: volcano, or one with the coscheduling plugin.
    #[arg(long, value_name = "NAME")]
    pub(crate) gang_scheduler_name: Option<String>,
    /// The image of the sidecar that jobs need for checkpoints.
    #[arg(long, value_name = "IMAGE")]
    sidecar_image: Option<String>,
    /// The pull policy of the sidecar's image.
    #[arg(long, value_name = "POLICY", value_parser = ["Always", "IfNotPresent", "Never"])]
    sidecar_pull_policy: Option<String>,
    /// Add the sidecar to all jobs that do not refuse it.
    #[arg(long, requires = "sidecar_image")]
    sidecar_by_default: bool,
    /// An image with sh and kubectl, for the launchers of kubeflow.org/v1 MPIJobs.
    #[arg(long, value_name = "IMAGE", default_value_t = Settings::default().kubectl_image)]
    mpi_kubectl_delivery_image: String,
    /// The DNS domain of the cluster.
    #[arg(
        long,
        value_name = "DOMAIN",
        default_value_t = Settings::default().cluster_domain,
        value_parser = subdomain,
    )]
    cluster_domain: String,
    /// The grace period of the pods of a failed gang, unless their template names one.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = Settings::default().restart_grace_seconds,
        value_parser = value_parser!(u32).range(1..),
    )]
    restart_grace_seconds: u32,
    /// Release one gang at a time, unless Kueue or a gang scheduler places it.
    #[arg(long)]
    take_turns: bool,
    /// How long a gang that does not fit may keep other gangs waiting.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = Settings::default().placement_timeout.0 / 1000,
        value_parser = value_parser!(u64).range(1..),
    )]
    placement_timeout_seconds: u64,
    /// How long a node may be not ready before its ranks count as lost.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = Settings::default().node_timeout.0 / 1000,
    )]
    node_timeout_seconds: u64,
    /// How many requests one job may have in flight. All jobs together may have twice as many.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 32,
        value_parser = value_parser!(u16).range(1..=1024),
    )]
    pub(crate) max_requests: u16,
    /// Act only while holding a Lease, so that several operators can run.
    #[arg(
        long,
        value_name = "BOOL",
        default_value_t = true,
        default_missing_value = "true",
        num_args = 0..=1,
        action = ArgAction::Set,
    )]
    pub(crate) leader_elect: bool,
    /// The namespace of the Lease [default: the operator's own].
    #[arg(long, value_name = "NAMESPACE", value_parser = namespace)]
    pub(crate) leader_election_namespace: Option<String>,
    /// The name of the Lease.
    #[arg(long, value_name = "NAME", default_value = "muster-operator", value_parser = subdomain)]
    pub(crate) leader_election_id: String,
    /// How long a standby waits for a silent leader.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 15,
        value_parser = value_parser!(u32).range(1..=3600),
    )]
    pub(crate) lease_seconds: u32,
    /// Where to serve /metrics. `:8080` is all interfaces, and `0` is nowhere.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8080")]
    pub(crate) metrics_bind_address: String,
    /// Where to serve /healthz and /readyz.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8081")]
    pub(crate) health_probe_bind_address: String,
}

impl Options {
    pub(crate) fn settings(&self) -> Settings {
        let nonempty = |value: &Option<String>| value.clone().filter(|text| !text.is_empty());
        Settings {
            gang_scheduler: nonempty(&self.gang_scheduler_name),
            sidecar_image: nonempty(&self.sidecar_image),
            sidecar_pull_policy: self.sidecar_pull_policy.clone(),
            sidecar_by_default: self.sidecar_by_default,
            kubectl_image: self.mpi_kubectl_delivery_image.clone(),
            cluster_domain: self.cluster_domain.clone(),
            restart_grace_seconds: self.restart_grace_seconds,
            takes_turns: self.take_turns,
            placement_timeout: Millis::from_secs(self.placement_timeout_seconds),
            node_timeout: Millis::from_secs(self.node_timeout_seconds),
        }
    }

    /// The enabled kinds, each with its versions in the order of preference.
    pub(crate) fn kinds(&self) -> Vec<Vec<Resource>> {
        let mut all = kinds();
        all.retain(|resource| {
            self.enable_scheme.is_empty()
                || self.enable_scheme.iter().any(|name| name == resource.info().singular)
        });
        all.sort_by_key(|resource| (resource.collection(), *resource));
        all.chunk_by(|one, other| one.collection() == other.collection())
            .map(<[_]>::to_vec)
            .collect()
    }
}

fn namespace(text: &str) -> Result<String, &'static str> {
    Namespace::new(text).map(|_| text.to_owned()).map_err(|error| error.rule())
}

fn subdomain(text: &str) -> Result<String, &'static str> {
    is_dns1123_subdomain(text)
        .then(|| text.to_owned())
        .ok_or("use lower-case letters, digits, '-' and '.'")
}

fn kind(text: &str) -> Result<String, String> {
    let mut known: Vec<&str> = kinds().iter().map(|resource| resource.info().singular).collect();
    known.dedup();
    let name = text.trim().to_ascii_lowercase();
    let found = known.iter().find(|known| **known == name.trim_end_matches('s'));
    found.map(|name| (*name).to_owned()).ok_or_else(|| format!("use one of {}", known.join(", ")))
}
