//! The server's thread and its handle.

use std::fmt;
use std::io;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use rustix::event::{EventfdFlags, eventfd};

use crate::event::{Event, Reporter};
use crate::reactor::{Epoll, Reactor, Setup};
use crate::stats::SharedStats;
use crate::store::Rules;
use crate::{Error, Options, Reservation, Stats};

/// The entry point for starting a server; see [`Server::start`].
#[derive(Debug)]
pub struct Server;

/// A running server. When it is closed or dropped, all its sockets are closed before the call
/// returns.
pub struct ServerHandle {
    shared: Arc<Shared>,
    port: u16,
    thread: Option<JoinHandle<()>>,
}

/// The state shared by the server's thread and its handle.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) stats: SharedStats,
    stop: AtomicBool,
    /// An eventfd that wakes the thread to check `stop`.
    wakeup_fd: OwnedFd,
}

/// The thread needs little stack: its largest frame holds the slices for `sendmsg`.
const STACK_BYTES: usize = 256 << 10;

impl Server {
    /// Serves a reserved port on a thread of its own.
    pub fn start(reservation: Reservation, options: Options) -> Result<ServerHandle, Error> {
        let port = reservation.port();
        let wakeup_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)
            .map_err(|errno| Error::start("eventfd", errno))?;
        let shared = Arc::new(Shared {
            stats: SharedStats::default(),
            stop: AtomicBool::new(false),
            wakeup_fd,
        });

        let epoll = Epoll::new().map_err(|errno| Error::start("epoll", errno))?;
        let setup = Setup {
            epoll,
            listener: reservation.into_socket(),
            shared: Arc::clone(&shared),
            rules: Rules { distinct_pids: options.distinct_pids, world_size: options.world_size },
            memory_limit: options.memory_limit,
            access: options.access,
        };

        let reporter = Reporter::new(options.events);
        let thread = thread::Builder::new()
            .name("rendezvous".into())
            .stack_size(STACK_BYTES)
            .spawn(move || run(setup, reporter))
            .map_err(|error| Error::start("its thread", error))?;

        Ok(ServerHandle { shared, port, thread: Some(thread) })
    }
}

/// Runs the server. However it ends, all sockets are closed, and an unexpected end is reported.
fn run(setup: Setup, mut reporter: Reporter) {
    let served = catch_unwind(AssertUnwindSafe(|| Reactor::new(setup, &mut reporter)?.run()));
    let reason = match served {
        Ok(Ok(())) => return,
        Ok(Err(errno)) => io::Error::from(errno).to_string(),
        Err(_) => "the server panicked; see the previous message".to_owned(),
    };
    reporter.report(Event::Failed { reason });
}

impl ServerHandle {
    /// The port that is served.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's statistics.
    pub fn stats(&self) -> Stats {
        self.shared.stats.read()
    }

    /// Whether the server's thread is still running.
    pub fn is_running(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    /// Closes every connection and the port. Clients see it at once, as a closed or a reset
    /// connection.
    pub fn close(mut self) {
        self.stop_and_join();
    }

    fn stop_and_join(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        self.shared.stop.store(true, Ordering::Release);
        self.shared.wake();
        // The thread catches and reports its own panics, so an error here comes from the event
        // sink.
        let _ = thread.join();
    }
}

impl Drop for ServerHandle {
    fn drop(&mut self) {
        self.stop_and_join();
    }
}

impl fmt::Debug for ServerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerHandle")
            .field("port", &self.port)
            .field("running", &self.is_running())
            .finish()
    }
}

impl Shared {
    pub(crate) fn wakeup_fd(&self) -> &OwnedFd {
        &self.wakeup_fd
    }

    pub(crate) fn should_stop(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    fn wake(&self) {
        // If the counter is full, a wakeup is already pending.
        let _ = rustix::io::write(&self.wakeup_fd, &1u64.to_ne_bytes());
    }
}
