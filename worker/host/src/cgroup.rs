//! Control groups: limit, observe and kill the processes of a replica together.
//!
//! Three layouts are in use, and all of them are supported:
//!
//! * **unified** (cgroup v2): one tree with all controllers;
//! * **hybrid**: each controller in a v1 tree of its own, and beside them a v2 tree without
//!   controllers, which still can kill a whole group at once (`cgroup.kill`, Linux 5.14);
//! * **legacy** (v1 only): the freezer stops a group while its members are killed.
//!
//! Where no group can be created, replicas run without limits, and the agent reports it. In every
//! tree the groups are at `<parent>/muster/<agent>/<replica>/<container>`, so that several agents
//! can share a machine. See `Documentation/admin-guide/cgroup-v2.rst` and `cgroup-v1/` of Linux.

mod accounts;
mod groups;
mod mounts;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

pub use groups::{CPU_PERIOD_MICROS, Groups, Join, Limits, oom_kills};

/// Configures where an agent creates control groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Options {
    /// Do not create control groups.
    pub disabled: bool,
    /// The parent group, as a path from the root of each tree. `None`: the root if it is writable,
    /// else the agent's own group.
    pub parent: Option<PathBuf>,
}

/// The capabilities of one cgroup hierarchy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum TreeKind {
    /// The v2 tree.
    Unified {
        /// Whether it limits CPU.
        cpu: bool,
        /// Whether it limits memory.
        memory: bool,
        /// Whether it has `cgroup.kill`.
        kill: bool,
    },
    /// The v1 cpu controller.
    Cpu,
    /// The v1 memory controller.
    Memory,
    /// The v1 freezer.
    Freezer,
}

/// One directory in one tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Tree {
    kind: TreeKind,
    dir: PathBuf,
}

/// Returns the file that counts the out-of-memory kills in the control group of a process.
pub fn memory_events(pid: i32) -> Option<PathBuf> {
    let mounts = mounts::of(pid);
    let v1 = mounts.iter().find(|mount| mount.controls("memory"));
    let v1 = v1.map(|mount| mount.own().join("memory.oom_control"));
    // A group without the memory controller is counted in the nearest one that has it.
    let v2 = || {
        let own = mounts.iter().find(|mount| mount.is_v2())?.own();
        own.ancestors().map(|group| group.join("memory.events")).find(|file| file.exists())
    };
    v1.or_else(v2)
}

/// The out-of-memory kills in the group of this process, such as that of a Slurm job or of a
/// container. Its limit also applies to replicas that have no memory group of their own.
#[derive(Debug)]
pub struct InheritedKills {
    file: PathBuf,
    at_start: u64,
}

impl InheritedKills {
    /// Starts to count. Returns `None` if the kernel does not.
    pub fn start() -> Option<Self> {
        Self::in_file(memory_events(rustix::process::getpid().as_raw_pid())?)
    }

    /// Forgets the kills so far.
    pub fn restart(self) -> Option<Self> {
        Self::in_file(self.file)
    }

    fn in_file(file: PathBuf) -> Option<Self> {
        let at_start = oom_kills(&fs::read_to_string(&file).ok()?)?;
        Some(Self { file, at_start })
    }

    /// Whether a process has been killed since the start. It may not be one of this replica.
    pub fn has_grown(&self) -> bool {
        let now = fs::read_to_string(&self.file).ok().and_then(|text| oom_kills(&text));
        now.is_some_and(|kills| kills > self.at_start)
    }
}

/// The control groups of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cgroups {
    trees: Vec<Tree>,
}

impl Cgroups {
    /// Finds the usable trees and creates the agent's directories in them. `agent` must be unique
    /// on the host.
    pub fn open(options: &Options, agent: &str) -> Self {
        if options.disabled {
            return Self::default();
        }
        let mounts = mounts::read();
        let agent_dir = |mount: &mounts::Mount| create_agent_dir(mount, options, agent);
        let mut trees = Vec::new();
        let mut cpu = false;
        let mut memory = false;
        let mut kill = false;
        if let Some(dir) = mounts.iter().find(|mount| mount.is_v2()).and_then(agent_dir) {
            (cpu, memory) = (enable_controller(&dir, "cpu"), enable_controller(&dir, "memory"));
            kill = dir.join("cgroup.kill").exists();
            let kind = TreeKind::Unified { cpu, memory, kill };
            trees.push(Tree { kind, dir });
        }
        for (missing, name, kind) in [
            (!cpu, "cpu", TreeKind::Cpu),
            (!memory, "memory", TreeKind::Memory),
            (!kill, "freezer", TreeKind::Freezer),
        ] {
            let v1 = mounts.iter().find(|mount| mount.controls(name));
            if missing && let Some(dir) = v1.and_then(agent_dir) {
                trees.push(Tree { kind, dir });
            }
        }
        Self { trees }
    }

