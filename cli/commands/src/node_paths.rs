//! Where the node on this machine keeps its files.

use std::path::{Path, PathBuf};

use muster_environments::{EnvironmentStore, Machine};

/// The agent's part of the data directory.
pub const AGENT_DIRECTORY: &str = "agent";

/// The directory of the environments. All data directories of a user share it, because environments
/// are large.
pub fn environments_root(data: &Path) -> PathBuf {
    if let Some(root) = std::env::var_os("MUSTER_ENVIRONMENTS").filter(|root| !root.is_empty()) {
        return root.into();
    }
    // A store tracks its users by process ids, which mean nothing to another machine.
    if crate::daemon::host::is_own_directory(data) {
        return data.join("environments");
    }
    EnvironmentStore::default_root(&Machine::from_process())
        .unwrap_or_else(|| data.join("environments"))
}
