//! The files of a replica's directory, with everything that is needed to continue after a crash:
//!
//! | file | written by | when | meaning |
//! |---|---|---|---|
//! | `launch.json` | agent | first | the replica is being prepared |
//! | `control.sock` | agent | then | the shim listens on it as long as it runs |
//! | `exec.sock` | shim | at its start | runs programs in the replica |
//! | `ports.sock` | shim | at its start | connects to the private ports of a service |
//! | `shim.json` | shim | at its start | processes of the replica may exist |
//! | `exit.json` | shim, or the agent for a shim that was killed | last | no process of the replica exists any more |
//! | `shim.log` | shim | | the shim's errors |
//! | `containers/` | shim, monitors | while containers run | the task of each monitor, and how its container ended |
//! | `layers/` | agent | before `launch.json` | what containers install beside their environments |
//! | `files/` | shim | once the generation is open | the files of the job's kind |
//! | `hosts` | shim | | mounted at `/etc/hosts` in the containers |
//! | `reports/` | shim | | what a program needs to report its progress |
//! | `training/` | agent, shim | before the first process | the Python module and its socket |
//! | `endpoint/` | shim | | the Unix socket of a service's server |
//! | `volumes/`, `work/`, `mounts/` | shim | | what is mounted in the containers |
//! | `passwd`, `group`, `roots/`, `overlays/` | keeper | before the shim exists | what only root can mount |
//!
//! On a node that isolates users, the directory is sticky. The job can add entries, but cannot
//! change the first four or `shim.log`, which belong to root. The agent trusts no other entry.
//!
//! Files appear complete: they are written under another name and renamed. They are not synced to
//! disk: when the machine stops, the processes are gone, too, and the agent finds no shim.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{NodeFacts, ProgressEndpoint, Toolbox};
use muster_environments::Users;
pub use muster_host::gpus::{AmdDevices, Card};
pub use muster_host::replica::{EXIT_FILE, SHIM_FILE, SHIMS_LOCK, ShimProcess, read};
use muster_model::curves::CurveReport;
use muster_model::run_record::Software;
use muster_model::{Exit, GpuVendor, LaunchSpec, Metric, Millis, StepOutputs};
use muster_privileges::Confinement;
use muster_privileges::device_cgroup::Cards;
use serde::{Deserialize, Serialize};

use crate::machine::cgroup::Groups;

/// The [`Launch`] record.
pub const LAUNCH_FILE: &str = "launch.json";
/// The shim's control socket.
pub const CONTROL_SOCKET: &str = "control.sock";
/// The socket through which programs are run in the replica.
pub const EXEC_SOCKET: &str = "exec.sock";
/// The socket through which the agent reaches the private ports of a service's replica.
pub const PORTS_SOCKET: &str = "ports.sock";
/// The folder in which the server of a service's replica may create [`ENDPOINT_SOCKET`].
pub const ENDPOINT_DIR: &str = "endpoint";
/// The name of the socket in [`ENDPOINT_DIR`].
pub const ENDPOINT_SOCKET: &str = "socket";
/// The folder with the Python module and its socket.
pub const TRAINING_DIR: &str = "training";
/// The name of the socket in [`TRAINING_DIR`].
pub const TRAINING_SOCKET: &str = "socket";
/// The shim's errors.
pub const SHIM_LOG: &str = "shim.log";
pub(crate) const CONTAINERS_DIR: &str = "containers";
/// The packages that containers install on top of their environments.
pub const LAYERS_DIR: &str = "layers";
/// The volumes, by index.
pub const VOLUMES_DIR: &str = "volumes";
pub(crate) const WORK_DIR: &str = "work";
pub(crate) const FILES_DIR: &str = "files";
pub(crate) const HOSTS_FILE: &str = "hosts";
pub(crate) const REPORTS_DIR: &str = "reports";
/// What is mounted in the containers, and what each writes to its image, by index.
pub const MOUNTS_DIR: &str = "mounts";
/// What the containers of a confined replica write to their images. Only root may enter it.
pub const OVERLAYS_DIR: &str = "overlays";
/// Allocated space for the [`ExitRecord`], in case the disk is full by then.
pub const EXIT_SPARE_FILE: &str = ".exit.spare";
const EXIT_SPARE_BYTES: usize = 4096;

