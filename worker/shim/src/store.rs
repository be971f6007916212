//! The rendezvous store, which the shim of rank 0 runs on a thread of its own. Its port is reserved
//! when the replica is prepared, and served from the opening of the generation to the end of the
//! replica.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use muster_rendezvous::{Access, Error, Event, Options, Reservation, Server, ServerHandle};
use rustix::event::{EventfdFlags, eventfd};

use crate::machine::inspection::TorchUse;
use crate::store_access::OPEN_STORE_VARIABLE;

/// How many notices are queued between two reads. Further notices are dropped.
const MAX_NOTICES: usize = 16;

/// If no rank connects this long after the last import, the job's owner gets a notice. Ranks that
/// wait at another address are not observed yet, so no finding can report them.
const NO_CONNECTION_WARNING_DELAY: Duration = Duration::from_secs(60);
/// The shortest time between two inspections of processes that have not connected.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const CONNECTION_ADVICE: &str = "to train together, call torch.distributed.init_process_group(), \
    remove torchrun's --standalone, or give Lightning's Trainer strategy=\"ddp\" and num_nodes \
    (docs/guides/launchers.md)";

#[derive(Debug)]
pub(super) struct Store {
    port: u16,
    state: State,
    /// An eventfd that is readable while notices are waiting.
    ready: Arc<OwnedFd>,
    notices: Receiver<String>,
    sender: SyncSender<String>,
    /// Set while ranks are expected, and none is known to have connected.
    awaited: Option<AwaitedRanks>,
}

#[derive(Debug)]
struct AwaitedRanks {
    since: Instant,
    /// When a process with torch last loaded a library. Other programs have no reason to connect.
    torch_since: Option<Instant>,
    check_at: Instant,
    libraries: usize,
    has_warned: bool,
}

#[derive(Debug)]
enum State {
    Reserved(Reservation),
    Serving(ServerHandle),
    Ended,
}

impl Store {
    /// Reserves a port. Clients that connect to it wait until the store is started. If the node's
    /// address is a loopback address, only this machine can connect.
    pub(super) fn reserve(node_address: &str, preferred: Option<u16>) -> Result<Self, Error> {
        let reservation = match node_address.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() => Reservation::bind_loopback(address, preferred)?,
            _ => Reservation::bind(preferred)?,
        };
        let flags = EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK;
        let ready = eventfd(0, flags).map_err(|source| Error::Bind { source })?;
        let (sender, notices) = sync_channel(MAX_NOTICES);
        Ok(Self {
            port: reservation.port(),
            state: State::Reserved(reservation),
            ready: Arc::new(ready),
            notices,
            sender,
            awaited: None,
        })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Starts serving a gang of this many processes.
    pub(super) fn start(&mut self, world_size: u32, access: Option<Access>) -> Result<(), Error> {
        match std::mem::replace(&mut self.state, State::Ended) {
            State::Reserved(reservation) => {
                let sender = self.sender.clone();
                let ready = Arc::clone(&self.ready);
                let options = Options {
                    world_size: Some(world_size),
                    access,
                    events: Some(Box::new(move |event| {
                        let _ = sender.try_send(notice_of(&event));
                        let _ = rustix::io::write(&*ready, &1u64.to_ne_bytes());
                    })),
                    ..Options::default()
                };
                self.state = State::Serving(Server::start(reservation, options)?);
            }
            other => self.state = other,
        }
        Ok(())
    }

    /// Starts to watch whether the ranks connect.
    pub(super) fn await_ranks(&mut self, now: Instant) {
        let check_at = now + MIN_CHECK_INTERVAL;
        self.awaited = Some(AwaitedRanks {
            since: now,
            torch_since: None,
            check_at,
            libraries: 0,
            has_warned: false,
        });
    }

    /// Returns a descriptor that is readable while notices are queued.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        (*self.ready).as_fd()
    }

    /// Returns when [`Self::take_notices`] must be called even if the descriptor is not readable.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Some(self.awaited.as_ref()?.check_at)
    }

    /// Takes the notices for the job's events. `inspect` looks at the replica's processes.
    pub(super) fn take_notices(
        &mut self,
        now: Instant,
        inspect: impl FnOnce() -> TorchUse,
    ) -> Vec<String> {
        let mut count = [0; 8];
        let _: Result<usize, _> = rustix::io::read(&*self.ready, &mut count);
        let mut notices: Vec<String> = self.notices.try_iter().collect();
        if self.deadline().is_some_and(|at| now >= at) {
            let torch = if self.has_accepted() { TorchUse::InGroup } else { inspect() };
            notices.extend(self.check_ranks(now, torch));
        }
        notices
    }

    /// Whether any process has connected.
    pub(super) fn has_accepted(&self) -> bool {
        matches!(&self.state, State::Serving(server) if server.stats().accepted > 0)
    }

    fn check_ranks(&mut self, now: Instant, torch: TorchUse) -> Option<String> {
        if torch == TorchUse::InGroup {
            self.awaited = None;
        }
        let awaited = self.awaited.as_mut()?;
        if let TorchUse::Loaded(libraries) = torch
            && libraries > awaited.libraries
        {
            awaited.libraries = libraries;
            awaited.torch_since = Some(now);
        }

        awaited.check_at = now + MIN_CHECK_INTERVAL.max((now - awaited.since) / 10);
        if awaited.has_warned || now < awaited.torch_since? + NO_CONNECTION_WARNING_DELAY {
            return None;
        }
        awaited.has_warned = true;
        Some(format!(
            "no rank has connected to MASTER_ADDR and MASTER_PORT {} s after its imports; \
             {CONNECTION_ADVICE}",
            NO_CONNECTION_WARNING_DELAY.as_secs()
        ))
    }

    /// Stops the store and closes its connections.
    pub(super) fn close(self) {
        if let State::Serving(server) = self.state {
            server.close();
        }
    }
}

fn notice_of(event: &Event) -> String {
    match event {
        Event::Refused { .. } => format!(
            "{event}; if it is a rank, for example behind NAT, set {OPEN_STORE_VARIABLE}=1 for the \
             job or the agents"
        ),
        _ => event.to_string(),
    }
}

pub(super) fn to_io_error(error: Error) -> io::Error {
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_gang_whose_ranks_do_not_meet_is_told_once() {
        let start = Instant::now();
        for (torch, connects, is_told) in [
            (TorchUse::Loaded(1), false, true),
            (TorchUse::Loaded(1), true, false),
            (TorchUse::InGroup, false, false),
            (TorchUse::NotLoaded, false, false),
        ] {
            let mut store = Store::reserve("127.0.0.1", None).unwrap();
            store.start(2, None).unwrap();
            store.await_ranks(start);
            let _connection = connects.then(|| {
                let connection = TcpStream::connect(("127.0.0.1", store.port())).unwrap();
                while !store.has_accepted() {
                    std::thread::yield_now();
                }
                connection
            });

            // The time before torch is loaded does not count.
            let notices = [2_u32, 4, 6].map(|delays| {
                store.take_notices(start + delays * NO_CONNECTION_WARNING_DELAY, || torch).len()
            });
            assert_eq!(notices, [0, usize::from(is_told), 0]);
            store.close();
        }
    }
}