    /// Returns a warning if CPU or memory limits are not enforced.
    pub fn missing_limits(&self) -> Option<String> {
        let any = |wanted: fn(TreeKind) -> bool| self.trees.iter().any(|tree| wanted(tree.kind));
        let cpu = any(|kind| matches!(kind, TreeKind::Cpu | TreeKind::Unified { cpu: true, .. }));
        let memory =
            any(|kind| matches!(kind, TreeKind::Memory | TreeKind::Unified { memory: true, .. }));
        let subject = match (cpu, memory) {
            (true, true) => return None,
            (true, false) => "memory limits are",
            (false, true) => "cpu limits are",
            (false, false) => "cpu and memory limits are",
        };
        let reason = if super::rights::is_root_of_container() {
            "it is a container, whose control groups cannot be changed"
        } else {
            "its agent cannot write control groups; run it as root, or under systemd with \
             Delegate=yes"
        };
        Some(format!("{subject} not enforced on this node: {reason}"))
    }

    /// Creates the groups of a replica, one for each container.
    ///
    /// # Errors
    /// Fails if the kernel rejects a group. Any groups already created are removed.
    pub fn create(&self, replica: &str, containers: &[Limits]) -> io::Result<Groups> {
        let groups = self.named(replica);
        match groups.make(containers) {
            Ok(()) => Ok(groups),
            Err(error) => {
                groups.remove();
                Err(error)
            }
        }
    }

    /// Returns the groups of a replica, whether they exist or not.
    pub fn named(&self, replica: &str) -> Groups {
        let tree = |tree: &Tree| Tree { kind: tree.kind, dir: tree.dir.join(replica) };
        Groups::new(self.trees.iter().map(tree).collect())
    }

    /// Removes the agent's directories, except those that contain groups of replicas.
    pub fn remove_unused(&self) {
        self.remove_unused_accounts();
        for tree in &self.trees {
            let _ = fs::remove_dir(&tree.dir);
        }
    }

    /// The names of all replicas that have groups, in any tree.
    pub fn replicas(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .trees
            .iter()
            .flat_map(|tree| children(&tree.dir))
            .filter_map(|dir| Some(dir.file_name()?.to_str()?.to_owned()))
            .filter(|name| accounts::is_replica(name))
            .collect();
        names.sort();
        names.dedup();
        names
    }
}

/// Whether a controller is enabled in a v2 directory, and can be enabled for its children.
fn enable_controller(dir: &Path, controller: &str) -> bool {
    file_contains_word(&dir.join("cgroup.controllers"), controller)
        && (file_contains_word(&dir.join("cgroup.subtree_control"), controller)
            || fs::write(dir.join("cgroup.subtree_control"), format!("+{controller}")).is_ok())
}

fn file_contains_word(file: &Path, word: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.split_whitespace().any(|entry| entry == word))
}

/// Returns the subdirectories of a directory.
fn children(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}

/// Returns all directories below `dir`, innermost first. Programs may create groups below their
/// own.
fn descendants(dir: &Path) -> Vec<PathBuf> {
    let groups = muster_disk::walk(dir).flatten().skip(1).filter(|entry| entry.metadata.is_dir());
    let mut found = Vec::from_iter(groups.map(|group| group.path));
    found.reverse();
    found
}

/// Creates the agent's directory in a tree. Returns `None` if that is not possible.
fn create_agent_dir(mount: &mounts::Mount, options: &Options, agent: &str) -> Option<PathBuf> {
    let candidates = match &options.parent {
        Some(parent) => vec![mount.point.join(parent.strip_prefix("/").unwrap_or(parent))],
        None => vec![mount.point.clone(), delegated(mount.own())],
    };
    for parent in candidates {
        let dir = parent.join("muster").join(agent);
        if fs::create_dir_all(&dir).is_err() || !may_join(&dir) {
            continue;
        }
        if mount.is_v2() {
            enable_from_root(&mount.point, &dir);
        }
        return Some(dir);
    }
    None
}