/// Precedes the names of [`NodeFacts::inherited`] in the shim's own environment, through which it
/// gets them without a file.
pub const INHERITED_PREFIX: &str = "MUSTER_INHERITED_";

/// In [`TRAINING_DIR`]: the journal of a run in place, and the changed sources that it has read.
pub const OPENED_DIR: &str = "opened";
pub const JOURNAL_FILE: &str = "journal";

/// Everything that a shim needs to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    pub spec: LaunchSpec,
    /// Where its program can report its progress; known to the shim only.
    #[serde(skip)]
    pub reports: Option<ProgressEndpoint>,
    /// The value of the marker variable, which identifies the replica's processes.
    pub marker: String,
    pub node: NodeFacts,
    /// One for each init container, then one for each container.
    pub containers: Vec<ContainerPlan>,
    /// Where the shim registers as a user of the containers' environments.
    #[serde(default)]
    pub environments: Vec<Users>,
    /// The control groups, with one group for each of `containers`.
    pub groups: Groups,
    /// The card of each GPU of the node, if the GPUs of other jobs are to be hidden.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cards: BTreeMap<u32, Card>,
    /// How they are hidden.
    #[serde(default)]
    pub gpu_isolation: GpuIsolation,
    #[serde(default)]
    pub amd_devices: AmdDevices,
    /// Whether the shim checks that the main container can use its GPUs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub probes_gpus: bool,
    pub log: LogPlan,
    /// The directory with the directories of PersistentVolumeClaims.
    #[serde(default)]
    pub claims: PathBuf,
    /// How the replica is confined, unless it runs as the agent's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// Whether it is a [standby](crate::standby) that the coordinator has not asked for yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_standby: bool,
    /// How long it runs at least before it gets a standby of its own, if it gets one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_after: Option<Millis>,
    /// Whether that standby waits for idle cores while the job is young and has not failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub standby_needs_idle_cores: bool,
}

/// How a replica is confined to its account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    pub confinement: Confinement,
    /// Whether the account is missing from the node's user database.
    pub is_numeric: bool,
    /// The group of the job's namespace, which is one of the account's groups.
    pub namespace_group: u32,
    /// The control group of the account's shims and fork servers.
    pub helpers: Option<PathBuf>,
}

/// What keeps a replica from opening the cards of other jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum GpuIsolation {
    Off,
    DeviceCgroup,
    /// Mounts over their device files, if the replica is confined or [`Launch::cards`] is not
    /// empty.
    #[default]
    Mounts,
}

/// The agent's plan for one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPlan {
    /// The environment that the container's image maps to.
    pub toolbox: Toolbox,
    /// A description of that environment, for messages.
    pub described: String,
    /// The indices of its GPUs.
    pub gpus: Vec<u32>,
    /// The container engine that runs it, if it is not run as a process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub engine: Option<EnginePlan>,
    /// The image that is its root file system, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<ImagePlan>,
}

/// An image as the root file system of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePlan {
    /// The folders of its layers, the lowest first.
    pub layers: Vec<PathBuf>,
    /// The lock file that keeps the layers from being pruned.
    pub lock: PathBuf,
    pub entry_point: Vec<String>,
    /// The entry point's arguments, or the command.
    pub command: Vec<String>,
    pub working_dir: String,
    /// `user` or `uid`, with or without `:group`; empty for root.
    pub user: String,
    /// The image's stop signal, such as `SIGINT`, if it is not SIGTERM.
    #[serde(default)]
    pub stop_signal: Option<String>,
    /// The volume directories that the image declares.
    #[serde(default)]
    pub volumes: Vec<String>,
    /// The directory that the job was submitted from, if containers shall see it.
    #[serde(default)]
    pub submit_dir: Option<PathBuf>,
    /// Variables that override the host's; `LD_LIBRARY_PATH` is appended instead. Set by the shim
    /// only.
    #[serde(skip)]
    pub variables: Vec<(String, String)>,
}

/// How a container engine runs a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnginePlan {
    /// The engine's socket.
    pub socket: PathBuf,
    /// The image's id.
    pub image: String,
}

/// The configuration of the replica's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPlan {
    pub file: PathBuf,
    /// The size at which the file is rotated, in bytes.
    pub limit: u64,
}

