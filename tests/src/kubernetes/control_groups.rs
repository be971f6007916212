//! The control groups of a cluster. Without its own, the kubelet would keep measuring every group
//! of the machine.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub(super) const CGROUP_ROOT: &str = "/sys/fs/cgroup";
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// Moves the shell into the groups before `--`, and replaces it with the command after it.
const JOIN_SCRIPT: &str =
    r#"while [ "$1" != -- ]; do echo $$ >"$1/cgroup.procs" || exit; shift; done; shift; exec "$@""#;

static NEXT_ID: AtomicU32 = AtomicU32::new(0);

pub(super) fn is_cgroup_v2() -> bool {
    Path::new(CGROUP_ROOT).join("cgroup.controllers").exists()
}

/// A child of this process's group in each hierarchy. Dropping it removes them.
#[derive(Debug)]
pub(super) struct ControlGroups {
    /// By the controllers of their hierarchy, which are separated by commas and empty for cgroup
    /// v2.
    directories: BTreeMap<String, PathBuf>,
}

impl ControlGroups {
    pub(super) fn create() -> io::Result<Self> {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let name = format!("muster-kubernetes-{}-{id}", std::process::id());
        let mut groups = Self { directories: BTreeMap::new() };
        for line in fs::read_to_string("/proc/self/cgroup")?.lines() {
            let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else {
                continue;
            };
            if controllers.is_empty() != is_cgroup_v2() || controllers.starts_with("name=") {
                continue;
            }
            let parent = PathBuf::from(format!("{CGROUP_ROOT}/{controllers}{path}"));
            let directory = parent.join(&name);
            fs::create_dir_all(&directory)?;
            groups.directories.insert(controllers.to_owned(), directory.clone());
            if controllers == "cpuset" {
                // A new group has no processors, and accepts no process.
                for file in ["cpuset.cpus", "cpuset.mems"] {
                    fs::write(directory.join(file), fs::read(parent.join(file))?)?;
                }
            }
        }
        Ok(groups)
    }

    /// Returns the controllers of each hierarchy.
    pub(super) fn hierarchies(&self) -> impl Iterator<Item = &str> {
        self.directories.keys().map(String::as_str)
    }

    /// Builds a command that runs in the groups.
    pub(super) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("sh");
        command
            .args(["-c", JOIN_SCRIPT, "sh"])
            .args(self.directories.values())
            .args(["--", program]);
        command
    }
}

impl Drop for ControlGroups {
    fn drop(&mut self) {
        // A group is busy until its last process has been reaped.
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        for directory in self.directories.values() {
            while remove(directory).is_err() && Instant::now() < deadline {
                std::thread::park_timeout(Duration::from_millis(20));
            }
        }
    }
}

/// Removes a group with those of its containers.
fn remove(group: &Path) -> io::Result<()> {
    for entry in fs::read_dir(group)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}
