//! Programs that users run in the replica: `kubectl exec`, `muster exec`, and the daemons that
//! `mpirun` starts through `muster rsh`.
//!
//! A connection to the replica's exec socket names a program by an id. An unknown id starts a new
//! program, a known one resumes it where its last connection broke (`muster/v1/exec.proto`). So a
//! program survives a restart of the agent and of the coordinator between it and its client. It
//! ends with the replica at the latest.

mod connection;
mod error;
mod program;
mod replay;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_model::ExitStatus;
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_input::Body;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;

use self::connection::Connection;
pub(super) use self::error::StartError;
use self::program::Program;
pub(super) use self::program::{Streams, window_size};
use crate::control::is_allowed;
use crate::log_error;
use crate::machine::socket;
use crate::record::EXEC_SOCKET;

/// The flow-control window in bytes, for unconfirmed output.
const WINDOW_BYTES: usize = 256 << 10;
/// How much unread input a client may send. It fills a fast link with a long round trip.
const INPUT_WINDOW_BYTES: u32 = 8 << 20;
/// The maximum number of concurrent programs in one replica.
const MAX_PROGRAMS: usize = 64;
/// How long clients may take to read the rest when the replica has ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// All programs of a replica, and the connections to their clients.
#[derive(Debug)]
pub(super) struct Execs {
    /// `None` if the socket could not be created, in which case no program can be run in the
    /// replica.
    listener: Option<UnixListener>,
    connections: BTreeMap<u64, Connection>,
    next_id: u64,
    programs: BTreeMap<String, Program>,
}

impl Execs {
    /// Creates the socket in the replica's directory.
    pub(super) fn listen(directory: &Path) -> Self {
        let _ = fs::remove_file(directory.join(EXEC_SOCKET));
        let listener = socket::listen(directory, EXEC_SOCKET).and_then(|listener| {
            listener.set_nonblocking(true)?;
            Ok(listener)
        });
        if let Err(error) = &listener {
            log_error(format_args!("no program can be run in the replica: {EXEC_SOCKET}: {error}"));
        }
        Self {
            listener: listener.ok(),
            connections: BTreeMap::new(),
            next_id: 0,
            programs: BTreeMap::new(),
        }
    }