/// How the replica ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitRecord {
    pub exit: Exit,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<Metric>,
    /// The outputs of a pipeline step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outputs: Option<StepOutputs>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub curves: Option<CurveReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub software: Option<Box<Software>>,
}

impl ExitRecord {
    /// For a replica that has reported nothing else.
    pub fn new(exit: Exit) -> Self {
        Self { exit, metrics: Vec::new(), outputs: None, curves: None, software: None }
    }
}

impl Launch {
    /// Returns the folder with the node's credentials for buckets, if they are lent to the job.
    pub fn lent_credentials(&self) -> Option<&Path> {
        // The name is `LENT_VARIABLE` of muster-buckets, which the shim does not link.
        let (_, file) = self.node.agent.iter().find(|it| it.0 == "MUSTER_BUCKET_CREDENTIALS")?;
        Path::new(file).parent()
    }

    /// The sockets of all engines that run containers of the replica.
    pub fn engines(&self) -> BTreeSet<&Path> {
        let plans = self.containers.iter().filter_map(|plan| plan.engine.as_ref());
        plans.map(|plan| plan.socket.as_path()).collect()
    }

    /// The indices of all GPUs of the replica.
    pub fn gpus(&self) -> Vec<u32> {
        self.containers.iter().flat_map(|plan| plan.gpus.iter().copied()).collect()
    }

    /// The minor numbers of the cards that have these GPUs.
    pub fn minors(&self, gpus: &[u32]) -> Vec<u32> {
        gpus.iter().filter_map(|gpu| self.cards.get(gpu)).map(|card| card.minor).collect()
    }

    /// The rule of a device cgroup that leaves open only the node's cards with these minor numbers.
    pub fn only_cards<'a>(&self, minors: &'a [u32]) -> Cards<'a> {
        match self.node.gpu_vendor {
            GpuVendor::Nvidia => Cards::Nvidia(minors),
            GpuVendor::Amd => Cards::Amd(minors),
        }
    }
}

/// Returns the variables that this process has received under [`INHERITED_PREFIX`].
pub(crate) fn inherited_variables() -> Vec<(String, String)> {
    let inherited = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.to_str()?.strip_prefix(INHERITED_PREFIX)?.to_owned();
        Some((name, value.into_string().ok()?))
    };
    std::env::vars_os().filter_map(inherited).collect()
}

/// Writes a file atomically, readable by its owner only.
///
/// # Errors
/// When it cannot be written.
pub fn write<T: Serialize>(directory: &Path, name: &str, value: &T) -> io::Result<()> {
    let temporary = directory.join(format!(".{name}.new"));
    // A job may have left a link under this name.
    let _ = fs::remove_file(&temporary);
    let mut file =
        fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let bytes = serde_json::to_vec(value).map_err(io::Error::other)?;
    file.write_all(&bytes)?;
    fs::rename(&temporary, directory.join(name))
}

/// Returns when the replica in `directory` was created, by the kernel's clock for files.
///
/// # Errors
/// If it has no launch file.
pub fn launch_time_ns(directory: &Path) -> io::Result<i64> {
    use std::os::unix::fs::MetadataExt as _;
    let found = fs::metadata(directory.join(LAUNCH_FILE))?;
    Ok(found.mtime() * 1_000_000_000 + found.mtime_nsec())
}

/// Allocates the space for [`write_exit`].
pub(crate) fn reserve_exit(directory: &Path) -> io::Result<()> {
    let path = directory.join(EXIT_SPARE_FILE);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(&[0; EXIT_SPARE_BYTES])
}

/// Writes the exit record into its reserved space, or else as a new file.
pub(crate) fn write_exit(directory: &Path, exit: &ExitRecord) -> io::Result<()> {
    let overwrite_spare = |exit: &ExitRecord| {
        let spare = directory.join(EXIT_SPARE_FILE);
        let bytes = serde_json::to_vec(exit)?;
        let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
        let mut file = fs::OpenOptions::new().write(true).custom_flags(flags).open(&spare)?;
        file.write_all(&bytes)?;
        file.set_len(bytes.len() as u64)?;
        fs::rename(&spare, directory.join(EXIT_FILE))
    };
    overwrite_spare(exit).or_else(|_| write(directory, EXIT_FILE, exit)).or_else(|_| {
        // On a full disk, the list of packages may not fit.
        overwrite_spare(&ExitRecord { software: None, ..exit.clone() })
    })
}
