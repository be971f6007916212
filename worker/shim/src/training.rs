//! The socket over which training processes report steps and save checkpoints. [`Trainers`] holds
//! the logic. This module does the I/O and collects stack traces.
//!
//! The shim never touches a checkpoint's files. The processes do, as their own user and in their
//! own mounts.

mod connection;
mod copier;
mod module;
mod observers;
mod selection;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_agent_core::training::{Call, CopierOrder, JobCommand, Reply, Trainers, sanitize_text};
use muster_model::{
    Generation, LaunchSpec, Millis, ProcessRank, Rank, Stack, TrainingStep, Variable,
};
use serde::{Deserialize, Serialize};

pub(crate) use connection::Connection;
use connection::{Farewell, Frames, Opening, Peer};
pub use module::ModuleCopy;
pub(crate) use module::{
    announce, bind, install_file_observer, install_import_observer, install_observer, is_notebook,
    is_observed, precede_sitecustomize, records_settings,
};
use observers::Observers;
pub(crate) use observers::ReportedSettings;

/// Five for each process.
const MAX_CONNECTIONS: usize = 2560;
/// Enough to empty the buffer of a socket.
const MAX_FINAL_READS: usize = 32;
/// A process that takes longer to send its stack is stopped, or holds Python's interpreter lock.
const STACK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client that requested the stacks may take to read them.
const STACK_WRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// The training socket of one replica, with its connections.
#[derive(Debug)]
pub struct Training {
    pub trainers: Trainers,
    listener: Option<UnixListener>,
    connections: Vec<Connection>,
    collecting: Option<StackCollection>,
    /// Whether the caller answers `stack_requests`, and adds what it reads from outside.
    defers_stacks: bool,
    pub(crate) stack_requests: Vec<StackRequest>,
    pub(crate) observers: Observers,
    /// The node's address.
    address: String,
    copier_order: Option<CopierOrder>,
    /// The origin of the clock that is passed to `trainers`.
    started: Instant,
    pub(crate) now: Millis,
    /// Whether the processes rendezvous at the gang's store. A launcher's own rendezvous cannot
    /// move to another generation.
    can_adopt: bool,
    job_command: Option<JobCommand>,
    /// The values that the first process has given with its steps, until they are taken.
    pub step_values: Vec<StepValues>,
    /// Whether a process has begun a checkpoint, until that is taken.
    pub has_begun_checkpoint: bool,
    /// Whether a new set of processes has called `muster.init`, until that is taken.
    pub has_new_process: bool,
}

/// The arguments of a call of `muster.step`.
#[derive(Debug, Deserialize)]
pub struct StepValues {
    pub(crate) step: TrainingStep,
    pub(crate) values: BTreeMap<String, String>,
}

/// A stack collection in progress.
#[derive(Debug)]
struct StackCollection {
    until: Instant,
    frames: BTreeMap<ProcessRank, Vec<String>>,
}

/// The clients that wait for stacks, and the answers of the processes that use the module.
#[derive(Debug)]
pub(crate) struct StackRequest {
    clients: Vec<Connection>,
    answers: Vec<Stack>,
}

impl StackRequest {
    pub(crate) fn answer<T: Serialize>(self, complete: impl FnOnce(Vec<Stack>) -> T) {
        let stacks = complete(self.answers);
        for mut client in self.clients {
            // The stacks may exceed the socket buffer.
            if client.stream.set_write_timeout(Some(STACK_WRITE_TIMEOUT)).is_ok() {
                let _ = client.stream.set_nonblocking(false);
            }
            client.send(&stacks);
        }
    }
}

impl Training {
    /// For a replica that has no copier, and whose processes end with their generation.
    pub fn new(replica: Rank, generation: Generation) -> Self {
        Self {
            trainers: Trainers::new(replica, generation),
            listener: None,
            connections: Vec::new(),
            collecting: None,
            defers_stacks: false,
            stack_requests: Vec::new(),
            observers: Observers::default(),
            address: String::new(),
            copier_order: None,
            step_values: Vec::new(),
            has_begun_checkpoint: false,
            has_new_process: false,
            started: Instant::now(),
            now: Millis(0),
            can_adopt: false,
            job_command: None,
        }
    }

