//! Observes how processes end that are not children of this one.
//!
//! A pidfd reports the end, and since Linux 6.15 it keeps the exit status. Before that, only
//! `/proc` has the status, from the start of the exit until the parent collects it. A parent that
//! waits for its child does so at once. But a process with torch first needs tens of milliseconds
//! to release its memory, so on those kernels the status of such children is also sampled.
#![allow(unsafe_code, reason = "an ioctl that no dependency wraps; see the SAFETY comment")]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use muster_model::ExitStatus;
use nix::libc;
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use rustix::process::{PidfdFlags, getpid, pidfd_open};

use super::processes::{self, Process};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// A watched process that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ended {
    pub(crate) pid: i32,
    /// `None` if its parent was faster, on a kernel that does not keep the status.
    pub(crate) status: Option<ExitStatus>,
}

#[derive(Debug)]
struct Watched {
    process: Process,
    pidfd: OwnedFd,
    is_sampled: bool,
    /// The wait status, if a sample has seen it.
    sampled: Option<i32>,
}

#[derive(Debug)]
pub(crate) struct ExitWatch {
    epoll: OwnedFd,
    watched: BTreeMap<i32, Watched>,
    /// `None` if the kernel keeps exit statuses.
    next_sample: Option<Instant>,
}

impl ExitWatch {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            watched: BTreeMap::new(),
            next_sample: (!kernel_keeps_statuses()).then(Instant::now),
        })
    }

    /// Returns a descriptor that is readable once a watched process has ended.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }

    pub(crate) fn count(&self) -> usize {
        self.watched.len()
    }

    pub(crate) fn contains(&self, pid: i32) -> bool {
        self.watched.contains_key(&pid)
    }

    /// Watches a process, unless it is watched already.
    pub(crate) fn add(&mut self, process: Process) -> io::Result<()> {
        let pid = process.pid.as_raw_pid();
        if self.contains(pid) {
            return Ok(());
        }

        let pidfd = pidfd_open(process.pid, PidfdFlags::empty())?;
        let data = epoll::EventData::new_u64(pid.cast_unsigned().into());
        epoll::add(&self.epoll, &pidfd, data, epoll::EventFlags::IN)?;
        self.watched.insert(pid, Watched { process, pidfd, is_sampled: false, sampled: None });
        Ok(())
    }

    /// Samples the status of a watched process whose parent may not pass it on.
    pub(crate) fn sample(&mut self, pid: i32) {
        if let Some(watched) = self.watched.get_mut(&pid) {
            watched.is_sampled = true;
        }
    }

    /// Returns when [`take_ended`](Self::take_ended) must be called even if no process has ended.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.watched.values().any(|watched| watched.is_sampled) {
            self.next_sample
        } else {
            None
        }
    }

    fn take_samples(&mut self) {
        let now = Instant::now();
        if self.next_sample.is_none_or(|at| now < at) {
            return;
        }
        self.next_sample = Some(now + SAMPLE_INTERVAL);
        for watched in self.watched.values_mut().filter(|watched| watched.is_sampled) {
            watched.sampled = processes::wait_status(&watched.process).or(watched.sampled);
        }
    }

    /// Returns the processes that have ended since the last call, in the order in which they ended.
    /// epoll queues its events, so that order holds however late the call is.
    pub(crate) fn take_ended(&mut self) -> Vec<Ended> {
        if self.watched.is_empty() {
            return Vec::new();
        }
        self.take_samples();

        let mut events = Vec::with_capacity(self.watched.len());
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        // After an error, the events stay queued for the next call.
        let _ = epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&no_wait));

        let mut ended = Vec::new();
        for event in events {
            let Ok(pid) = i32::try_from(event.data.u64()) else { continue };
            let Some(watched) = self.watched.remove(&pid) else { continue };
            let _ = epoll::delete(&self.epoll, &watched.pidfd);
            let status = processes::wait_status(&watched.process)
                .or_else(|| kept_status(&watched.pidfd))
                .or(watched.sampled);
            ended.push(Ended { pid, status: status.map(decode) });
        }
        ended
    }
}

