//! Makes the replicas of an MPI job behave like the separate hosts that MPI takes them for.
//!
//! `docs/development/adr/0087-mpi-replicas-as-hosts.md` has the reasons for this design.

pub(crate) mod host_name;
pub(crate) mod launcher;
pub(crate) mod lost_daemons;
mod watched_run;

use muster_model::{HOSTFILE, LaunchSpec};

pub use launcher::{
    DEVICE_VARIABLES, ENVIRONMENT_DIR_VARIABLE, LAUNCHER_VARIABLE, LauncherFacts, MPI_LAUNCHERS,
};
pub use lost_daemons::{DaemonFailure, DaemonWatch, WATCH_VARIABLE};
pub use watched_run::{RunEnd, run_watched};

/// Whether the replica is the one that runs `mpirun`.
pub(crate) fn is_launcher(spec: &LaunchSpec) -> bool {
    spec.role.files.iter().any(|file| file.path == HOSTFILE)
}

/// Whether the replica waits for the ranks of a Launcher.
pub(crate) fn is_worker(spec: &LaunchSpec) -> bool {
    !is_launcher(spec) && spec.naming.iter().any(|role| role.role.lower() == "launcher")
}
