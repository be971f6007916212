//! Programs that users run in the replica: `kubectl exec`, `muster exec`, and the daemons that `mpirun` starts through
//! `muster rsh`.
//!
//! A connection to the replica's exec socket names a program by an id. An unknown id starts a new program, a known one
//! resumes it where its last connection broke (`muster/v1/exec.proto`). So a program survives a restart of the agent and
//! of the coordinator between it and its client. It ends with the replica at the latest.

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

/// The most output that the client has not confirmed, and the most input that the program has not read, in bytes.
const WINDOW: usize = 256 << 10;
/// The most programs in one replica at a time.
const MAX_PROGRAMS: usize = 64;
/// How long clients may take to read the rest when the replica has ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// All programs of a replica, and the connections to their clients.
#[derive(Debug)]
pub(super) struct Execs {
    /// None if the socket could not be made. Then no program can be run in the replica.
    listener: Option<UnixListener>,
    connections: BTreeMap<u64, Connection>,
    next: u64,
    programs: BTreeMap<String, Program>,
}

impl Execs {
    /// Makes the socket in the replica's directory.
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
            next: 0,
            programs: BTreeMap::new(),
        }
    }

    /// What the main loop waits for.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let listener = self.listener.iter();
        let listener = listener.map(|one| PollFd::from_borrowed_fd(one.as_fd(), PollFlags::IN));
        let connections = self.connections.values().map(Connection::descriptor);
        listener.chain(connections).chain(self.programs.values().flat_map(Program::descriptors))
    }

    /// When the next program without a client gets SIGHUP.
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

    /// The programs that have to be started.
    pub(super) fn waiting(&self) -> Vec<wire::ExecOpen> {
        let waiting = self.programs.values().filter(|program| program.is_waiting());
        waiting.map(|program| program.open.clone()).collect()
    }

    /// A program was started, or failed to start.
    pub(super) fn started(&mut self, id: &str, started: Result<(Pid, Streams), StartError>) {
        let Some(program) = self.programs.get_mut(id) else { return };
        match started {
            Ok((pid, streams)) => program.started(pid, streams),
            Err(error) => {
                program.ended(How::NotStarted(error.to_string()));
                // Its client hears of it now: the main loop may have nothing else to do for long.
                self.poll();
            }
        }
    }

    /// The process of a program has ended.
    pub(super) fn ended(&mut self, pid: Pid, status: &ExitStatus) {
        if let Some(program) = self.programs.values_mut().find(|program| program.pid == Some(pid)) {
            program.ended(match status {
                ExitStatus::Signal(signal) => How::Signal(u32::from(*signal)),
                ExitStatus::Code(code) => How::Code(u32::from(*code)),
                _ => How::Signal(9),
            });
        }
    }

    /// The replica has ended: tells all clients.
    pub(super) fn finish(&mut self) {
        self.listener = None;
        for program in self.programs.values_mut() {
            program.ended(How::Gone("the replica has ended".into()));
        }
        let until = Instant::now() + FLUSH_TIMEOUT;
        loop {
            self.poll();
            let busy = self.connections.values().any(Connection::is_busy)
                || self.programs.values().any(|one| one.connection.is_some() && !one.is_finished());
            let left = until.saturating_duration_since(Instant::now());
            if !busy || left.is_zero() {
                return;
            }
            let mut watched: Vec<PollFd<'_>> = self.descriptors().collect();
            let left = Timespec::try_from(left).unwrap_or(Timespec { tv_sec: 1, tv_nsec: 0 });
            let _ = poll(&mut watched, Some(&left));
        }
    }

    fn accept(&mut self) {
        while let Some(Ok((stream, _))) = self.listener.as_ref().map(UnixListener::accept) {
            if self.connections.len() < 2 * MAX_PROGRAMS
                && is_allowed(&stream)
                && let Ok(connection) = Connection::new(stream)
            {
                self.connections.insert(self.next, connection);
                self.next += 1;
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
            // Clients may still ask how a program ended, but new programs come first.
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
            for program in programs.values_mut().filter(|one| one.connection == Some(*id)) {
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