    /// Returns the descriptors for the main loop to poll.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let listener = self.listener.iter();
        let listener =
            listener.map(|listener| PollFd::from_borrowed_fd(listener.as_fd(), PollFlags::IN));
        let connections = self.connections.values().map(Connection::descriptor);
        listener.chain(connections).chain(self.programs.values().flat_map(Program::descriptors))
    }

    /// Returns when the next program without a client gets SIGHUP.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.programs.values().filter_map(Program::deadline).min()
    }

    /// Does everything that can be done without blocking.
    pub(super) fn poll(&mut self) {
        self.accept();
        self.read();
        let now = Instant::now();
        self.programs.retain(|_, program| {
            let connection = program.connection.and_then(|id| self.connections.get_mut(&id));
            program.pump(connection);
            program.check_deadline(now)
        });
        for connection in self.connections.values_mut() {
            connection.flush();
        }
        self.drop_broken();
    }

    /// Returns the programs that have to be started.
    pub(super) fn waiting(&self) -> Vec<wire::ExecOpen> {
        let waiting = self.programs.values().filter(|program| program.is_waiting());
        waiting.map(|program| program.open.clone()).collect()
    }

    /// Records that a program has started or has failed to start.
    pub(super) fn started(&mut self, id: &str, started: Result<(Pid, Streams), StartError>) {
        let Some(program) = self.programs.get_mut(id) else { return };
        match started {
            Ok((pid, streams)) => program.started(pid, streams),
            Err(error) => {
                program.ended(How::NotStarted(error.to_string()));
                // Notify the client now, because the main loop may not wake up again soon.
                self.poll();
            }
        }
    }

    /// Records that the process of a program has exited.
    pub(super) fn ended(&mut self, pid: Pid, status: &ExitStatus) {
        if let Some(program) = self.programs.values_mut().find(|program| program.pid == Some(pid)) {
            program.ended(match status {
                ExitStatus::Signal(signal) => How::Signal(u32::from(*signal)),
                ExitStatus::Code(code) => How::Code(u32::from(*code)),
                _ => How::Signal(9),
            });
        }
    }

    /// Notifies all clients that the replica has exited.
    pub(super) fn finish(&mut self) {
        self.listener = None;
        for program in self.programs.values_mut() {
            program.ended(How::Gone("the replica has ended".into()));
        }
        let until = Instant::now() + FLUSH_TIMEOUT;
        loop {
            self.poll();
            let busy = self.connections.values().any(Connection::is_busy)
                || self
                    .programs
                    .values()
                    .any(|program| program.connection.is_some() && !program.is_finished());
            let remaining = until.saturating_duration_since(Instant::now());
            if !busy || remaining.is_zero() {
                return;
            }
            let mut watched: Vec<PollFd<'_>> = self.descriptors().collect();
            let remaining =
                Timespec::try_from(remaining).unwrap_or(Timespec { tv_sec: 1, tv_nsec: 0 });
            let _ = poll(&mut watched, Some(&remaining));
        }
    }

    fn accept(&mut self) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if self.connections.len() < 2 * MAX_PROGRAMS
                && self.listener.as_ref().is_some_and(|listener| is_allowed(listener, &stream))
                && let Ok(connection) = Connection::new(stream)
            {
                self.connections.insert(self.next_id, connection);
                self.next_id += 1;
            }
        }
    }

    fn read(&mut self) {
        let ids: Vec<u64> = self.connections.keys().copied().collect();
        for id in ids {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            for input in connection.read() {
                self.handle(id, input);
            }
        }
        self.drop_broken();
    }

    fn handle(&mut self, id: u64, input: wire::ExecInput) {
        match input.body {
            Some(Body::Open(open)) => self.open(id, open),
            Some(other) => {
                let mut programs = self.programs.values_mut();
                let program = programs.find(|program| program.connection == Some(id));
                if let Some(program) = program
                    && let Err(error) = program.handle(other)
                    && let Some(connection) = self.connections.get_mut(&id)
                {
                    log_error(format_args!("a client of a program is disconnected: {error}"));
                    connection.close();
                }
            }
            None => {}
        }
    }

    fn open(&mut self, id: u64, open: wire::ExecOpen) {
        if self.programs.len() >= MAX_PROGRAMS {
            // Finished programs are kept so that clients can fetch their status, but new programs
            // take priority.
            self.programs.retain(|_, program| !program.is_abandoned());
        }

        let is_full = self.programs.len() >= MAX_PROGRAMS;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(program) = self.programs.get_mut(&open.id) {
            // The client's previous connection may not have been detected as broken yet.
            let older = program.connection.replace(id);
            program.resume(&open, connection);
            if let Some(older) = older.and_then(|older| self.connections.get_mut(&older)) {
                older.close();
            }
            return;
        }

        let refusal = if open.resume {
            Some(How::Gone("the program does not exist any more".into()))
        } else if is_full {
            Some(How::NotStarted(format!(
                "{MAX_PROGRAMS} programs run in this replica already, which is the limit"
            )))
        } else {
            None
        };

        match refusal {
            Some(how) => connection.end(how),
            None => {
                let mut program = Program::new(open);
                program.connection = Some(id);
                program.greet(connection);
                self.programs.insert(program.open.id.clone(), program);
            }
        }
    }

    fn drop_broken(&mut self) {
        let now = Instant::now();
        let programs = &mut self.programs;
        self.connections.retain(|id, connection| {
            if connection.is_open() {
                return true;
            }
            for program in programs.values_mut().filter(|program| program.connection == Some(*id)) {
                program.detached(now);
            }
            false
        });
    }
}

fn set_nonblocking(fd: impl std::os::fd::AsFd) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(&fd)?;
    Ok(rustix::fs::fcntl_setfl(&fd, flags | rustix::fs::OFlags::NONBLOCK)?)
}
