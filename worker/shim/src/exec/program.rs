//! One program that a user runs in the replica.

use std::collections::VecDeque;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::{Duration, Instant};

use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_input::Body as Input;
use muster_proto::v1::exec_output::Body as Output;
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use rustix::termios::{Winsize, tcsetwinsize};

use super::connection::Connection;
use super::replay::ReplayBuffer;
use super::{INPUT_WINDOW_BYTES, set_nonblocking};

/// The maximum output in one message.
const MAX_CHUNK_BYTES: usize = 16 << 10;
/// Ends the input of a terminal (Ctrl-D).
const END_OF_TRANSMISSION: u8 = 4;

/// The shim's ends of a started program's pipes or terminal.
#[derive(Debug)]
pub(crate) enum Streams {
    Pipes { stdin: Option<OwnedFd>, stdout: OwnedFd, stderr: OwnedFd },
    Terminal(OwnedFd),
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) open: wire::ExecOpen,
    pub(super) pid: Option<Pid>,
    /// The connection to its client.
    pub(super) connection: Option<u64>,
    disconnected_since: Option<Instant>,
    hung_up: bool,
    stdin: Option<OwnedFd>,
    /// Input that was not yet written to the program.
    input: VecDeque<u8>,
    input_ended: bool,
    /// How much input was written to it, in bytes.
    stdin_written: u64,
    /// How much of that was reported to the client.
    stdin_reported: u64,
    stdout: ReplayBuffer,
    stderr: ReplayBuffer,
    end: Option<How>,
    /// Whether the end was sent on this connection.
    end_sent: bool,
    /// Whether the client has confirmed the end.
    end_confirmed: bool,
}

impl Program {
    pub(super) fn new(open: wire::ExecOpen) -> Self {
        Self {
            open,
            pid: None,
            connection: None,
            disconnected_since: None,
            hung_up: false,
            stdin: None,
            input: VecDeque::new(),
            input_ended: false,
            stdin_written: 0,
            stdin_reported: 0,
            stdout: ReplayBuffer::default(),
            stderr: ReplayBuffer::default(),
            end: None,
            end_sent: false,
            end_confirmed: false,
        }
    }

    /// Whether it still has to be started.
    pub(super) fn is_waiting(&self) -> bool {
        self.pid.is_none() && self.end.is_none()
    }

    pub(super) fn started(&mut self, pid: Pid, streams: Streams) {
        self.pid = Some(pid);
        let nonblocking = match streams {
            Streams::Pipes { stdin, stdout, stderr } => {
                let done = stdin.iter().chain([&stdout, &stderr]).try_for_each(set_nonblocking);
                self.stdin = stdin;
                self.stdout.begin(stdout);
                self.stderr.begin(stderr);
                done
            }
            Streams::Terminal(terminal) => {
                set_nonblocking(&terminal).and_then(|()| terminal.try_clone()).map(|input| {
                    self.stdin = Some(input);
                    self.stdout.begin(terminal);
                })
            }
        };
        if let Err(error) = nonblocking {
            super::log_error(format_args!("the pipes of a program: {error}"));
        }
    }

    pub(super) fn ended(&mut self, how: How) {
        self.end.get_or_insert(how);
    }

    /// Sends the first message on a new connection.
    pub(super) fn greet(&mut self, connection: &mut Connection) {
        self.stdin_reported = self.stdin_written;
        let opened =
            wire::ExecOpened { stdin_taken: self.stdin_written, stdin_window: INPUT_WINDOW_BYTES };
        connection.send(Output::Opened(opened));
    }

    /// Resumes the streams after the client has reconnected.
    pub(super) fn resume(&mut self, open: &wire::ExecOpen, connection: &mut Connection) {
        self.disconnected_since = None;
        self.end_sent = false;
        // The client resends the input that was not written to the program.
        self.input.clear();
        self.input_ended = false;
        let received = open.received.unwrap_or_default();
        self.stdout.resume(received.stdout);
        self.stderr.resume(received.stderr);
        if let Some(size) = open.size {
            self.resize(size);
        }
        self.greet(connection);
    }

    /// Records that the client has disconnected.
    pub(super) fn detached(&mut self, now: Instant) {
        self.connection = None;
        self.disconnected_since = Some(now);
    }

