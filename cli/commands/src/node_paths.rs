//! Where the node on this machine keeps its files.

use std::path::{Path, PathBuf};

use muster_environments::{EnvironmentStore, Machine};

/// The agent's part of the data directory.
pub const AGENT_DIRECTORY: &str = "agent";

/// The directory of the environments. All data directories of a user share it, because environments
/// are large.
pub fn environments_root(data: &Path) -> PathBuf {
    let private = private_environments_root(data);
    // A store tracks its users by process ids, which mean nothing to another machine.
    if configured_environments_root().is_some() || crate::daemon::host::is_own_directory(data) {
        return private;
    }
    EnvironmentStore::default_root(&Machine::from_process()).unwrap_or(private)
}

/// The directory of the environments for an agent that cannot share those of its user.
pub fn private_environments_root(data: &Path) -> PathBuf {
    configured_environments_root().unwrap_or_else(|| data.join("environments"))
}

fn configured_environments_root() -> Option<PathBuf> {
    std::env::var_os("MUSTER_ENVIRONMENTS").filter(|root| !root.is_empty()).map(PathBuf::from)
}
