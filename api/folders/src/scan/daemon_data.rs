//! Recognizes what Muster keeps in a data directory that lies in a project.
//!
//! It has the cluster's keys and the files of other runs, so it is neither sent nor recorded, and
//! no job counts as its writer. The directory may also have files of the user, or be the project
//! itself, so Muster's entries are known by their names.

use std::fs;
use std::path::Path;

use muster_model::matches_any_pattern;

/// The file that marks a data directory.
pub const DATA_MARKER: &str = ".muster-data";

/// Each of these sets of paths shows a data directory. Daemons before 0.6 leave no marker.
const SIGNS: [&[&str]; 3] = [
    &[DATA_MARKER],
    &["coordinator/log", "coordinator/records"],
    &["agent/identity.json", "agent/lock"],
];

/// The entries that daemons and commands of any version create in a data directory. A new one must
/// be added here.
const OWN_ENTRIES: &str = ".muster-data .*.new .*.removed .*.spare *.key agent agent-process.json \
    agent.log agent.pid artifact-roots artifacts audit coordinator coordinator.new coordinator.old \
    daemon.lock daemon.log daemon.log.1 endpoint.json environments fetched.json folders \
    gateway-port host.json https idle.json keys mlflow notebook-links port-*.taken runs token \
    trust uploads web-proxy";

/// Whether a daemon keeps its data in a directory.
pub fn is_data_directory(directory: &Path) -> bool {
    SIGNS.iter().any(|paths| paths.iter().all(|path| directory.join(path).exists()))
}

/// Whether a path is one of Muster's entries in a data directory, or a data directory that has
/// nothing else.
pub fn is_daemon_data(path: &Path, is_directory: bool) -> bool {
    if has_own_name(path) && path.parent().is_some_and(is_data_directory) {
        return true;
    }
    is_directory
        && is_data_directory(path)
        && fs::read_dir(path).is_ok_and(|it| it.flatten().all(|entry| has_own_name(&entry.path())))
}

fn has_own_name(path: &Path) -> bool {
    match path.file_name().and_then(|name| name.to_str()) {
        // Many projects have a folder of this name. Muster's is beside its environments.
        Some("images") => path.with_file_name("environments").exists(),
        name => name.is_some_and(|name| matches_any_pattern(OWN_ENTRIES, name)),
    }
}
