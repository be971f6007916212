//! The Launcher of an MPI job, as a process in it sees it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use muster_commands::exit::Failure;
use muster_shim::mpi::{
    ENVIRONMENT_DIR_VARIABLE, LAUNCHER_VARIABLE, LauncherFacts, WATCH_VARIABLE,
};

/// The variable in which the wrapper of `mpirun` lists, separated by spaces, the variables that the
/// remote shell sends in its place. `*` stands for all.
pub(super) const SEND_VARIABLE: &str = "MUSTER_RSH_SEND";
/// The variable that tells the remote shell to start in the counterpart of its own directory.
pub(super) const FOLLOW_VARIABLE: &str = "MUSTER_RSH_FOLLOW";

/// A directory of the Launcher that has another path in a Worker.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) path: String,
    /// A shell expansion that gives the Worker's path.
    pub(super) counterpart: &'static str,
    /// Whether a Worker uses the Launcher's directory if it can see it. The Launcher's script may
    /// have installed packages there.
    pub(super) is_shared: bool,
}

#[derive(Debug)]
pub(super) struct Launcher {
    pub(super) facts: LauncherFacts,
    /// The variables of this process.
    pub(super) variables: BTreeMap<String, OsString>,
    /// Its working directory, unless that was deleted.
    pub(super) directory: Option<PathBuf>,
}

impl Launcher {
    /// Returns `None` outside a Launcher.
    pub(super) fn from_environment() -> Result<Option<Self>, Failure> {
        let Ok(json) = std::env::var(LAUNCHER_VARIABLE) else { return Ok(None) };
        let facts = serde_json::from_str(&json).map_err(|error| {
            Failure::usage(format!("{LAUNCHER_VARIABLE} was changed, and is invalid: {error}"))
        })?;
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        let directory = std::env::current_dir().ok();
        Ok(Some(Self { facts, variables: variables.collect(), directory }))
    }

    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name)?.to_str()
    }

    /// Whether a variable describes the Launcher or its node, so that no other replica may get it.
    /// One that the job has changed is the job's.
    pub(super) fn is_own(&self, name: &str) -> bool {
        let initial = self.facts.own_variables.get(name).map(String::as_str);
        [LAUNCHER_VARIABLE, SEND_VARIABLE, FOLLOW_VARIABLE, WATCH_VARIABLE].contains(&name)
            || initial.is_some() && initial == self.variable(name)
    }

    /// Whether a host is a replica of the job.
    pub(super) fn is_job_host(&self, host: &str) -> Result<bool, Failure> {
        // An init container may run before the file can be written.
        let hostfile = muster_disk::read_optional(self.facts.hostfile.as_ref())?;
        let Some(hostfile) = hostfile else { return Ok(false) };
        let lines = String::from_utf8_lossy(&hostfile);
        let replica = host.split('.').next();
        let mut replicas = lines.lines().map(|line| line.split(['.', ':', ' ']).next());
        Ok(replica == self.variable("MUSTER_REPLICA") || replicas.any(|known| known == replica))
    }

    /// Whether a command for a host runs in this process.
    pub(super) fn runs_itself(&self, host: &str) -> Result<bool, Failure> {
        let label = host.split('.').next();
        if self.is_job_host(host)? {
            // The replica accepts no command before its init containers have ended.
            return Ok(self.facts.is_init_container && label == self.variable("MUSTER_REPLICA"));
        }
        // Hydra is told to use its remote shell for every host, so that it does for all Workers.
        let machine = rustix::system::uname();
        Ok(["localhost", "127.0.0.1", &self.facts.node_address].contains(&host)
            || label == machine.nodename().to_string_lossy().split('.').next())
    }

    /// Whether a launcher that copies the environment would replace the GPUs of the ranks.
    pub(super) fn would_hide_gpus(&self) -> bool {
        let parent = fs::read(format!("/proc/{}/cmdline", std::os::unix::process::parent_id()));
        let copies_nothing = parent.is_ok_and(|line| {
            line.split(|byte| *byte == 0).any(|word| word == b"-genvnone" || word == b"-genvlist")
        });
        self.is_own("CUDA_VISIBLE_DEVICES") && !copies_nothing
    }

    /// Returns the directory with the shim's sockets and the Python module.
    pub(super) fn module_dir(&self) -> Option<&str> {
        let (folder, _) = self.facts.own_variables.get("MUSTER_SOCKET")?.rsplit_once('/')?;
        Some(folder)
    }

    /// Returns the directories that have other paths in Workers.
    pub(super) fn places(&self) -> Vec<Place> {
        let place = |path: Option<&str>, counterpart, is_shared| {
            let path = path.filter(|path| !path.is_empty())?.to_owned();
            Some(Place { path, counterpart, is_shared })
        };
        let places = [
            place(self.variable("MUSTER_FOLDER_COPY"), "$MUSTER_FOLDER_COPY", false),
            place(self.module_dir(), "${MUSTER_SOCKET%/*}", false),
            place(self.variable("MUSTER_LAYER"), "$MUSTER_LAYER", true),
            place(self.variable(ENVIRONMENT_DIR_VARIABLE), "$MUSTER_ENVIRONMENT_DIR", true),
        ];
        places.into_iter().flatten().collect()
    }

    /// Whether the working directory is one that Muster has made on this node.
    pub(super) fn is_in_node_directory(&self) -> bool {
        let Some(directory) = &self.directory else { return false };
        let mut roots =
            self.variable("MUSTER_FOLDER_COPY").into_iter().chain([&*self.facts.work_dir]);
        roots.any(|root| fs::canonicalize(root).is_ok_and(|root| directory.starts_with(root)))
    }
}
