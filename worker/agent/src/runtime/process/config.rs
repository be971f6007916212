//! What a process runtime needs to know.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use muster_agent_core::launch::{NodeFacts, host_variables, portable_variables, value_of};
use muster_model::Topology;
use muster_shim::record::Card;

use crate::machine::{CgroupOptions, Machine, cards};

/// The size at which a log file is full, in bytes.
const LOG_LIMIT: u64 = 64 << 20;

/// Where claims lie in the data directory, unless the agent is told otherwise.
pub(super) const CLAIMS: &str = "claims";

const STOP_PATIENCE: Duration = Duration::from_secs(60);

/// What a process runtime needs to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Where replicas, their volumes and their logs lie. Absolute; one agent's only.
    pub data: PathBuf,
    /// The directory with those of PersistentVolumeClaims. One that all nodes share makes claims the same on all of them.
    pub claims: PathBuf,
    /// How a shim is started.
    pub shim: ShimCommand,
    /// What the node adds to every container's environment.
    pub node: NodeFacts,
    /// The indices of the GPUs that may be given away.
    pub gpus: Vec<u32>,
    /// How they are connected.
    pub topology: Topology,
    /// Their cards, if those of other jobs are to be out of a replica's reach.
    pub cards: BTreeMap<u32, Card>,
    /// The size at which a log file is full, in bytes. Two files are kept for each replica and generation.
    pub log_limit: u64,
    /// Where control groups are made.
    pub cgroups: CgroupOptions,
    /// How long after the end of a grace period a shim may take to end its replica. One that takes longer hangs, and
    /// is killed with all that it holds.
    pub stop_patience: Duration,
}

/// A command line to which a replica's directory is added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimCommand {
    /// The program, as an absolute path.
    pub program: PathBuf,
    /// Its first arguments.
    pub arguments: Vec<String>,
}

impl ShimCommand {
    /// `muster shim`, for the program that this is: the very file that runs, even when another has
    /// meanwhile been installed in its place.
    #[must_use]
    pub fn own() -> Self {
        Self { program: "/proc/self/exe".into(), arguments: vec!["shim".into()] }
    }
}

impl Config {
    /// The usual configuration of a node.
    ///
    /// `environment` is the agent's own; of it, replicas see what is listed in [`portable_variables`] and
    /// [`host_variables`].
    #[must_use]
    pub fn new(
        data: PathBuf,
        name: &str,
        address: &str,
        machine: &Machine,
        environment: &[(String, String)],
    ) -> Self {
        let path = environment.iter().find(|(name, _)| name == "PATH");
        let gpus = machine.gpu_indices();
        let slices = machine.gpus.iter().filter(|gpu| gpu.is_slice());
        Self {
            claims: data.join(CLAIMS),
            data,
            shim: ShimCommand::own(),
            node: NodeFacts {
                name: name.to_owned(),
                address: address.to_owned(),
                capacity: machine.capacity.clone(),
                has_gpus: !gpus.is_empty(),
                slices: slices.map(|gpu| (gpu.index, gpu.uuid.clone())).collect(),
                path: path.map(|(_, value)| value.clone()),
                portable: portable_variables(environment),
                host: host_variables(environment),
                agent: Vec::new(),
            },
            gpus,
            topology: Topology::default(),
            cards: match value_of(environment, "MUSTER_ISOLATE_GPUS") {
                Some("1" | "true") => cards(&machine.gpus),
                _ => BTreeMap::new(),
            },
            log_limit: LOG_LIMIT,
            cgroups: CgroupOptions::default(),
            stop_patience: STOP_PATIENCE,
        }
    }
}