/// Whether processes may be moved there. `create_dir_all` also succeeds on a directory of another
/// user.
fn may_join(dir: &Path) -> bool {
    let procs = dir.join("cgroup.procs");
    fs::OpenOptions::new().write(true).open(procs).is_ok()
}

/// Enables the controllers from the root down to `dir`, as far as permitted.
///
/// A v2 group cannot both have members and enable controllers for its children. If the agent is
/// such a member, it moves into a leaf group.
fn enable_from_root(root: &Path, dir: &Path) {
    let mut parents: Vec<&Path> =
        dir.ancestors().skip(1).take_while(|ancestor| ancestor.starts_with(root)).collect();
    parents.reverse();
    for parent in parents {
        // The kernel accepts `cpu` in spite of members, but then allows only threaded children.
        for controller in ["memory", "cpu"] {
            let control = parent.join("cgroup.subtree_control");
            if file_contains_word(&control, controller)
                || !file_contains_word(&parent.join("cgroup.controllers"), controller)
            {
                continue;
            }
            let enable = || fs::write(&control, format!("+{controller}"));
            let busy = |error: &io::Error| error.raw_os_error() == Some(nix::libc::EBUSY);
            if enable().is_err_and(|error| busy(&error)) && move_to_leaf_group(parent).is_ok() {
                let _ = enable();
            }
        }
    }
}

/// The leaf group that contains only the agent. The systemd units use the same name
/// (`DelegateSubgroup`).
const AGENT_GROUP: &str = "muster-agent";

/// Returns the group that the agent may subdivide: the parent of its own group if that is
/// [`AGENT_GROUP`]. A group with members cannot enable controllers for its children, and systemd
/// could not start a new agent in a group that does.
fn delegated(own: PathBuf) -> PathBuf {
    match own.parent() {
        Some(parent) if own.ends_with(AGENT_GROUP) => parent.to_owned(),
        _ => own,
    }
}

fn move_to_leaf_group(parent: &Path) -> io::Result<()> {
    let own = std::process::id().to_string();
    if !file_contains_word(&parent.join("cgroup.procs"), &own) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let leaf = parent.join(AGENT_GROUP);
    fs::create_dir_all(&leaf)?;
    fs::write(leaf.join("cgroup.procs"), own)
}

/// Returns the smallest CPU quota of the agent's group and its ancestors, in millicores.
pub fn own_cpu_quota() -> Option<u64> {
    let v2 = |dir: &Path| {
        let text = fs::read_to_string(dir.join("cpu.max")).ok()?;
        let (quota, period) = text.trim().split_once(' ')?;
        millicores(quota.parse().ok()?, period.parse().ok()?)
    };
    let v1 = |dir: &Path| {
        let quota: i64 = read_number(&dir.join("cpu.cfs_quota_us"))?;
        millicores(u64::try_from(quota).ok()?, read_number(&dir.join("cpu.cfs_period_us"))?)
    };
    smallest_limit("cpu", v2, v1)
}

fn millicores(quota: u64, period: u64) -> Option<u64> {
    quota.saturating_mul(1000).checked_div(period)
}

/// Returns the smallest memory limit of the agent's group and its ancestors, in bytes.
pub fn own_memory_limit() -> Option<u64> {
    let v2 = |dir: &Path| read_number(&dir.join("memory.max"));
    let v1 = |dir: &Path| read_number(&dir.join("memory.limit_in_bytes"));
    smallest_limit("memory", v2, v1)
}

fn smallest_limit(
    controller: &str,
    v2: impl Fn(&Path) -> Option<u64>,
    v1: impl Fn(&Path) -> Option<u64>,
) -> Option<u64> {
    let mut found = Vec::new();
    for mount in mounts::read() {
        let own = mount.own();
        let dirs = own.ancestors().take_while(|dir| dir.starts_with(&mount.point));
        if mount.is_v2() {
            found.extend(dirs.filter_map(&v2));
        } else if mount.controls(controller) {
            found.extend(dirs.filter_map(&v1));
        }
    }
    found.into_iter().min()
}

fn read_number<T: std::str::FromStr>(file: &Path) -> Option<T> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests;
