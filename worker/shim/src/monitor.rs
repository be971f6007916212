//! The tasks that a shim passes to container monitors, as files below the replica's directory.
//!
//! A container is started by its engine, so it is not a child of the shim. The shim starts a
//! monitor as a proxy, which creates the container, forwards its output, and exits once the
//! container has exited and is removed. Monitors need an engine client, which this crate does not
//! link, so they are implemented in muster-shim-services.

use std::path::{Path, PathBuf};

use muster_model::SecurityContext;
use serde::{Deserialize, Serialize};

use crate::machine::cgroup::Limits;

/// One container to run, or only to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerTask {
    /// The engine's socket.
    pub engine: PathBuf,
    pub container: NewContainer,
    /// Only stop and remove the container, because its previous monitor was killed.
    pub only_remove: bool,
}

/// A program to run in a running container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecTask {
    /// The engine's socket.
    pub engine: PathBuf,
    /// The container's name in the engine.
    pub container: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Whether the monitor's standard input is forwarded to the program.
    pub stdin: bool,
    /// Whether standard input is a terminal.
    pub tty: bool,
}

/// The specification of a container to create.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewContainer {
    /// A unique name.
    pub name: String,
    /// The name of the replica's directory.
    pub replica: String,
    /// Its host name, if that is not the machine's.
    #[serde(default)]
    pub host_name: Option<String>,
    /// Informational labels for users who inspect the engine.
    pub labels: Vec<(String, String)>,
    /// The image's id.
    pub image: String,
    /// Replaces the image's entry point, unless empty.
    pub command: Vec<String>,
    /// Replaces the image's arguments, unless empty.
    pub args: Vec<String>,
    /// Variables in addition to the image's.
    pub environment: Vec<(String, String)>,
    /// Its working directory, if that is not the image's.
    pub directory: Option<String>,
    pub binds: Vec<Bind>,
    /// The path and size limit in bytes of each private tmpfs.
    pub memory: Vec<(String, Option<u64>)>,
    pub limits: Limits,
    /// The indices of its NVIDIA GPUs, which NVIDIA's container toolkit provides.
    pub gpus: Vec<u32>,
    /// Further device files of the host, or folders of them.
    #[serde(default)]
    pub devices: Vec<String>,
    #[serde(default)]
    pub security: SecurityContext,
}

/// A bind mount of a host path into a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// Its path on the machine.
    pub source: String,
    /// Its path in the container.
    pub target: String,
    /// Whether the container may only read it.
    pub read_only: bool,
}

impl Bind {
    /// Returns a bind that the container may only read.
    pub(crate) fn read_only(source: impl AsRef<Path>, target: impl AsRef<Path>) -> Self {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        Self { source: text(source.as_ref()), target: text(target.as_ref()), read_only: true }
    }
}

/// The name prefix of files that hold an [`ExecTask`]. Other files hold a [`ContainerTask`].
pub const EXEC_TASK_PREFIX: &str = "exec-";

/// Returns the name of the file, next to the task file, to which a monitor writes its container's
/// exit status.
pub fn exit_file(task: &str) -> String {
    format!("{task}.exit")
}
