//! The control groups of one replica. The agent creates them with their limits, the shim adds
//! processes to them, and either may kill and remove them.

use std::fs;
use std::io;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};

use muster_model::{ContainerSpec, ResourceName};
use muster_privileges::device_cgroup::{self, Cards};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::{Tree, TreeKind, descendants};
use crate::memory::counter;

/// The period of a CPU quota, in microseconds; the kernel's default.
pub const CPU_PERIOD_MICROS: u64 = 100_000;

/// The smallest quota that the kernel accepts, in microseconds.
const MIN_CPU_QUOTA_MICROS: u64 = 1000;

/// The resource limits of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Guaranteed CPU in millicores, or 0 for none.
    pub cpu_request: u64,
    /// The CPU limit in millicores, or 0 for no limit.
    pub cpu_limit: u64,
    /// The memory limit in bytes, or 0 for no limit.
    pub memory_limit: u64,
}

impl Limits {
    /// The limits of a container's specification.
    pub fn of(container: &ContainerSpec) -> Self {
        Self {
            cpu_request: container.requests.get(&ResourceName::cpu()),
            cpu_limit: container.limits.get(&ResourceName::cpu()),
            memory_limit: container.limits.get(&ResourceName::memory()),
        }
    }

    /// Whether a group is needed in this tree. Joining a v1 group makes the kernel synchronize with
    /// every CPU, so one is created only to enforce a limit.
    fn needs_group(self, kind: TreeKind) -> bool {
        match kind {
            TreeKind::Unified { .. } | TreeKind::Freezer => true,
            TreeKind::Cpu => self.cpu_request > 0 || self.cpu_limit > 0,
            TreeKind::Memory => self.memory_limit > 0,
        }
    }

    /// Whether CPU or memory is limited.
    pub fn limits_anything(&self) -> bool {
        self.cpu_limit > 0 || self.memory_limit > 0
    }

    /// The v1 weight: 1024 for a whole core, as Kubernetes converts it.
    pub fn shares(self) -> u64 {
        (self.cpu_request * 1024 / 1000).clamp(2, 262_144)
    }

    /// The v2 weight, 1 ..= 10000, by the linear conversion that systemd and Kubernetes use.
    pub(super) fn weight(self) -> u64 {
        1 + (self.shares() - 2) * 9999 / 262_142
    }

    /// The cpu quota in microseconds, of a period of [`CPU_PERIOD_MICROS`].
    pub fn quota(self) -> u64 {
        (self.cpu_limit * CPU_PERIOD_MICROS / 1000).max(MIN_CPU_QUOTA_MICROS)
    }
}

/// The control groups of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Groups {
    trees: Vec<Tree>,
}

/// How a process joins the groups of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Join {
    /// The directory in the v2 tree in which it is created.
    pub unified: Option<PathBuf>,
    /// The files to which it writes `0` to join.
    pub files: Vec<PathBuf>,
}

impl Groups {
    pub(super) fn new(trees: Vec<Tree>) -> Self {
        Self { trees }
    }

    pub(super) fn make(&self, containers: &[Limits]) -> io::Result<()> {
        for tree in &self.trees {
            if !containers.iter().any(|limits| limits.needs_group(tree.kind)) {
                continue;
            }
            create(&tree.dir)?;
            if let TreeKind::Unified { cpu, memory, .. } = tree.kind {
                for (enabled, controller) in [(cpu, "+cpu"), (memory, "+memory")] {
                    if enabled {
                        write(&tree.dir.join("cgroup.subtree_control"), controller)?;
                    }
                }
            }
            let cpu_request = containers.iter().map(|limits| limits.cpu_request).sum();
            let sum = Limits { cpu_request, ..Limits::default() };
            apply_limits(tree.kind, &tree.dir, sum)?;
            for (index, limits) in containers.iter().enumerate() {
                if !limits.needs_group(tree.kind) {
                    continue;
                }
                let dir = container_dir(&tree.dir, index);
                create(&dir)?;
                apply_limits(tree.kind, &dir, *limits)?;
            }
        }
        Ok(())
    }