/// Asks the kernel about a process. Returns `None` before Linux 6.13, or if a sandbox forbids it.
fn pidfd_info(pidfd: &OwnedFd) -> Option<libc::pidfd_info> {
    // SAFETY: the structure consists of integers, so zeroes are valid. The request encodes its
    // size, and the kernel writes no more than that.
    unsafe {
        let mut info: libc::pidfd_info = std::mem::zeroed();
        info.mask = libc::PIDFD_INFO_EXIT.into();
        (libc::ioctl(pidfd.as_raw_fd(), libc::PIDFD_GET_INFO, &raw mut info) == 0).then_some(info)
    }
}

/// Returns the wait status that the kernel has kept of a process that was reaped.
fn kept_status(pidfd: &OwnedFd) -> Option<i32> {
    let info = pidfd_info(pidfd)?;
    (info.mask & u64::from(libc::PIDFD_INFO_EXIT) != 0).then_some(info.exit_code)
}

fn kernel_keeps_statuses() -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    let own = pidfd_open(getpid(), PidfdFlags::empty());
    version >= vec![6, 15] && own.is_ok_and(|own| pidfd_info(&own).is_some())
}

fn decode(wait_status: i32) -> ExitStatus {
    let [low, code, ..] = wait_status.to_le_bytes();
    match low & 0x7f {
        0 => ExitStatus::Code(code),
        signal => ExitStatus::Signal(signal),
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

    use super::*;

    /// Starts a process that exits with code 3 at the end of its input.
    fn watched_child(watch: &mut ExitWatch) -> Child {
        let mut command = Command::new("sh");
        let child = command.args(["-c", "read x; exit 3"]).stdin(Stdio::piped()).spawn().unwrap();
        let process = muster_tests::until("the child is listed", || {
            let mut all = processes::descendants(getpid().as_raw_pid()).into_iter();
            all.find(|process| process.pid == Pid::from_child(&child))
        });
        watch.add(process).unwrap();
        child
    }

    fn wait_without_reaping(child: &Child) {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(child)), options).unwrap();
    }

    #[test]
    fn ends_are_reported_in_their_order_with_the_status_of_the_zombie() {
        let mut watch = ExitWatch::new().unwrap();
        let mut older = watched_child(&mut watch);
        let mut younger = watched_child(&mut watch);
        assert_eq!(watch.take_ended(), []);

        younger.kill().unwrap();
        wait_without_reaping(&younger);
        drop(older.stdin.take());
        wait_without_reaping(&older);

        let ended = |child: &Child, status| Ended { pid: child.id().cast_signed(), status };
        let expected = [
            ended(&younger, Some(ExitStatus::Signal(9))),
            ended(&older, Some(ExitStatus::Code(3))),
        ];
        assert_eq!(watch.take_ended(), expected);
        assert_eq!(watch.count(), 0);
        older.wait().unwrap();
        younger.wait().unwrap();
    }

    #[test]
    fn a_sample_keeps_the_status_of_a_process_that_its_parent_collects() {
        let mut watch = ExitWatch::new().unwrap();
        let mut child = watched_child(&mut watch);
        let pid = child.id().cast_signed();
        watch.sample(pid);
        watch.next_sample = Some(Instant::now());
        watch.take_samples();
        assert!(watch.deadline().is_some() && watch.watched[&pid].sampled.is_none());

        child.kill().unwrap();
        wait_without_reaping(&child);
        watch.next_sample = Some(Instant::now());
        watch.take_samples();
        child.wait().unwrap();
        assert_eq!(watch.watched[&pid].sampled, Some(9));
        assert_eq!(watch.take_ended(), [Ended { pid, status: Some(ExitStatus::Signal(9)) }]);
    }
}
