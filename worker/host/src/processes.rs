//! Processes of this machine as `/proc` shows them.
//!
//! Pids are reused. So a process is identified by its pid and start time, or by a pidfd while it is
//! examined and killed.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use muster_agent_core::launch::MARKER_VARIABLE;
use muster_disk::ProcessStat;
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{
    Pid, PidfdFlags, Signal, kill_process, kill_process_group, pidfd_open, pidfd_send_signal,
};

/// For the watcher of a warm start, returns the pid of the client process that it serves.
fn client_of(stat: &ProcessStat) -> Option<i32> {
    stat.name.strip_prefix("warm:")?.parse().ok()
}

/// Returns the start time of a process in clock ticks since boot, or `None` if it does not exist or
/// is a zombie.
pub fn start_ticks(pid: i32) -> Option<u64> {
    ProcessStat::read(pid).filter(|stat| stat.state != 'Z').map(|stat| stat.started)
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// A process of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Process {
    pub pid: Pid,
    /// The pid of its parent.
    pub parent: i32,
    pub group: i32,
    /// The start time in clock ticks since boot.
    pub started: u64,
}

impl Process {
    /// Returns `None` if the process does not exist or is a zombie.
    pub fn read(pid: i32) -> Option<Self> {
        let ProcessStat { parent, group, started, .. } =
            ProcessStat::read(pid).filter(|stat| stat.state != 'Z')?;
        Some(Self { pid: Pid::from_raw(pid)?, parent, group, started })
    }

    pub fn is_alive(&self) -> bool {
        start_ticks(self.pid.as_raw_pid()) == Some(self.started)
    }

    /// Returns its children among `all`.
    pub fn children<'a>(&self, all: &'a [Self]) -> impl Iterator<Item = &'a Self> + use<'a> {
        let pid = self.pid.as_raw_pid();
        all.iter().filter(move |process| process.parent == pid)
    }

    /// Whether it descends from `ancestor` through processes among `all`.
    pub fn is_below(&self, ancestor: &Self, all: &[Self]) -> bool {
        ancestor.children(all).any(|child| child.pid == self.pid || self.is_below(child, all))
    }
}

/// Returns the wait status of a process, from the start of its exit until its parent collects it.
pub fn wait_status(process: &Process) -> Option<i32> {
    ProcessStat::read(process.pid.as_raw_pid())
        .filter(|stat| stat.started == process.started)?
        .exit_status
}

/// Returns the folders of a process's threads.
pub fn threads(pid: i32) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Like [`descendants`], without reading every process of the machine. It may miss a process while
/// one of its siblings exits.
pub fn sample_descendants(ancestor: i32) -> Vec<Process> {
    // Kernels without CONFIG_PROC_CHILDREN lack these files.
    if fs::metadata("/proc/thread-self/children").is_err() {
        return descendants(ancestor);
    }

    let mut found = Vec::new();
    let mut pending = vec![ancestor];
    while let Some(parent) = pending.pop() {
        for thread in threads(parent) {
            let children = fs::read_to_string(thread.join("children")).unwrap_or_default();
            let pids = children.split_ascii_whitespace().filter_map(|pid| pid.parse().ok());
            for child in pids.filter_map(Process::read) {
                found.push(child);
                pending.push(child.pid.as_raw_pid());
            }
        }
    }
    found
}

/// All descendants of a process that are not zombies, parents first.
pub fn descendants(ancestor: i32) -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in pids().filter_map(Process::read) {
        children.entry(process.parent).or_default().push(process);
    }
    let mut found = Vec::new();
    let mut pending = vec![ancestor];
    while let Some(parent) = pending.pop() {
        for child in children.remove(&parent).unwrap_or_default() {
            found.push(child);
            pending.push(child.pid.as_raw_pid());
        }
    }
    found
}

pub fn is_warm_fork(process: &Process) -> bool {
    let stat = ProcessStat::read(process.pid.as_raw_pid());
    stat.and_then(|stat| client_of(&ProcessStat::read(stat.parent)?)).is_some()
}