    /// Lets an account add processes to the groups of the containers and kill them. It cannot
    /// change their limits.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn delegate(&self, containers: usize, uid: u32) -> io::Result<()> {
        for tree in &self.trees {
            let containers: Vec<_> = (0..containers).map(|n| container_dir(&tree.dir, n)).collect();
            let mut files: Vec<_> = containers.iter().map(|dir| dir.join("cgroup.procs")).collect();
            let controls: &[&str] = match tree.kind {
                TreeKind::Unified { kill: true, .. } => &["cgroup.kill"],
                TreeKind::Unified { .. } => &["cgroup.freeze"],
                TreeKind::Freezer => &["freezer.state"],
                TreeKind::Cpu | TreeKind::Memory => &[],
            };
            for dir in containers.iter().chain([&tree.dir]) {
                files.extend(controls.iter().map(|name| dir.join(name)));
            }
            for file in files {
                match chown(&file, Some(uid), None) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => {
                        return Err(with_path(&file, &error));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Sets the GPU cards that the replica's processes can open.
    ///
    /// # Errors
    /// When there is no v2 tree, or the kernel refuses.
    pub fn allow_cards(&self, cards: Cards<'_>) -> io::Result<()> {
        let unified = self.trees.iter().find(|tree| matches!(tree.kind, TreeKind::Unified { .. }));
        device_cgroup::allow(&unified.ok_or(io::ErrorKind::Unsupported)?.dir, cards)
    }

    /// How a process joins a container's groups.
    pub fn join(&self, index: usize) -> Join {
        let mut join = Join::default();
        for tree in &self.trees {
            let dir = container_dir(&tree.dir, index);
            match tree.kind {
                TreeKind::Unified { .. } => join.unified = Some(dir),
                // There is no group if nothing is limited.
                _ if dir.is_dir() => join.files.push(dir.join("cgroup.procs")),
                _ => {}
            }
        }
        join
    }

    /// Makes the OOM killer end one process of a container instead of all, as it does with v1.
    pub fn kill_singly_on_oom(&self, containers: usize) {
        for tree in &self.trees {
            if let TreeKind::Unified { memory: true, .. } = tree.kind {
                for index in 0..containers {
                    // A kernel without this file never kills the group.
                    let _ = write(&container_dir(&tree.dir, index).join("memory.oom.group"), "0");
                }
            }
        }
    }

    /// Returns the bytes that the containers use, without the caches that the kernel can reclaim.
    /// Returns `None` unless the memory of each of them is counted.
    pub fn memory(&self, containers: usize) -> Option<u64> {
        self.trees.iter().find_map(|tree| {
            (0..containers).map(|index| memory(tree.kind, &container_dir(&tree.dir, index))).sum()
        })
    }

    /// Returns how many processes of a container the OOM killer has killed.
    pub fn oom_kills(&self, index: usize) -> u64 {
        self.counted_oom_kills(index).unwrap_or(0)
    }

    /// Like [`Self::oom_kills`]. Returns `None` if the container has no memory group.
    pub fn counted_oom_kills(&self, index: usize) -> Option<u64> {
        let count = |tree: &Tree| {
            let dir = container_dir(&tree.dir, index);
            let file = match tree.kind {
                TreeKind::Unified { memory: true, .. } => dir.join("memory.events"),
                TreeKind::Memory => dir.join("memory.oom_control"),
                _ => return None,
            };
            oom_kills(&fs::read_to_string(file).ok()?)
        };
        self.trees.iter().find_map(count)
    }

    /// Sends SIGKILL to every member of the groups. Without `cgroup.kill` it may miss new members:
    /// repeat it until [`Self::is_empty`].
    pub fn kill(&self) {
        for tree in &self.trees {
            match tree.kind {
                TreeKind::Unified { kill: true, .. } => {
                    let _ = fs::write(tree.dir.join("cgroup.kill"), "1");
                }
                TreeKind::Unified { .. } => kill_frozen(&tree.dir, "cgroup.freeze", "1", "0"),
                TreeKind::Freezer => kill_frozen(&tree.dir, "freezer.state", "FROZEN", "THAWED"),
                TreeKind::Cpu | TreeKind::Memory => kill_members(&tree.dir),
            }
        }
    }

    /// Sends SIGKILL to every member of one container's groups, if the kernel has `cgroup.kill`.
    pub fn kill_container(&self, index: usize) {
        for tree in &self.trees {
            if let TreeKind::Unified { kill: true, .. } = tree.kind {
                let _ = fs::write(container_dir(&tree.dir, index).join("cgroup.kill"), "1");
            }
        }
    }

    /// Returns the processes in the groups.
    pub fn members(&self) -> Vec<Pid> {
        self.trees.first().map(|tree| members(&tree.dir)).unwrap_or_default()
    }

    /// Whether the groups have no members.
    pub fn is_empty(&self) -> bool {
        self.trees.iter().all(|tree| members(&tree.dir).is_empty())
    }

    /// Removes the groups and returns whether they are gone. A group with members is not removed.
    pub fn remove(&self) -> bool {
        let mut gone = true;
        for tree in &self.trees {
            for group in descendants(&tree.dir) {
                let _ = fs::remove_dir(group);
            }
            gone &= match fs::remove_dir(&tree.dir) {
                Ok(()) => true,
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            };
        }
        gone
    }
}

/// Parses the OOM kill count from `memory.events` or `memory.oom_control`.
pub fn oom_kills(text: &str) -> Option<u64> {
    counter(text, "oom_kill")
}

fn memory(kind: TreeKind, dir: &Path) -> Option<u64> {
    let read = |file: &str| fs::read_to_string(dir.join(file)).ok();
    let sum = |names: &[&str]| -> Option<u64> {
        let stat = read("memory.stat")?;
        names.iter().map(|name| counter(&stat, name)).sum()
    };
    match kind {
        TreeKind::Unified { memory: true, .. } => {
            let charged: u64 = read("memory.current")?.trim().parse().ok()?;
            Some(charged.saturating_sub(sum(&[
                "active_file",
                "inactive_file",
                "slab_reclaimable",
            ])?))
        }
        // The total of v1 includes the kernel's caches, whose size it does not show.
        TreeKind::Memory => sum(&["total_rss", "total_shmem"]),
        _ => None,
    }
}

fn container_dir(replica: &Path, index: usize) -> PathBuf {
    replica.join(format!("c{index}"))
}

fn create(dir: &Path) -> io::Result<()> {
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(with_path(dir, &error)),
        _ => Ok(()),
    }
}

fn write(file: &Path, value: &str) -> io::Result<()> {
    fs::write(file, value).map_err(|error| with_path(file, &error))
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn apply_limits(kind: TreeKind, dir: &Path, limits: Limits) -> io::Result<()> {
    let set = |file: &str, value: &str| write(&dir.join(file), value);
    let (cpu_v2, memory_v2) = match kind {
        TreeKind::Unified { cpu, memory, .. } => (cpu, memory),
        _ => (false, false),
    };
    if limits.cpu_request > 0 {
        if cpu_v2 {
            set("cpu.weight", &limits.weight().to_string())?;
        } else if kind == TreeKind::Cpu {
            set("cpu.shares", &limits.shares().to_string())?;
        }
    }

    if limits.cpu_limit > 0 {
        if cpu_v2 {
            set("cpu.max", &format!("{} {CPU_PERIOD_MICROS}", limits.quota()))?;
        } else if kind == TreeKind::Cpu {
            set("cpu.cfs_period_us", &CPU_PERIOD_MICROS.to_string())?;
            set("cpu.cfs_quota_us", &limits.quota().to_string())?;
        }
    }

    if limits.memory_limit > 0 {
        let bytes = limits.memory_limit.to_string();
        // Swap is not limited if the kernel has no swap accounting.
        if memory_v2 {
            set("memory.max", &bytes)?;
            let _ = set("memory.swap.max", "0");
            // A rank that lost only one of its processes would hang waiting for it.
            let _ = set("memory.oom.group", "1");
        } else if kind == TreeKind::Memory {
            set("memory.limit_in_bytes", &bytes)?;
            let _ = set("memory.memsw.limit_in_bytes", &bytes);
        }
    }

    Ok(())
}

/// The members of a group and of the groups below it.
fn members(dir: &Path) -> Vec<Pid> {
    let mut found = Vec::new();
    for group in descendants(dir).into_iter().chain([dir.to_owned()]) {
        let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        let pids = text.lines().filter_map(|line| line.parse().ok());
        found.extend(pids.filter_map(Pid::from_raw));
    }
    found
}

fn kill_members(dir: &Path) {
    for pid in members(dir) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Kills the members while they are frozen, so that none can fork. `freeze` and `thaw` are what is
/// written to `file`.
fn kill_frozen(dir: &Path, file: &str, freeze: &str, thaw: &str) {
    // On some kernels the v1 freezer does not include the groups below.
    let groups: Vec<PathBuf> = descendants(dir).into_iter().chain([dir.to_owned()]).collect();
    for group in &groups {
        let _ = fs::write(group.join(file), freeze);
    }
    kill_members(dir);
    for group in &groups {
        let _ = fs::write(group.join(file), thaw);
    }
}

/// The limits in the kernel, for tests: memory in bytes and CPU quota in microseconds.
#[cfg(test)]
pub(super) fn effective(groups: &Groups, index: usize) -> (Option<u64>, Option<u64>) {
    use super::read_number;
    let mut bytes = None;
    let mut quota = None;
    for tree in &groups.trees {
        let dir = container_dir(&tree.dir, index);
        bytes = bytes
            .or_else(|| read_number(&dir.join("memory.max")))
            .or_else(|| read_number(&dir.join("memory.limit_in_bytes")));
        let v2 = || {
            let text = fs::read_to_string(dir.join("cpu.max")).ok()?;
            text.split(' ').next()?.parse().ok()
        };
        quota = quota.or_else(v2).or_else(|| read_number(&dir.join("cpu.cfs_quota_us")));
    }
    (bytes, quota)
}
