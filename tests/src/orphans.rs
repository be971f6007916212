//! Finding the processes and mounts that belong to replicas.

use std::fs;
use std::path::Path;

/// The environment variable that marks a test's replica processes. Its value is the data directory.
pub const MARKER_ENV_VAR: &str = "MUSTER_TEST_MARK";

/// Removes the overlays that an agent has left for the jobs that were running when it ended.
pub(crate) fn unmount_workspaces(data: &Path) {
    for folder in fs::read_dir(data.join("agent/folders")).into_iter().flatten().flatten() {
        // Most copies are plain directories.
        let _ = nix::mount::umount2(&folder.path().join("copy"), nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Returns the PIDs of the shims of the agent on this data directory, and of all processes that its
/// replicas started, directly or indirectly.
pub fn replica_processes(data: &Path) -> Vec<i32> {
    let mark = format!("{MARKER_ENV_VAR}={}", data.display());
    let replicas = data.join("agent/replicas").to_string_lossy().into_owned();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let text = |file: &str| {
            let bytes = fs::read(entry.path().join(file)).unwrap_or_default();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let environment = text("environ");
        let has = |wanted: &str| environment.split('\0').any(|variable| variable == wanted);
        // The pods of services come from controllers, and so have no mark.
        let is_pod = has("MUSTER_JOB_KIND=Pod") && environment.contains(&replicas);
        if has(&mark) || is_pod || text("cmdline").contains(&replicas) {
            found.push(pid);
        }
    }
    found
}
