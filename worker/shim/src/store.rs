//! The rendezvous store, which the shim of rank 0 runs on a thread of its own. Its port is reserved
//! when the replica is prepared, and served from the opening of the generation to the end of the
//! replica.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use muster_rendezvous::{Access, Error, Event, Options, Reservation, Server, ServerHandle};
use rustix::event::{EventfdFlags, eventfd};

use crate::store_access::OPEN_STORE_VARIABLE;

/// How many notices are queued between two reads. Further notices are dropped.
const MAX_NOTICES: usize = 16;

#[derive(Debug)]
pub(super) struct Store {
    port: u16,
    state: State,
    /// An eventfd that is readable while notices are waiting.
    ready: Arc<OwnedFd>,
    notices: Receiver<String>,
    sender: SyncSender<String>,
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

    /// Returns a descriptor that is readable while notices are queued.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        (*self.ready).as_fd()
    }

    /// Takes the notices for the job's events.
    pub(super) fn take_notices(&self) -> Vec<String> {
        let mut count = [0; 8];
        let _: Result<usize, _> = rustix::io::read(&*self.ready, &mut count);
        self.notices.try_iter().collect()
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