/// Returns what a fork server has started for any of `clients`, as if those were the parents.
pub fn warm_forks(clients: &[Process]) -> Vec<Process> {
    let mut found = Vec::new();
    for watcher in pids() {
        if let Some(client) = ProcessStat::read(watcher).as_ref().and_then(client_of)
            && clients.iter().any(|process| process.pid.as_raw_pid() == client)
        {
            found.extend(sample_descendants(watcher).into_iter().map(|process| Process {
                parent: if process.parent == watcher { client } else { process.parent },
                ..process
            }));
        }
    }
    found
}

/// Returns the processes with the marker in their environment, parents first.
pub fn marked(marker: &str) -> Vec<Process> {
    let wanted = format!("{MARKER_VARIABLE}={marker}");
    let marked = pids().filter(|pid| has_environment_entry(*pid, wanted.as_bytes()));
    let mut found: Vec<Process> = marked.filter_map(Process::read).collect();
    found.sort_by_key(|process| process.started);
    found
}

/// Whether a process is a worker of a PyTorch `DataLoader`, which names itself. Its death makes the
/// training fail, so a signal that asks the training to save must not reach it. It exits with its
/// parent.
pub fn is_data_loader_worker(process: &Process) -> bool {
    let name = fs::read(format!("/proc/{}/comm", process.pid.as_raw_pid()));
    name.is_ok_and(|name| name == b"pt_data_worker\n")
}

/// Whether a process is the fork server of Python's `multiprocessing`. Since Python 3.14, it is the
/// parent of a data loader's workers by default.
pub fn is_multiprocessing_server(process: &Process) -> bool {
    let command_of = |pid: i32| fs::read(format!("/proc/{pid}/cmdline"));
    let Ok(command) = command_of(process.pid.as_raw_pid()) else { return false };
    // Its forks keep its command line.
    String::from_utf8_lossy(&command).contains("from multiprocessing.forkserver import main")
        && command_of(process.parent).is_ok_and(|of_parent| of_parent != command)
}

/// Sends a signal to a process group, except to [workers of data loaders](is_data_loader_worker)
/// and their fork server.
pub fn signal_program(group: Pid, signal: Signal) {
    let leader = group.as_raw_pid();
    let mut members = descendants(leader);
    members.retain(|process| process.group == leader);
    if !members.iter().any(is_data_loader_worker) {
        let _ = kill_process_group(group, signal);
        return;
    }
    let is_spared = |it: &Process| is_data_loader_worker(it) || is_multiprocessing_server(it);
    let others = members.iter().filter(|process| !is_spared(process));
    for pid in others.map(|process| process.pid).chain([group]) {
        let _ = kill_process(pid, signal);
    }
}

/// The combined resource usage of several processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProcessUsage {
    /// Processor time.
    pub cpu: Duration,
    /// Memory in bytes, without the page cache.
    pub memory: u64,
}

/// A process with its descendants, and with what a fork server has started for them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProcessTree {
    /// Processor time.
    pub cpu: Duration,
    /// The pid and the resident bytes of each process.
    pub resident: BTreeMap<i32, u64>,
}

/// Returns the tree of each of `ancestors`. If there are any, it reads all processes.
pub fn trees(ancestors: &[i32]) -> Vec<ProcessTree> {
    if ancestors.is_empty() {
        return Vec::new();
    }
    let stats: BTreeMap<i32, ProcessStat> =
        pids().filter_map(|pid| Some((pid, ProcessStat::read(pid)?))).collect();
    let mut trees = vec![ProcessTree::default(); ancestors.len()];
    for (member, stat) in stats.iter().filter(|(_, stat)| client_of(stat).is_none()) {
        let mut next = Some(*member);
        // The walk is bounded, because pid reuse during the scan could form a cycle.
        for _ in 0..stats.len() {
            let Some(pid) = next else { break };
            if let Some(index) = ancestors.iter().position(|ancestor| *ancestor == pid) {
                trees[index].cpu += ticks_to_duration(stat.cpu_ticks);
                trees[index].resident.insert(*member, stat.resident * page_size() as u64);
                break;
            }
            next = stats.get(&pid).map(|stat| client_of(stat).unwrap_or(stat.parent));
        }
    }
    trees
}

/// Converts clock ticks to a duration.
pub fn ticks_to_duration(ticks: u64) -> Duration {
    Duration::from_millis(ticks * 1000 / clock_ticks_per_second().max(1))
}

