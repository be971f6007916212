//! The first process of a container, held by a pidfd.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use muster_engine::{Engine, Stand};
use muster_shim::Failure;
use muster_shim::machine::cgroup;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::task::{JoinHandle, spawn_blocking};

use super::Request;

/// See the module's documentation.
pub(super) struct Process<'a> {
    engine: &'a Engine,
    name: &'a str,
    pid: Pid,
    held: Arc<OwnedFd>,
    /// Waits for its end on a thread of its own.
    ended: JoinHandle<()>,
    /// Where the kernel counts the processes that it has killed because memory ran out.
    memory: Option<File>,
}

impl<'a> Process<'a> {
    /// Finds the first process of a container; `None` when it has ended.
    pub(super) async fn find(engine: &'a Engine, name: &'a str) -> Result<Option<Self>, Failure> {
        loop {
            let Some(Stand::Runs(number)) = engine.stand(name).await? else { return Ok(None) };
            let unusable = |error: std::io::Error| {
                Failure::passing(format!("its process {number} cannot be watched: {error}"))
            };
            let pid = Pid::from_raw(number).ok_or_else(|| unusable(Errno::SRCH.into()))?;
            let held = match pidfd_open(pid, PidfdFlags::NONBLOCK) {
                Ok(held) => held,
                // It has just ended, and the engine has not noticed yet.
                Err(Errno::SRCH) => return Ok(None),
                Err(error) => return Err(unusable(error.into())),
            };
            // The pid may already have been reused.
            if engine.stand(name).await? != Some(Stand::Runs(number)) {
                continue;
            }
            let held = Arc::new(held);
            let ended = spawn_blocking({
                let held = Arc::clone(&held);
                move || {
                    let mut watched = [PollFd::new(&held, PollFlags::IN)];
                    while poll(&mut watched, None) == Err(Errno::INTR) {}
                }
            });
            let memory = cgroup::memory_events(number).and_then(|path| File::open(path).ok());
            return Ok(Some(Self { engine, name, pid, held, ended, memory }));
        }
    }

    /// Waits until it, and with it every process of the container, has ended.
    pub(super) async fn ended(&mut self) {
        let _ = (&mut self.ended).await;
    }

    /// Sends the signal for a request. If that is SIGKILL, answers the signal that was asked for.
    ///
    /// The kernel ignores SIGTERM for the first process of a container unless the process handles it. Waiting for the grace
    /// period would be useless then, so the process is killed at once.
    pub(super) async fn signal(&self, request: Request) -> Option<u8> {
        let (signal, name, number) = match request {
            Request::Terminate if self.handles(Signal::TERM) => (Signal::TERM, "TERM", None),
            Request::Terminate => (Signal::KILL, "KILL", Some(15)),
            Request::Kill => (Signal::KILL, "KILL", Some(9)),
        };
        if pidfd_send_signal(&self.held, signal) == Err(Errno::PERM) {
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
