//! Recognizes what Muster keeps in a data directory that lies in a project.
//!
//! It has the cluster's keys and the files of other runs, so it is neither sent nor recorded, and
//! no job counts as its writer. The directory may also have files of the user, or be the project
//! itself, so Muster's entries are known by their names. In a Slurm job, the same holds for the
//! logs that Slurm writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The file that marks a data directory.
pub const DATA_MARKER: &str = ".muster-data";

/// Each of these sets of paths shows a data directory. An old one has no marker.
const SIGNS: [&[&str]; 3] = [
    &[DATA_MARKER],
    &["coordinator/log", "coordinator/records"],
    &["agent/identity.json", "agent/lock"],
];

/// The entries that daemons and commands of any version create in a data directory. A new one must
/// be added here, or to [`OWN_AFFIXES`].
const OWN_ENTRIES: &[&str] = &[
    ".muster-data",
    "agent",
    "agent-process.json",
    "agent.log",
    "agent.pid",
    "artifact-roots",
    "artifacts",
    "audit",
    "coordinator",
    "coordinator.new",
    "coordinator.old",
    "daemon.lock",
    "daemon.log",
    "daemon.log.1",
    "endpoint.json",
    "environments",
    "fetched.json",
    "folders",
    "gateway-port",
    "host.json",
    "https",
    "idle.json",
    "keys",
    "mlflow",
    "notebook-links",
    "runs",
    "token",
    "trust",
    "uploads",
    "web-proxy",
];
/// The start and the end of those entries whose names vary.
const OWN_AFFIXES: [(&str, &str); 5] =
    [(".", ".new"), (".", ".removed"), (".", ".spare"), ("", ".key"), ("port-", ".taken")];

/// The output files of the Slurm job in which this process works, if it does.
static SLURM_LOGS: OnceLock<Vec<PathBuf>> = OnceLock::new();

/// Makes this process count a Slurm job's output files, and those with Slurm's default name, as the
/// data of a daemon. Only the first call has an effect.
pub fn ignore_slurm_logs<'p>(files: impl IntoIterator<Item = &'p PathBuf>) {
    SLURM_LOGS.get_or_init(|| files.into_iter().filter_map(|it| it.canonicalize().ok()).collect());
}

fn is_slurm_log(path: &Path) -> bool {
    let Some(files) = SLURM_LOGS.get() else { return false };
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with("slurm-") && name.strip_suffix(".out").is_some())
        || files.iter().any(|file| file == path)
}

/// Whether a daemon keeps its data in a directory.
pub fn is_data_directory(directory: &Path) -> bool {
    SIGNS.iter().any(|paths| paths.iter().all(|path| directory.join(path).exists()))
}

/// Whether a path is one of Muster's entries in a data directory, or a data directory that has
/// nothing else.
pub fn is_daemon_data(path: &Path, is_directory: bool) -> bool {
    if is_slurm_log(path) || has_own_name(path) && path.parent().is_some_and(is_data_directory) {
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
        // The directory of a Slurm job has no files of the user.
        _ if path.ancestors().nth(2).is_some_and(|root| root.ends_with("muster-slurm")) => true,
        Some(name) => {
            OWN_ENTRIES.contains(&name)
                || OWN_AFFIXES
                    .iter()
                    .any(|(start, end)| name.starts_with(start) && name.ends_with(end))
        }
        None => false,
    }
}