/// Returns the pids of the processes whose standard input is a pipe that another of them writes its
/// output to.
pub fn readers(processes: &[Process]) -> BTreeSet<i32> {
    let pipe = |process: &Process, descriptor: u8| -> Option<PathBuf> {
        let path = format!("/proc/{}/fd/{descriptor}", process.pid.as_raw_pid());
        fs::read_link(path)
            .ok()
            .filter(|target| target.as_os_str().as_encoded_bytes().starts_with(b"pipe:"))
    };
    let written: BTreeSet<PathBuf> = processes
        .iter()
        .flat_map(|process| [pipe(process, 1), pipe(process, 2)])
        .flatten()
        .collect();
    let reads = |process: &&Process| pipe(process, 0).is_some_and(|input| written.contains(&input));
    processes.iter().filter(reads).map(|process| process.pid.as_raw_pid()).collect()
}

/// Sends SIGKILL to every process with the marker in its environment, and returns their number.
///
/// The pidfd is opened before the environment is read, so the signal can only reach the process
/// that was examined. Zombies have no environment and are not counted. Neither is a process during
/// an exec, so only two results of 0, some time apart, mean that none is left.
pub fn kill_marked(marker: &str) -> usize {
    let wanted = format!("{MARKER_VARIABLE}={marker}");
    let mut count = 0;
    for pid in pids().filter_map(Pid::from_raw) {
        let Ok(pidfd) = pidfd_open(pid, PidfdFlags::empty()) else {
            continue;
        };
        if has_environment_entry(pid.as_raw_pid(), wanted.as_bytes()) {
            count += 1;
            let _ = pidfd_send_signal(&pidfd, Signal::KILL);
        }
    }
    count
}

/// Whether a user runs a process with the marker in its environment, or in a rootless container.
fn is_user_of(marker: &str, user: u32) -> bool {
    let wanted = format!("{MARKER_VARIABLE}={marker}");
    let is_theirs =
        |pid| fs::metadata(format!("/proc/{pid}")).is_ok_and(|metadata| metadata.uid() == user);
    let is_own = |pid| has_environment_entry(pid, wanted.as_bytes()) || is_subordinate(pid);
    pids().any(|pid| is_theirs(pid) && is_own(pid))
}

/// Whether a process runs as another user in a user namespace that this user owns, as the user of
/// an image does in a rootless container. Its environment cannot be read, but the kernel shows its
/// namespaces to that owner.
fn is_subordinate(pid: i32) -> bool {
    let environment = fs::File::open(format!("/proc/{pid}/environ"));
    !rustix::process::geteuid().is_root()
        && environment.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
        && fs::read_link(format!("/proc/{pid}/ns/user")).is_ok()
}

/// Whether `user` runs this process, or a process of the replica with this marker.
pub fn is_own_user(marker: &str, user: u32) -> bool {
    user == rustix::process::geteuid().as_raw() || is_user_of(marker, user)
}

/// Kills the process `pid` if its start time is still `started`.
pub fn kill_if_started_at(pid: i32, started: u64) {
    signal_if_started_at(pid, started, Signal::KILL);
}

/// Signals a process unless its pid has been reused. Returns a handle for [`wait_for_exit`].
pub fn signal_if_started_at(
    pid: i32,
    started: u64,
    signal: Signal,
) -> Option<std::os::fd::OwnedFd> {
    let pidfd = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    if start_ticks(pid) != Some(started) {
        return None;
    }
    pidfd_send_signal(&pidfd, signal).ok().map(|()| pidfd)
}

/// Blocks until a process has exited.
///
/// # Errors
/// If the handle is not that of a process.
pub fn wait_for_exit(process: &std::os::fd::OwnedFd) -> std::io::Result<()> {
    use rustix::event::{PollFd, PollFlags, poll};
    rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(process, PollFlags::IN)], None))?;
    Ok(())
}

