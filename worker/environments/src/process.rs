//! Process identity. Pids are reused, so a process is identified by its pid and its start time
//! (field 22 of `/proc/PID/stat`, see proc(5)).

use muster_disk::ProcessStat;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};

/// Identifies a running or exited process on this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProcessId {
    pid: u32,
    /// Clock ticks after boot.
    start: u64,
}

impl ProcessId {
    /// Returns the process that has this pid now, or `None` if there is none or it is a zombie.
    pub fn of(pid: u32) -> Option<Self> {
        let stat = ProcessStat::read(pid).filter(|stat| !matches!(stat.state, 'Z' | 'X'))?;
        Some(Self { pid, start: stat.started })
    }

    /// This process.
    pub fn current() -> Self {
        let pid = std::process::id();
        // Without /proc, the pid alone identifies the process.
        Self::of(pid).unwrap_or(Self { pid, start: 0 })
    }

    pub fn pid(self) -> u32 {
        self.pid
    }

    pub fn is_alive(self) -> bool {
        Self::of(self.pid) == Some(self)
    }

    /// Kills the process group that it leads, if it still runs.
    pub(crate) fn kill_group(self) {
        if !self.is_alive() {
            return;
        }
        if let Some(group) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) {
            // The process may have exited meanwhile, which is fine.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    /// Formats the id as `PID-START` for use as a file name.
    pub(crate) fn file_name(self) -> String {
        format!("{}-{}", self.pid, self.start)
    }

    /// Reads [`Self::file_name`].
    pub(crate) fn from_file_name(name: &str) -> Option<Self> {
        let (pid, start) = name.split_once('-')?;
        Some(Self { pid: pid.parse().ok()?, start: start.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn this_process_is_alive_and_its_name_reads_back() {
        let this = ProcessId::current();
        assert!(this.is_alive());
        assert_eq!(ProcessId::from_file_name(&this.file_name()), Some(this));
    }

    #[test]
    fn another_process_with_the_same_pid_is_another_process() {
        let this = ProcessId::current();
        let earlier = ProcessId { start: this.start - 1, ..this };
        assert!(!earlier.is_alive());
    }

    #[test]
    fn a_killed_group_is_dead_and_so_is_its_zombie() {
        let mut child =
            Command::new("sleep").arg("600").process_group(0).spawn().expect("sleep is everywhere");
        let id = ProcessId::of(child.id()).expect("it sleeps");
        id.kill_group();
        // Until wait() it may be a zombie, which counts as dead; kill() delivers before wait
        // returns.
        child.wait().expect("our child");
        assert!(!id.is_alive());
    }
}
