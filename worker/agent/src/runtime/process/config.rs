//! Configuration of the process runtime.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_agent_core::launch::{
    NodeFacts, PrivateIndex, host_variables, portable_variables, private_indexes,
};
use muster_files::CLAIMS;
use muster_machine::{CgroupOptions, GpuOffer, Machine, gpu_isolation_setting};
use muster_model::GpuVendor;

const MAX_LOG_FILE_BYTES: u64 = 64 << 20;

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Configuration of the process runtime.
#[derive(Debug, Clone)]
pub struct Config {
    /// The absolute path of the directory for replicas, their volumes and their logs. Only one
    /// agent may use it.
    pub data: PathBuf,
    /// The parent directory of PersistentVolumeClaims. If all nodes share it, they also share the
    /// claims.
    pub claims: PathBuf,
    /// The agent's variables that say how storage is reached.
    pub model_variables: Vec<(String, String)>,
    /// The agent's package indexes whose credentials replicas do not get.
    pub private_indexes: Vec<PrivateIndex>,
    /// How a shim is started.
    pub shim: ShimCommand,
    /// What the node adds to every container's environment. Its facts about GPUs come from `gpus`.
    pub node: NodeFacts,
    /// What replicas inherit from the script, if the agent runs in a Slurm job.
    pub inheritance: Option<std::sync::Arc<super::Inheritance>>,
    /// The GPUs that may be allocated at first.
    pub gpus: GpuOffer,
    /// The size at which a log file is rotated, in bytes. Two files are kept for each replica and
    /// generation.
    pub log_limit: u64,
    /// Where control groups are created.
    pub cgroups: CgroupOptions,
    /// How long a shim may take to stop its replica after the grace period. A slower shim is
    /// considered hung, and is killed with all its processes.
    pub stop_timeout: Duration,
    /// Whether each replica runs as its job's account. This needs root.
    pub isolates_users: bool,
    /// Whether even confined replicas can open the GPUs of other jobs.
    pub leaves_gpus_open: bool,
}

/// The command that starts a shim. The replica's directory is appended as the last argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimCommand {
    /// The program, as an absolute path.
    pub program: PathBuf,
    /// The arguments before the replica's directory.
    pub arguments: Vec<String>,
}

impl ShimCommand {
    /// Runs `muster shim` from the currently running executable, even if the file has since been
    /// replaced.
    pub fn own() -> Self {
        Self { program: "/proc/self/exe".into(), arguments: vec!["shim".into()] }
    }
}

impl Config {
    /// Returns the default configuration for a node, without GPUs.
    ///
    /// `environment` is the agent's environment. Replicas inherit the variables listed by
    /// [`portable_variables`] and [`host_variables`].
    pub fn new(
        data: PathBuf,
        name: &str,
        address: &str,
        machine: &Machine,
        environment: &[(String, String)],
    ) -> Self {
        let path = environment.iter().find(|(name, _)| name == "PATH");
        Self {
            claims: data.join(CLAIMS),
            data,
            model_variables: muster_models::node_variables(environment),
            private_indexes: private_indexes(environment),
            shim: ShimCommand::own(),
            node: NodeFacts {
                name: name.to_owned(),
                address: address.to_owned(),
                capacity: machine.capacity.clone(),
                has_gpus: false,
                gpu_vendor: GpuVendor::default(),
                shows_single_slice: false,
                slices: BTreeMap::new(),
                path: path.map(|(_, value)| value.clone()),
                portable: portable_variables(environment),
                host: host_variables(environment),
                agent: Vec::new(),
                inherited: Vec::new(),
            },
            inheritance: None,
            gpus: GpuOffer::default(),
            log_limit: MAX_LOG_FILE_BYTES,
            cgroups: CgroupOptions::default(),
            stop_timeout: STOP_TIMEOUT,
            isolates_users: false,
            leaves_gpus_open: gpu_isolation_setting(environment) == Ok(Some(false)),
        }
    }
}
