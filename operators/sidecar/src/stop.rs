//! The last checkpoint of a pod that is being deleted.
//!
//! The kubelet signals a sidecar only after the other containers have exited, but it runs all
//! `preStop` hooks at once. The sidecar's own hook announces the stop, through a socket that other
//! pods cannot reach. The hook of the program's container only waits, which defers its SIGTERM.

use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_shim::Training;
use muster_shim::machine::socket;
use rustix::event::{PollFd, PollFlags};

use crate::messages::Order;

const SOCKET: &str = "stop";
/// How long a container's hook waits for the announcement. A failed liveness probe causes none.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long processes get after their last checkpoint to exit on their own.
const EXIT_DELAY_AFTER_SAVE: Duration = Duration::from_secs(2);

/// Tells the sidecar that its pod is being deleted. One that does not listen has nothing to save.
pub(crate) fn announce(directory: &Path) {
    let _ = socket::connect(directory, SOCKET);
}

#[derive(Debug)]
pub(crate) struct Stop {
    listener: UnixListener,
    grace: Duration,
    announced: Option<Instant>,
    /// When the last checkpoint request ended.
    request_ended: Option<Instant>,
    is_requested: bool,
}

impl Stop {
    pub(crate) fn listen(directory: &Path, grace: Duration) -> io::Result<Self> {
        let listener = socket::listen(directory, SOCKET)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, grace, announced: None, request_ended: None, is_requested: false })
    }

    pub(crate) fn descriptor(&self) -> PollFd<'_> {
        PollFd::new(&self.listener, PollFlags::IN)
    }

    pub(crate) fn is_announced(&self) -> bool {
        self.announced.is_some()
    }

    pub(crate) fn poll(&mut self, training: &Training, now: Instant) {
        // The hook also runs when the program has ended by itself, which must not stop the others.
        if self.listener.accept().is_ok() && has_processes(training) {
            self.announced.get_or_insert(now);
        }
        let is_requested = training.trainers.is_save_requested();
        if self.is_requested && !is_requested {
            self.request_ended = Some(now);
        }
        self.is_requested = is_requested;
    }

    /// Returns when to answer a hook that was called at `since`. `order` is `None` while the leader
    /// cannot be reached. The kubelet ends the wait with the grace period.
    pub(crate) fn hook_due_at(
        &self,
        since: Instant,
        training: &Training,
        order: Option<&Order>,
    ) -> Option<Instant> {
        let Some(order) = order else { return Some(since) };
        if !has_processes(training) {
            return Some(since);
        }
        let Some(announced) = self.announced else { return Some(since + ANNOUNCEMENT_TIMEOUT) };
        if training.trainers.is_saving() {
            None
        } else if !order.is_stopping || self.is_requested {
            // The second half is left for a program that does not reach its next step but handles
            // SIGTERM.
            announced.checked_add(self.grace / 2)
        } else {
            Some(self.request_ended.map_or(since, |ended| ended + EXIT_DELAY_AFTER_SAVE))
        }
    }
}

fn has_processes(training: &Training) -> bool {
    training.trainers.connected_ranks().next().is_some()
}
