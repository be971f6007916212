//! The socket over which training processes report steps and save checkpoints. [`Trainers`] decides; this carries the
//! lines, and collects stacks.
//!
//! The shim never touches a checkpoint's files: the processes do, as their own user and in their own mounts.

mod connection;
mod copier;
mod module;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::training::{CopierOrder, Reply, Trainers, short};
use muster_model::{LaunchSpec, Millis, ProcessRank, Stack, Variable};

use connection::{Connection, Frames, Opening, Peer};
pub(crate) use module::{announce, bind};

/// Two for each process.
const MAX_CONNECTIONS: usize = 1024;
/// A process that takes longer to tell its stack is stopped, or holds Python's interpreter lock.
const STACK_WITHIN: Duration = Duration::from_secs(3);
/// How long somebody who has asked for the stacks may take to read them.
const READ_WITHIN: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct Training {
    pub(crate) trainers: Trainers,
    listener: Option<UnixListener>,
    connections: Vec<Connection>,
    collecting: Option<Collecting>,
    /// The node's address, and what the copier was last told.
    address: String,
    copier_order: Option<CopierOrder>,
    /// Where the time of `trainers` begins, and when they were last asked.
    began: Instant,
    pub(crate) now: Millis,
    /// Whether the processes meet in the gang's store. A launcher's rendezvous would not follow to another generation.
    can_adopt: bool,
}

/// Stacks that were asked for.
#[derive(Debug)]
struct Collecting {
    until: Instant,
    frames: BTreeMap<ProcessRank, Vec<String>>,
}

impl Training {
    pub(crate) fn new(spec: &LaunchSpec, address: &str) -> Self {
        Self {
            trainers: Trainers::new(spec.id.rank, spec.fence.generation),
            listener: None,
            connections: Vec::new(),
            collecting: None,
            address: address.to_owned(),
            copier_order: None,
            began: Instant::now(),
            now: Millis(0),
            can_adopt: spec
                .role
                .env
                .iter()
                .any(|one| one.name == "MASTER_PORT" && one.value.mentions(Variable::StorePort)),
        }
    }

    /// Makes socket and module in the replica's directory.
    pub(crate) fn listen(&mut self, directory: &Path) -> io::Result<()> {
        self.listener = Some(module::install(directory)?);
        Ok(())
    }

    /// What the main loop waits for.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.iter().map(|one| one.stream.as_fd());
        self.listener.iter().map(AsFd::as_fd).chain(connections)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let own = self.trainers.deadline(self.now);
        let own = own.and_then(|at| self.began.checked_add(Duration::from_millis(at.0)));
        own.into_iter().chain(self.collecting.as_ref().map(|one| one.until)).min()
    }

    /// Takes what has arrived, and sends the replies that are due.
    pub(crate) fn poll(&mut self) {
        self.now = self.began.elapsed().into();
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if self.connections.len() < MAX_CONNECTIONS {
                self.connections.push(Connection::new(stream));
            }
        }
        for mut connection in std::mem::take(&mut self.connections) {
            for line in connection.lines() {
                self.take(&mut connection, &line);
            }
            match connection.peer {
                _ if connection.is_open => self.connections.push(connection),
                Peer::Process(rank) => self.trainers.left(rank, self.now),
                _ => {}
            }
        }
        let was_pausing = self.trainers.pause_deadline().is_some();
        for (rank, reply) in self.trainers.replies(self.now) {
            self.of(Peer::Process(rank)).for_each(|one| one.send(&reply));
        }
        if !was_pausing && self.trainers.pause_deadline().is_some() {
            self.watchers().for_each(|one| one.send(&Reply::Pause));
        }
        self.serve_copier();
        self.collect_stacks();
    }

    /// Tells the processes of their new generation. They connect anew.
    pub(crate) fn adopted(&mut self, environment: BTreeMap<String, String>) {
        let reply = Reply::Adopt { environment };
        for mut connection in self.connections.drain(..) {
            if matches!(connection.peer, Peer::Process(_)) {
                connection.send(&reply);
            }
        }
    }

    fn watchers(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.connections.iter_mut().filter(|one| matches!(one.peer, Peer::Watcher(_)))
    }

    fn of(&mut self, peer: Peer) -> impl Iterator<Item = &mut Connection> {
        self.connections.iter_mut().filter(move |one| one.peer == peer)
    }

    fn take(&mut self, connection: &mut Connection, line: &[u8]) {
        match connection.peer {
            Peer::Unknown => match connection.parse(line) {
                Some(Opening::Hello(mut hello)) => {
                    hello.settings.pause_within.take_if(|_| !self.can_adopt);
                    let rank = hello.rank;
                    match self.trainers.hello(hello, self.now) {
                        Ok(()) => connection.peer = Peer::Process(rank),
                        Err(reply) => connection.send(&reply),
                    }
                }
                Some(Opening::Watch(rank)) => connection.peer = Peer::Watcher(rank),
                Some(Opening::Stacks {}) => connection.peer = Peer::Asker,
                Some(Opening::Copier {}) => self.welcome_copier(connection),
                Some(Opening::Flush {}) => connection.peer = Peer::Flusher,
                None => {}
            },
            Peer::Process(rank) => {
                let call = connection.parse(line);
                if let Some(reply) = call.and_then(|call| self.trainers.call(rank, call, self.now))
                {
                    connection.send(&reply);
                }
            }
            // An error would read as the next question.
            Peer::Watcher(rank) => {
                if let (Ok(Frames { stack }), Some(collecting)) =
                    (serde_json::from_slice(line), &mut self.collecting)
                {
                    collecting
                        .frames
                        .insert(rank, stack.iter().map(|frame| short(frame)).collect());
                }
            }
            Peer::Copier => {
                if let Some(report) = connection.parse(line) {
                    self.trainers.copier_reported(report);
                }
            }
            Peer::Asker | Peer::Flusher => {}
        }
    }

    fn collect_stacks(&mut self) {
        let is_wanted =
            self.trainers.needs_stacks(self.now) || self.of(Peer::Asker).next().is_some();
        if is_wanted && self.collecting.is_none() {
            self.watchers().for_each(|one| one.send(&serde_json::json!({"reply": "stack"})));
            self.collecting =
                Some(Collecting { until: Instant::now() + STACK_WITHIN, frames: BTreeMap::new() });
        }
        let is_over = |one: &mut Collecting| {
            one.until <= Instant::now()
                || self.trainers.attached().all(|rank| one.frames.contains_key(&rank))
        };
        let Some(Collecting { mut frames, .. }) = self.collecting.take_if(is_over) else { return };
        let stack =
            |process| Stack { process, frames: frames.remove(&process).unwrap_or_default() };
        let stacks: Vec<Stack> = self.trainers.attached().map(stack).collect();
        self.trainers.take_stacks(&stacks, self.now);
        for mut asker in self.connections.extract_if(.., |one| one.peer == Peer::Asker) {
            // They may be more than the socket holds.
            if asker.stream.set_write_timeout(Some(READ_WITHIN)).is_ok() {
                let _ = asker.stream.set_nonblocking(false);
            }
            asker.send(&stacks);
        }
    }
}
