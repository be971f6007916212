//! The init process of a container, held by a pidfd.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use muster_engine::{ContainerStatus, Engine};
use muster_shim::Failure;
use muster_shim::machine::cgroup;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::task::{JoinHandle, spawn_blocking};

use super::Request;

pub(super) struct Process<'a> {
    engine: &'a Engine,
    name: &'a str,
    pid: Pid,
    pidfd: Arc<OwnedFd>,
    /// A blocking task that completes when the process exits.
    ended: JoinHandle<()>,
    /// The cgroup file that counts OOM kills.
    memory: Option<File>,
}

impl<'a> Process<'a> {
    /// Finds the init process of a container. Returns `None` if it has exited.
    pub(super) async fn find(engine: &'a Engine, name: &'a str) -> Result<Option<Self>, Failure> {
        loop {
            let Some(ContainerStatus::Running(number)) = engine.status(name).await? else {
                return Ok(None);
            };

            let unusable = |error: std::io::Error| {
                Failure::transient(format!("its process {number} cannot be watched: {error}"))
            };
            let pid = Pid::from_raw(number).ok_or_else(|| unusable(Errno::SRCH.into()))?;
            let pidfd = match pidfd_open(pid, PidfdFlags::NONBLOCK) {
                Ok(pidfd) => pidfd,
                // It has just ended, and the engine has not noticed yet.
                Err(Errno::SRCH) => return Ok(None),
                Err(error) => return Err(unusable(error.into())),
            };

            // The pid may already have been reused.
            if engine.status(name).await? != Some(ContainerStatus::Running(number)) {
                continue;
            }

            let pidfd = Arc::new(pidfd);
            let ended = spawn_blocking({
                let pidfd = Arc::clone(&pidfd);
                move || {
                    let mut watched = [PollFd::new(&pidfd, PollFlags::IN)];
                    while poll(&mut watched, None) == Err(Errno::INTR) {}
                }
            });

            let memory = cgroup::memory_events(number).and_then(|path| File::open(path).ok());
            return Ok(Some(Self { engine, name, pid, pidfd, ended, memory }));
        }
    }

    /// Waits until the process, and with it the whole container, has exited.
    pub(super) async fn ended(&mut self) {
        let _ = (&mut self.ended).await;
    }

    /// Sends the signal for a request. If it sends SIGKILL, returns the number of the requested
    /// signal.
    ///
    /// The kernel ignores SIGTERM for a container's init process unless the process handles it.
    /// Waiting for the grace period would then be useless, so the process is killed at once.
    pub(super) async fn signal(&self, request: Request) -> Option<u8> {
        let (signal, name, number) = match request {
            Request::Terminate if self.handles(Signal::TERM) => (Signal::TERM, "TERM", None),
            Request::Terminate => (Signal::KILL, "KILL", Some(15)),
            Request::Kill => (Signal::KILL, "KILL", Some(9)),
        };
        if pidfd_send_signal(&self.pidfd, signal) == Err(Errno::PERM) {
            let _ = self.engine.signal(self.name, name).await;
        }
        number
    }

    /// Whether it handles or ignores a signal.
    fn handles(&self, signal: Signal) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let bit = 1_u64 << (signal.as_raw() - 1);
        let has = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
                .is_none_or(|mask| mask & bit != 0)
        };
        has("SigCgt:") || has("SigIgn:")
    }

    /// How many processes of the container the kernel has killed because memory ran out.
    pub(super) fn memory_kills(&self) -> Option<u64> {
        let mut text = [0; 4096];
        let length = self.memory.as_ref()?.read_at(&mut text, 0).ok()?;
        let text = std::str::from_utf8(&text[..length]).ok()?;
        cgroup::oom_kills(text)
    }
}
