//! The programs and variables with which a Launcher reaches its Workers.
//!
//! `ssh`, `mpirun` and `mpiexec` are wrapped by scripts that call `muster rsh`. That command learns
//! from [`LauncherFacts`] which parts of the Launcher's environment must not reach other replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_agent_core::launch::{self, Inputs, Toolbox, value_of};
use muster_model::{ContainerSpec, GenerationContext, HOSTFILE, LaunchSpec, Peer};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;
use crate::monitor::Bind;

/// The variable that holds [`LauncherFacts`] as JSON.
pub const LAUNCHER_VARIABLE: &str = "MUSTER_LAUNCHER";
/// The variable with the directory of the replica's cached environment.
pub const ENVIRONMENT_DIR_VARIABLE: &str = "MUSTER_ENVIRONMENT_DIR";
/// The launchers that are wrapped.
pub const MPI_LAUNCHERS: [&str; 3] = ["mpirun", "mpiexec", "mpiexec.hydra"];

const SSH: &str = "ssh";
/// Holds a directory for each wrapper, so that a container gets only those whose program it has.
const WRAPPERS_DIR: &str = "/etc/mpi/wrappers";
const WRAPPER: &str = include_str!("wrapper.sh");

/// Each entry has the variable that names Muster's remote shell for MPICH or Intel MPI, and a
/// default that goes with it. Their launcher, Hydra, would start the ranks of Workers on the same
/// machine in the Launcher, and would copy its whole environment over that of the Workers.
const HYDRA_DEFAULTS: [(&str, (&str, &str)); 3] = [
    ("HYDRA_LAUNCHER_EXEC", ("HYDRA_LAUNCHER_AUTOFORK", "0")),
    ("HYDRA_LAUNCHER_EXEC", ("HYDRA_ENV", "none")),
    ("I_MPI_HYDRA_BOOTSTRAP_EXEC", ("I_MPI_HYDRA_BOOTSTRAP_AUTOFORK", "0")),
];

/// The starts of the names of variables that describe a replica or its node.
const OWN_PREFIXES: [&str; 3] = ["MUSTER_", "NVIDIA_", "K_MPI_"];
/// The other such variables, apart from [`DEVICE_VARIABLES`].
const OWN_VARIABLES: [&str; 11] = [
    "HOME",
    "HOSTNAME",
    "HYDRA_ENV",
    "HYDRA_IFACE",
    "I_MPI_HYDRA_IFACE",
    "LOGNAME",
    "NCCL_HOSTID",
    "TMPDIR",
    "TP_SOCKET_IFNAME",
    "UCX_NET_DEVICES",
    "USER",
];
/// The variables that select a replica's GPUs and network cards.
pub const DEVICE_VARIABLES: [&str; 5] = [
    "CUDA_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "GLOO_SOCKET_IFNAME",
    "NCCL_SOCKET_IFNAME",
    "NCCL_IB_HCA",
];

/// What `muster rsh` knows about the container that it runs in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LauncherFacts {
    /// The path of the list of the job's hosts.
    pub hostfile: String,
    /// The working directory that the replica has if its job names none.
    pub work_dir: String,
    pub node_address: String,
    pub is_init_container: bool,
    pub shim_pid: u32,
    /// Whether several hosts of the host file are on one machine.
    pub hosts_share_machine: bool,
    /// The variables that describe this replica or its node, with their initial values.
    pub own_variables: BTreeMap<String, String>,
}

impl LauncherFacts {
    /// Returns the directory that holds the wrapper of a program.
    pub fn wrapper_dir(&self, program: &str) -> String {
        let root = self.hostfile.strip_suffix(HOSTFILE).unwrap_or_default();
        wrapper_dir(root, program)
    }
}

fn wrapper_dir(files_root: &str, program: &str) -> String {
    format!("{files_root}{WRAPPERS_DIR}/{program}")
}

fn wrapper_path(files_root: &str, program: &str) -> String {
    format!("{}/{program}", wrapper_dir(files_root, program))
}

/// Returns the path and the text of each wrapper.
pub(crate) fn wrappers() -> impl Iterator<Item = (String, &'static str)> {
    MPI_LAUNCHERS.into_iter().chain([SSH]).map(|program| (wrapper_path("", program), WRAPPER))
}

/// Returns the mount that gives an engine's container the wrapper of `ssh`. Only the engine knows
/// the image's `PATH`, so the target is the first directory of the default one.
pub(crate) fn ssh_bind(files_dir: &Path) -> Bind {
    let source = wrapper_path(&files_dir.to_string_lossy(), SSH);
    Bind { source, target: format!("/usr/local/sbin/{SSH}"), read_only: true }
}