    pub(crate) fn of_launch(spec: &LaunchSpec, address: &str) -> Self {
        Self {
            address: address.to_owned(),
            defers_stacks: true,
            can_adopt: spec.role.env.iter().any(|variable| {
                variable.name == "MASTER_PORT" && variable.value.mentions(Variable::StorePort)
            }),
            job_command: selection::job_command(spec),
            ..Self::new(spec.id.rank, spec.fence.generation)
        }
    }

    /// Creates the socket and the Python module in the replica's directory.
    ///
    /// # Errors
    /// The directory cannot be written, or already has a socket.
    pub fn listen(&mut self, directory: &Path, command: &[String]) -> io::Result<()> {
        self.listener = Some(module::install(directory, command)?);
        Ok(())
    }

    /// Returns the descriptors for the main loop to poll.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let connections = self.connections.iter().map(|connection| connection.stream.as_fd());
        self.listener.iter().map(AsFd::as_fd).chain(connections)
    }

    /// Returns when [`Self::poll`] must be called even if no descriptor is readable.
    pub fn deadline(&self) -> Option<Instant> {
        let next = self.trainers.deadline(self.now);
        let next = next.and_then(|at| self.started.checked_add(Duration::from_millis(at.0)));
        next.into_iter().chain(self.collecting.as_ref().map(|collection| collection.until)).min()
    }

    /// Handles incoming messages and sends the replies that are due.
    pub fn poll(&mut self) {
        self.now = self.started.elapsed().into();
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if self.connections.len() < MAX_CONNECTIONS {
                self.connections.push(Connection::new(stream));
            }
        }

        for mut connection in std::mem::take(&mut self.connections) {
            for line in connection.lines() {
                self.handle_line(&mut connection, &line);
            }
            match connection.peer {
                _ if connection.is_open => self.connections.push(connection),
                Peer::Process(rank) => self.trainers.disconnect(rank, self.now),
                Peer::Member(local_rank) => self.trainers.leave(local_rank),
                Peer::Observer(number) => self.observers.disconnect(number),
                _ => {}
            }
        }

        let was_pausing = self.trainers.pause_deadline().is_some();
        for (rank, reply) in self.trainers.replies(self.now) {
            self.connections_of(Peer::Process(rank)).for_each(|connection| connection.send(&reply));
        }

        for (rank, reply) in self.trainers.background_replies(self.now) {
            self.connections_of(Peer::Background(rank))
                .for_each(|connection| connection.send(&reply));
        }

        if !was_pausing && self.trainers.pause_deadline().is_some() {
            self.watchers().for_each(|connection| connection.send(&Reply::Pause));
        }
        self.serve_copier();
        self.answer_selections();
        self.collect_stacks();
    }

    /// Like [`Self::poll`], but reads all that the observers of ended processes have sent.
    pub(crate) fn drain(&mut self) {
        for _ in 0..MAX_FINAL_READS {
            self.poll();
            if !self.connections.iter().any(|it| matches!(it.peer, Peer::Observer(_))) {
                break;
            }
        }
    }

    /// Returns the pid and the rank of each process that uses the module.
    pub(crate) fn pids(&self) -> impl Iterator<Item = (i32, ProcessRank)> {
        self.connections.iter().filter_map(|connection| match connection.peer {
            Peer::Process(rank) => Some((connection.pid()?, rank)),
            _ => None,
        })
    }

    /// Sends the processes the environment of their new generation. They then reconnect.
    pub(crate) fn adopted(&mut self, environment: BTreeMap<String, String>) {
        let reply = Reply::Adopt { environment };
        self.observers.adopted();
        let is_of_training = |connection: &mut Connection| {
            !matches!(connection.peer, Peer::Values | Peer::Observer(_))
        };
        for mut connection in self.connections.extract_if(.., is_of_training) {
            if matches!(connection.peer, Peer::Process(_)) {
                connection.send(&reply);
            }
        }
    }

    fn watchers(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.connections.iter_mut().filter(|connection| matches!(connection.peer, Peer::Watcher(_)))
    }

    fn connections_of(&mut self, peer: Peer) -> impl Iterator<Item = &mut Connection> {
        self.connections.iter_mut().filter(move |connection| connection.peer == peer)
    }

    fn handle_line(&mut self, connection: &mut Connection, line: &[u8]) {
        match connection.peer {
            Peer::Unknown => match connection.parse(line) {
                Some(Opening::Hello(mut hello)) => {
                    hello.settings.pause_within.take_if(|_| !self.can_adopt);
                    let rank = hello.rank;
                    match self.trainers.hello(hello, self.now) {
                        Ok(()) => {
                            connection.peer = Peer::Process(rank);
                            // The replica's other processes join the one that came first.
                            self.has_new_process |= self.trainers.connected_ranks().count() == 1;
                        }
                        Err(reply) => connection.send(&reply),
                    }
                }
                Some(Opening::Background(rank)) => {
                    let reply = self.trainers.connect_background(rank);
                    if reply == Reply::Ready {
                        connection.peer = Peer::Background(rank);
                    }
                    connection.send(&reply);
                }
                Some(Opening::Select(select)) => self.register_member(connection, select),
                Some(Opening::Watch(rank)) => connection.peer = Peer::Watcher(rank),
                Some(Opening::Stacks {}) => connection.peer = Peer::StackClient,
                Some(Opening::Copier {}) => self.register_copier(connection),
                Some(Opening::Flush {}) => connection.peer = Peer::Flusher,
                Some(Opening::Values {}) => connection.peer = Peer::Values,
                Some(Opening::Observe {}) => {
                    connection.peer = Peer::Observer(self.observers.connect());
                }
                None => {}
            },
            Peer::Observer(number) => self.observers.receive(number, connection.pid(), line),
            Peer::Process(rank) => {
                let call = connection.parse(line);
                if let Some(Call::Step { step, values }) = &call
                    && self.trainers.connected_ranks().next() == Some(rank)
                {
                    self.step_values.push(StepValues { step: *step, values: values.clone() });
                }
                self.has_begun_checkpoint |= matches!(call, Some(Call::Begin(_)));
                if let Some(reply) = call.and_then(|call| self.trainers.call(rank, call, self.now))
                {
                    connection.send(&reply);
                }
            }
            Peer::Background(rank) => {
                let call = connection.parse(line);
                if let Some(reply) =
                    call.and_then(|call| self.trainers.background_call(rank, call, self.now))
                {
                    connection.send(&reply);
                }
            }
            // Parse errors are not replied to, because the watcher would take the reply for the
            // next request.
            Peer::Watcher(rank) => {
                if let (Ok(Frames { stack }), Some(collecting)) =
                    (serde_json::from_slice(line), &mut self.collecting)
                {
                    collecting
                        .frames
                        .insert(rank, stack.iter().map(|frame| sanitize_text(frame)).collect());
                }
            }
            Peer::Copier => {
                if let Some(report) = connection.parse(line) {
                    self.trainers.apply_copier_report(report);
                }
            }
            Peer::Member(local_rank) => {
                if let Some(Farewell::Finished {}) = connection.parse(line) {
                    self.trainers.finish(local_rank);
                }
            }
            Peer::Values => {
                let Some(values) = connection.parse(line) else { return };
                // `poll` has put back the older connections. Of processes that all consider
                // themselves the first, only one counts.
                if self.connections_of(Peer::Values).next().is_none() {
                    self.step_values.push(values);
                }
                connection.send(&Reply::Continue { save: false, stop: false });
            }
            Peer::StackClient | Peer::Flusher => {}
        }
    }

    fn collect_stacks(&mut self) {
        let is_wanted = self.trainers.needs_stacks(self.now)
            || self.connections_of(Peer::StackClient).next().is_some();
        if is_wanted && self.collecting.is_none() {
            self.watchers()
                .for_each(|connection| connection.send(&serde_json::json!({"reply": "stack"})));
            self.collecting = Some(StackCollection {
                until: Instant::now() + STACK_TIMEOUT,
                frames: BTreeMap::new(),
            });
        }

        let is_over = |collection: &mut StackCollection| {
            collection.until <= Instant::now()
                || self.trainers.connected_ranks().all(|rank| collection.frames.contains_key(&rank))
        };
        let Some(StackCollection { mut frames, .. }) = self.collecting.take_if(is_over) else {
            return;
        };

        let stack =
            |process| Stack { process, frames: frames.remove(&process).unwrap_or_default() };
        let stacks: Vec<Stack> = self.trainers.connected_ranks().map(stack).collect();
        self.trainers.set_stacks(&stacks, self.now);

        let clients = self.connections.extract_if(.., |it| it.peer == Peer::StackClient).collect();
        let request = StackRequest { clients, answers: stacks };
        if self.defers_stacks && !request.clients.is_empty() {
            self.stack_requests.push(request);
        } else {
            request.answer(|answers| answers);
        }
    }
}