fn has_environment_entry(pid: i32, wanted: &[u8]) -> bool {
    // Only processes of other users are unreadable.
    fs::read(format!("/proc/{pid}/environ"))
        .is_ok_and(|environment| environment.split(|byte| *byte == 0).any(|entry| entry == wanted))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    #[ignore = "verify: needs root"]
    fn the_user_of_a_rootless_container_belongs_to_its_owner() {
        use std::io::{Read as _, Write as _};
        use std::os::unix::process::CommandExt as _;
        use std::process::Stdio;

        const OWNER: u32 = 61_101;
        const SUBORDINATE: u32 = 61_102;
        const STRANGER: u32 = 61_103;
        let script = "echo; read _; exec setpriv --reuid 1 sh -c 'echo; read _'";
        let mut command = Command::new("unshare");
        command.args(["--user", "sh", "-c", script]).uid(OWNER).gid(OWNER);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = child.stdout.take().unwrap();

        output.read_exact(&mut [0]).unwrap();
        let map = format!("0 {OWNER} 1\n1 {SUBORDINATE} 1\n");
        fs::write(format!("/proc/{}/uid_map", child.id()), map).unwrap();
        child.stdin.as_ref().unwrap().write_all(b"\n").unwrap();
        output.read_exact(&mut [0]).unwrap();

        let is_own_for = |shim: u32| {
            let check = move || {
                let uid = rustix::process::Uid::from_raw(shim);
                rustix::thread::set_thread_res_uid(uid, uid, uid).unwrap();
                is_own_user("marker", SUBORDINATE)
            };
            std::thread::spawn(check).join().unwrap()
        };
        assert_eq!([OWNER, STRANGER, 0].map(is_own_for), [true, false, false]);
        child.wait().unwrap();
    }

    #[test]
    fn this_process_has_a_start_time_and_a_dead_one_has_none() {
        let own = i32::try_from(std::process::id()).expect("pids are small");
        assert!(start_ticks(own).is_some());
        let mut child = Command::new("true").spawn().expect("true exists");
        let pid = i32::try_from(child.id()).expect("pids are small");
        child.wait().expect("it ends");
        assert_eq!(start_ticks(pid), None);
    }

    #[test]
    fn a_marked_process_is_found_and_killed() {
        let marker = format!("test-{}-{:?}", std::process::id(), std::time::Instant::now());
        let mut child = Command::new("sleep")
            .arg("1000")
            .env(MARKER_VARIABLE, &marker)
            .spawn()
            .expect("sleep exists");
        assert_eq!(kill_marked("another"), 0);
        // During an exec a process has no environment.
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while kill_marked(&marker) != 1 {
            assert!(std::time::Instant::now() < deadline, "it is not found");
            std::thread::yield_now();
        }
        assert!(!child.wait().expect("it ends").success());
        assert_eq!(kill_marked(&marker), 0);
    }

    #[test]
    fn processes_use_time_and_memory_together() {
        // A child that is gone counts, too.
        let script = "sh -c 'i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done'; echo; read x";
        let mut child = Command::new("sh")
            .args(["-c", script])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .expect("sh exists");
        let mut line = [0];
        std::io::Read::read_exact(child.stdout.as_mut().expect("a pipe"), &mut line)
            .expect("it says that it has worked");
        let pid = i32::try_from(child.id()).expect("pids are small");
        let usage = trees(&[pid, -1]);
        assert!(usage[0].cpu > Duration::ZERO && usage[0].resident[&pid] > 0, "{usage:?}");
        assert_eq!(usage[1], ProcessTree::default());
        drop(child.stdin.take());
        child.wait().expect("it ends");
    }

    #[test]
    fn descendants_are_found_over_generations() {
        let mut child = Command::new("sh")
            .args(["-c", "sh -c 'sleep 1000; true' & wait"])
            .spawn()
            .expect("sh exists");
        let pid = i32::try_from(child.id()).expect("pids are small");
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        let mut found = descendants(pid);
        while found.len() < 2 && std::time::Instant::now() < deadline {
            std::thread::yield_now();
            found = descendants(pid);
        }
        assert!(found.len() >= 2, "{found:?}");
        // The shell may still be starting processes, so repeat until there are none.
        while !found.is_empty() {
            for process in found {
                let _ = rustix::process::kill_process(process.pid, Signal::KILL);
            }
            found = descendants(pid);
        }
        child.kill().expect("it is ours");
        child.wait().expect("it ends");
    }
}
