//! The event loop, which serves all sockets on one thread.
//!
//! Each iteration serves every connection that epoll reports once: it reads, executes and replies.
//! Connections that a request wakes are notified right after the replies to that request. While the
//! kernel does not accept a connection's replies, the loop does not read from that connection.

mod accept;
mod connection;
mod connections;
mod epoll;

use std::mem;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::event::epoll::EventFlags;
use rustix::io::Errno;

use accept::Listener;
use connection::{CloseReason, Connection, Context};
pub(crate) use connections::ConnectionId;
use connections::Connections;
pub(crate) use epoll::Epoll;

use crate::access::{Access, Gate, Verdict};
use crate::event::{Event, Reporter};
use crate::ledger::MemoryBudget;
use crate::server::Shared;
use crate::stats::Stats;
use crate::store::{Rules, Store};

/// The inputs for creating a reactor.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) epoll: Epoll,
    pub(crate) listener: OwnedFd,
    pub(crate) shared: Arc<Shared>,
    pub(crate) rules: Rules,
    pub(crate) memory_limit: usize,
    pub(crate) access: Option<Access>,
}

/// The event loop and its state.
pub(crate) struct Reactor<'a> {
    epoll: Epoll,
    listener: Listener,
    gate: Option<Gate>,
    shared: Arc<Shared>,
    reporter: &'a mut Reporter,
    connections: Connections,
    context: Context,
    woken: Vec<ConnectionId>,
    accepted: u64,
    refused: u64,
}

/// The epoll tokens of the listener, the wakeup eventfd and the gate. No connection ID has these
/// values.
const LISTENER_TOKEN: u64 = u64::MAX;
const WAKEUP_TOKEN: u64 = u64::MAX - 1;
const GATE_TOKEN: u64 = u64::MAX - 2;

impl<'a> Reactor<'a> {
    pub(crate) fn new(setup: Setup, reporter: &'a mut Reporter) -> Result<Self, Errno> {
        let Setup { epoll, listener, shared, rules, memory_limit, access } = setup;
        let ledger = MemoryBudget::new(memory_limit);
        epoll.add(shared.wakeup_fd(), WAKEUP_TOKEN, EventFlags::IN)?;
        let listener = Listener::new(listener, &epoll)?;
        let gate = access.map(Gate::new).transpose()?;
        if let Some(gate) = &gate {
            epoll.add(gate.descriptor(), GATE_TOKEN, EventFlags::IN)?;
        }

        Ok(Self {
            epoll,
            listener,
            gate,
            shared,
            reporter,
            connections: Connections::default(),
            context: Context::new(Store::new(rules, ledger.clone()), ledger),
            woken: Vec::new(),
            accepted: 0,
            refused: 0,
        })
    }

    /// Serves until the handle requests a stop.
    pub(crate) fn run(mut self) -> Result<(), Errno> {
        let mut events = Vec::with_capacity(Epoll::MAX_EVENTS);
        while !self.shared.should_stop() {
            let gate_timeout = self.gate.as_ref().and_then(Gate::timeout);
            let timeout = self.listener.remaining_pause().into_iter().chain(gate_timeout).min();
            self.epoll.wait(&mut events, timeout)?;
            for event in events.drain(..) {
                match event.data.u64() {
                    LISTENER_TOKEN => self.accept(),
                    // Only a request to stop wakes the thread.
                    WAKEUP_TOKEN => {}
                    GATE_TOKEN => self.gate.as_mut().map_or(Ok(()), Gate::read_ready)?,
                    token => self.serve(ConnectionId::from(token)),
                }
            }
            self.apply_verdicts();
            self.listener.resume_if_due(&self.epoll)?;
            self.connections.end_iteration();
            self.publish();
        }
        Ok(())
    }

    fn accept(&mut self) {
        let connections = &mut self.connections;
        let epoll = &self.epoll;
        let ledger = &self.context.ledger;
        let counts = self.listener.accept(epoll, |socket, peer| match &mut self.gate {
            Some(gate) => gate.add(socket),
            None => add_connection(connections, epoll, ledger, socket, peer),
        });
        if self.gate.is_none() {
            self.accepted += counts.accepted;
        }
        self.refused += counts.refused;
        if counts.refused > 0 {
            let connections = self.connections.len();
            self.reporter.report(Event::NoDescriptors { connections });
        }
    }

    fn apply_verdicts(&mut self) {
        let Some(gate) = &mut self.gate else { return };
        for verdict in gate.take_verdicts() {
            let refusal = match verdict {
                Verdict::Admitted { socket, peer } => {
                    let connections = &mut self.connections;
                    let ledger = &self.context.ledger;
                    if add_connection(connections, &self.epoll, ledger, socket, peer).is_ok() {
                        self.accepted += 1;
                        continue;
                    }
                    Event::NoDescriptors { connections: self.connections.len() }
                }
                Verdict::Refused { peer, cause } => Event::Refused { peer, cause },
            };
            self.refused += 1;
            self.reporter.report(refusal);
        }
    }

    fn serve(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        let served = connection.process(&mut self.context);
        self.context.replies.trim();
        match served.and_then(|()| connection.update_interest(&self.epoll)) {
            Ok(()) => {}
            Err(reason) => self.close(id, reason),
        }
        while self.context.store.has_woken() {
            self.notify_woken();
        }
    }

    fn notify_woken(&mut self) {
        let mut woken = mem::take(&mut self.woken);
        self.context.store.take_woken(&mut woken);
        for id in woken.drain(..) {
            let Some(connection) = self.connections.get_mut(id) else { continue };
            let notified = connection.stop_waiting(&self.context.ledger);
            if let Err(reason) = notified.and_then(|()| connection.update_interest(&self.epoll)) {
                self.close(id, reason);
            }
        }
        self.woken = woken;
    }

    fn close(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(connection) = self.connections.remove(id) else { return };
        let peer = connection.peer();
        match reason {
            CloseReason::Disconnected => {}
            CloseReason::Refused(first_bytes) => {
                self.refused += 1;
                self.reporter.not_torch(peer, &first_bytes);
            }
            CloseReason::Violation(violation) => {
                self.refused += 1;
                self.reporter.violation(peer, violation);
            }
        }
        self.context.store.disconnect(connection.session());
    }

    fn publish(&self) {
        let store = &self.context.store;
        self.shared.stats.write(&Stats {
            connections: self.connections.len() as u64,
            accepted: self.accepted,
            refused: self.refused,
            requests: self.context.requests,
            waiting: store.waiting() as u64,
            keys: store.keys() as u64,
            inits: u64::from(store.inits()),
            memory: self.context.ledger.used() as u64,
        });
    }
}

fn add_connection(
    connections: &mut Connections,
    epoll: &Epoll,
    ledger: &MemoryBudget,
    socket: OwnedFd,
    peer: IpAddr,
) -> Result<(), Errno> {
    connections.insert(|id| {
        epoll.add(&socket, id.into(), EventFlags::IN)?;
        Ok(Connection::new(socket, id, peer, ledger))
    })
}
