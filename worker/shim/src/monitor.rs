//! What a shim tells the monitors of its containers, in files below the replica's directory.
//!
//! A container is no child of the shim: its engine starts it. So the shim starts a monitor in its place, which has the
//! container made, passes its output on, and ends when the container has ended and is removed. Monitors talk to engines,
//! whose client this crate does not link: they are part of muster-shim-services.

use std::path::PathBuf;

use muster_model::SecurityContext;
use serde::{Deserialize, Serialize};

use crate::machine::cgroup::Limits;

/// One container to run, or only to remove.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerTask {
    /// The engine's socket.
    pub engine: PathBuf,
    /// The container.
    pub container: NewContainer,
    /// Only end and remove it: its monitor was killed.
    pub only_remove: bool,
}

/// A program to run in a container that runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecTask {
    /// The engine's socket.
    pub engine: PathBuf,
    /// The container's name in the engine.
    pub container: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Whether it reads what the monitor is given.
    pub stdin: bool,
    /// Whether standard input is a terminal.
    pub tty: bool,
}

/// What a container is made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewContainer {
    /// Its name, which no other has.
    pub name: String,
    /// The name of the replica's directory.
    pub replica: String,
    /// For people who look at the engine.
    pub labels: Vec<(String, String)>,
    /// The image's id.
    pub image: String,
    /// In place of the image's entry point, if it is not empty.
    pub command: Vec<String>,
    /// In place of the image's arguments, likewise.
    pub args: Vec<String>,
    /// Beside what the image sets.
    pub environment: Vec<(String, String)>,
    /// Its working directory, if that is not the image's.
    pub directory: Option<String>,
    /// Paths of the machine that it sees.
    pub binds: Vec<Bind>,
    /// Paths at which it has a tmpfs of its own, with its size in bytes.
    pub memory: Vec<(String, Option<u64>)>,
    /// What it may use.
    pub limits: Limits,
    /// The indices of its GPUs.
    pub gpus: Vec<u32>,
    /// Who runs it.
    #[serde(default)]
    pub security: SecurityContext,
}

/// A path of the machine that a container sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bind {
    /// Its path on the machine.
    pub source: String,
    /// Its path in the container.
    pub target: String,
    /// Whether the container may only read it.
    pub read_only: bool,
}

/// What the names of files with an [`ExecTask`] begin with. Other files hold a [`ContainerTask`].
pub const EXEC: &str = "exec-";

/// The file in which a monitor writes how its container ended; it lies beside that of its task.
#[must_use]
pub fn outcome(task: &str) -> String {
    format!("{task}.exit")
}