    /// Returns the deadline for the client to reconnect. After it the program gets SIGHUP, or is
    /// dropped if it has exited.
    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.hung_up && self.end.is_none() {
            return None;
        }
        self.disconnected_since?.checked_add(Duration::from_millis(self.open.linger_ms))
    }

    /// Sends SIGHUP if the deadline has passed. Returns whether to keep the program.
    pub(super) fn check_deadline(&mut self, now: Instant) -> bool {
        if self.end.is_some() && self.end_confirmed && self.connection.is_none() {
            return false;
        }
        if self.deadline().is_none_or(|deadline| now < deadline) {
            return true;
        }
        if self.end.is_some() || self.pid.is_none() {
            return false;
        }
        self.hung_up = true;
        self.stdin = None;
        self.stdout.close();
        self.stderr.close();
        if let Some(pid) = self.pid {
            let _ = kill_process_group(pid, Signal::HUP);
        }
        true
    }

    /// Whether it has ended and has no connection.
    pub(super) fn is_abandoned(&self) -> bool {
        self.end.is_some() && self.connection.is_none()
    }

    /// Whether the client was sent everything.
    pub(super) fn is_finished(&self) -> bool {
        self.end_sent
    }

    pub(super) fn descriptors(&self) -> impl Iterator<Item = PollFd<'_>> {
        let output = [&self.stdout, &self.stderr].into_iter().filter_map(ReplayBuffer::descriptor);
        let output = output.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        let wants_input = !self.input.is_empty();
        let input = if wants_input { self.stdin.as_ref() } else { None };
        let input = input.map(|fd| PollFd::from_borrowed_fd(fd.as_fd(), PollFlags::OUT));
        output.chain(input)
    }

    /// Handles a message from the client.
    pub(super) fn handle(&mut self, input: Input) -> Result<(), &'static str> {
        match input {
            Input::Open(_) => {}
            Input::Stdin(bytes) => {
                if self.input.len() + bytes.len() > 2 * INPUT_WINDOW_BYTES as usize {
                    return Err("it sends more input than the window allows");
                }
                self.input.extend(&bytes[..]);
            }
            Input::StdinEnd(_) => self.input_ended = true,
            Input::Size(size) => self.resize(size),
            Input::Received(received) => {
                self.stdout.received(received.stdout);
                self.stderr.received(received.stderr);
                self.end_confirmed |= received.end;
            }
            Input::Signal(number) => self.signal(number)?,
        }
        Ok(())
    }

    fn signal(&self, number: u32) -> Result<(), &'static str> {
        let signal = i32::try_from(number).ok().and_then(Signal::from_named_raw);
        let signal = signal.ok_or("it sends an unknown signal")?;
        if let Some(pid) = self.pid
            && self.end.is_none()
        {
            let _ = kill_process_group(pid, signal);
        }
        Ok(())
    }

    fn resize(&mut self, size: wire::TerminalSize) {
        self.open.size = Some(size);
        if let Some(terminal) = self.stdin.as_ref()
            && self.open.tty
        {
            let _ = tcsetwinsize(terminal, window_size(size));
        }
    }

    /// Moves input and output as far as possible without blocking.
    pub(super) fn pump(&mut self, connection: Option<&mut Connection>) {
        self.write_input();
        let has_exited = self.end.is_some();
        self.stdout.read(has_exited);
        self.stderr.read(has_exited);

        let Some(connection) = connection else { return };
        if self.stdin_written != self.stdin_reported {
            self.stdin_reported = self.stdin_written;
            connection.send(Output::StdinTaken(self.stdin_written));
        }

        let mut progress = true;
        while progress && connection.has_room() {
            progress = false;
            if let Some(chunk) = self.stdout.next(MAX_CHUNK_BYTES) {
                connection.send(Output::Stdout(chunk.into()));
                progress = true;
            }
            if let Some(chunk) = self.stderr.next(MAX_CHUNK_BYTES) {
                connection.send(Output::Stderr(chunk.into()));
                progress = true;
            }
        }

        if let Some(how) = &self.end
            && !self.end_sent
            && self.stdout.is_over()
            && self.stderr.is_over()
        {
            self.end_sent = true;
            connection.end(how.clone());
        }
    }

    /// Writes input to the program.
    fn write_input(&mut self) {
        if self.pid.is_none() {
            return;
        }
        while !self.input.is_empty() {
            let (front, _) = self.input.as_slices();
            let written = match &self.stdin {
                Some(stdin) => rustix::io::write(stdin, front),
                // The program has closed its input, or never had one.
                None => Ok(front.len()),
            };
            match written {
                Ok(length) => {
                    self.input.drain(..length);
                    self.stdin_written += length as u64;
                }
                Err(Errno::AGAIN) => return,
                Err(Errno::INTR) => {}
                Err(_) => self.stdin = None,
            }
        }

        if self.input_ended && !self.open.tty {
            self.stdin = None;
        } else if self.input_ended {
            self.input_ended = false;
            if let Some(terminal) = &self.stdin {
                let _ = rustix::io::write(terminal, &[END_OF_TRANSMISSION]);
            }
        }
    }
}

/// Converts a terminal size to the kernel's representation.
pub(crate) fn window_size(size: wire::TerminalSize) -> Winsize {
    let clamp = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    Winsize { ws_row: clamp(size.rows), ws_col: clamp(size.columns), ws_xpixel: 0, ws_ypixel: 0 }
}