/// Returns a stand-in for the first generation, from which the lists of hosts can be written for
/// init containers: they need only the number of Workers. That is not known if there are more
/// roles.
pub(crate) fn expected_generation(spec: &LaunchSpec) -> Option<GenerationContext> {
    if spec.naming.len() > 2 {
        return None;
    }
    let peers = (0..spec.naming.len()).map(|role| {
        let own = spec.role.replicas;
        let count =
            if role == spec.role_index.0 { own } else { spec.gang_size.saturating_sub(own) };
        vec![Peer { address: String::new(), port: None }; count as usize]
    });
    Some(GenerationContext {
        generation: spec.fence.generation,
        leader_address: String::new(),
        store_port: None,
        free_port: None,
        peers: peers.collect(),
    })
}

/// Returns the value of [`ENVIRONMENT_DIR_VARIABLE`], unless the container has no environment.
pub(crate) fn environment_dir(toolbox: &Toolbox) -> Option<String> {
    let bin = Path::new(toolbox.path_prefix.last()?);
    Some(bin.parent()?.to_string_lossy().into_owned())
}

/// Adds the variables of a Launcher to the otherwise complete `environment` of a container.
pub(crate) fn add_variables(
    environment: &mut Vec<(String, String)>,
    inputs: &Inputs<'_>,
    work_dir: &Path,
) -> Result<(), Failure> {
    // The job has chosen the variables that differ without those of its manifest and its image.
    let composed = launch::compose(inputs)?;
    let container =
        ContainerSpec { env: Vec::new(), env_from: Vec::new(), ..inputs.container.clone() };
    let toolbox = Toolbox { variables: Vec::new(), ..inputs.toolbox.clone() };
    let bare = launch::compose(&Inputs { container: &container, toolbox: &toolbox, ..*inputs })?;
    let is_chosen = |name: &str| value_of(&composed, name) != value_of(&bare, name);
    let is_own = |name: &str| {
        let describes_replica = OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || OWN_VARIABLES.contains(&name)
            || DEVICE_VARIABLES.contains(&name);
        describes_replica && !is_chosen(name)
    };

    let uses_muster = |shell: &str| value_of(&bare, shell).is_some() && !is_chosen(shell);
    let hydra = HYDRA_DEFAULTS.into_iter().filter(|(shell, _)| uses_muster(shell));
    let hydra = hydra.map(|(_, (name, value))| (name, value.to_owned()));
    let directory = environment_dir(inputs.toolbox).map(|path| (ENVIRONMENT_DIR_VARIABLE, path));
    for (name, value) in hydra.chain(directory) {
        if value_of(environment, name).is_none() {
            environment.push((name.to_owned(), value));
        }
    }

    let init_containers = &inputs.spec.role.pod.init_containers;
    let facts = LauncherFacts {
        hostfile: format!("{}{HOSTFILE}", inputs.files_root),
        work_dir: work_dir.to_string_lossy().into_owned(),
        node_address: inputs.node.address.clone(),
        is_init_container: init_containers.iter().any(|init| init.name == inputs.container.name),
        shim_pid: std::process::id(),
        hosts_share_machine: hosts_share_machine(inputs),
        own_variables: environment.iter().filter(|(name, _)| is_own(name)).cloned().collect(),
    };
    let json = serde_json::to_string(&facts).expect("strings and flags are valid JSON");
    environment.retain(|(name, _)| name != LAUNCHER_VARIABLE);
    environment.push((LAUNCHER_VARIABLE.to_owned(), json));
    Ok(())
}

fn hosts_share_machine(inputs: &Inputs<'_>) -> bool {
    let spec = inputs.spec;
    let Some(opened) = inputs.opened else { return false };
    let mut hostfiles = spec.role.files.iter().filter(|file| file.path == HOSTFILE);
    let is_host = hostfiles.any(|file| launch::fill(&file.content, inputs).contains(&spec.name));

    let roles = opened.peers.iter().enumerate();
    let roles = roles.filter(|(role, _)| is_host || *role != spec.role_index.0);
    let mut addresses = BTreeSet::new();
    !roles.flat_map(|(_, peers)| peers).all(|peer| addresses.insert(&peer.address))
}

/// Puts the wrappers first in `PATH`. Must be called in the container's mount namespace. A launcher
/// that the container lacks is not wrapped, because a script may check for it and then install it.
pub(crate) fn add_wrappers(environment: &mut [(String, String)], files_root: &str) {
    let Some((_, path)) = environment.iter_mut().find(|(name, _)| name == "PATH") else { return };
    if !Path::new("/bin/sh").exists() {
        return;
    }
    let is_installed = |program: &&str| crate::machine::programs::find(program, path).is_some();
    let programs = MPI_LAUNCHERS.into_iter().filter(is_installed).chain([SSH]);
    let mut folders: Vec<String> =
        programs.map(|program| wrapper_dir(files_root, program)).collect();
    folders.push(path.clone());
    *path = folders.join(":");
}
