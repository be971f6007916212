//! One connection: reads requests, executes them and writes the replies.
//!
//! Most requests arrive complete and are read into a buffer that all connections share, so an idle
//! connection has no buffer. An incomplete request moves to the connection's own buffer, which is
//! sized to the announced length. A large value is therefore read directly into its final
//! allocation.

use std::mem;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::EventFlags;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, recv, send};

use super::{ConnectionId, Epoll};
use crate::ledger::{Charge, MemoryBudget};
use crate::protocol::{Handshake, Numbering, Scan, Scanned, Violation, parse_handshake};
use crate::replies::Replies;
use crate::store::{Request, STOP_WAITING, Session, Store};

#[derive(Debug)]
pub(super) struct Connection {
    socket: OwnedFd,
    peer: IpAddr,
    /// `None` until the handshake is complete.
    numbering: Option<Numbering>,
    session: Session,
    scan: Scan,
    input: Input,
    output: Option<Box<Output>>,
    interest: EventFlags,
    /// The client has closed its side; only its replies remain to be sent.
    is_half_closed: bool,
}

/// The received part of an incomplete request.
#[derive(Debug)]
struct Input {
    bytes: Vec<u8>,
    charge: Charge,
    expected: ExpectedLength,
}

/// A lower bound on the request's length, and whether it is exact.
#[derive(Debug, Default)]
struct ExpectedLength {
    at_least: usize,
    exact: bool,
}

/// The result of one read.
#[derive(Clone, Copy, Debug)]
enum ReadOutcome {
    /// The read filled the buffer, so more data may be available.
    Full(usize),
    /// The read returned all available data.
    Drained,
    WouldBlock,
    /// The client will send no more.
    Eof,
}

/// Replies that the kernel has not accepted yet.
#[derive(Debug)]
struct Output {
    replies: Replies,
    charge: Charge,
}

/// The state that all connections share. It needs no lock because there is one thread.
pub(super) struct Context {
    pub(super) store: Store,
    pub(super) ledger: MemoryBudget,
    pub(super) replies: Replies,
    pub(super) requests: u64,
    read_buffer: Vec<u8>,
}

/// Why a connection is closed.
#[derive(Debug)]
pub(super) enum CloseReason {
    /// The client closed the connection, or it failed.
    Disconnected,
    /// The peer is not torch. Contains its first bytes.
    Refused(Vec<u8>),
    /// The client violated the protocol.
    Violation(Violation),
}

/// The size of the shared read buffer.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// The number of bytes read from one connection before the others are served.
const MAX_READ_PER_ITERATION: usize = 1 << 20;

/// The minimum buffer growth when the length of a request is unknown.
const MIN_BUFFER_GROWTH: usize = 4 << 10;

/// A value of at least this length keeps the buffer that it was read into.
const ZERO_COPY_THRESHOLD: usize = 32 << 10;

impl Context {
    pub(super) fn new(store: Store, ledger: MemoryBudget) -> Self {
        let read_buffer = Vec::with_capacity(READ_BUFFER_BYTES);
        Self { store, ledger, replies: Replies::default(), requests: 0, read_buffer }
    }
}

impl Connection {
    pub(super) fn new(
        socket: OwnedFd,
        id: ConnectionId,
        peer: IpAddr,
        ledger: &MemoryBudget,
    ) -> Self {
        Self {
            socket,
            peer,
            numbering: None,
            session: Session::new(id, peer),
            scan: Scan::default(),
            input: Input {
                bytes: Vec::new(),
                charge: ledger.charge(0),
                expected: ExpectedLength::default(),
            },
            output: None,
            interest: EventFlags::IN,
            is_half_closed: false,
        }
    }

    pub(super) fn peer(&self) -> IpAddr {
        self.peer
    }

    pub(super) fn session(&self) -> &Session {
        &self.session
    }

    /// Reads and executes the available requests, up to `MAX_READ_PER_ITERATION` bytes.
    fn receive(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        let mut taken = 0;
        while taken < MAX_READ_PER_ITERATION && self.output.is_none() {
            let outcome = if self.input.bytes.is_empty() {
                self.receive_shared(context)?
            } else {
                self.receive_own(context)?
            };
            match outcome {
                ReadOutcome::Full(len) => taken += len,
                ReadOutcome::Drained | ReadOutcome::WouldBlock => break,
                ReadOutcome::Eof if self.output.is_none() => return Err(CloseReason::Disconnected),
                ReadOutcome::Eof => self.is_half_closed = true,
            }
        }
        Ok(())
    }

    /// Reads into the shared buffer.
    fn receive_shared(&mut self, context: &mut Context) -> Result<ReadOutcome, CloseReason> {
        let mut read_buffer = mem::take(&mut context.read_buffer);
        read_buffer.clear();
        let outcome = read(&self.socket, &mut read_buffer).and_then(|outcome| {
            let used = self.serve(&read_buffer, context)?;
            if used < read_buffer.len() {
                self.input.keep(&read_buffer[used..], &context.ledger)?;
            }
            Ok(outcome)
        });
        context.read_buffer = read_buffer;
        outcome
    }

    /// Reads more of a request into the connection's own buffer.
    fn receive_own(&mut self, context: &mut Context) -> Result<ReadOutcome, CloseReason> {
        self.input.reserve(&context.ledger)?;
        let outcome = read(&self.socket, &mut self.input.bytes)?;
        self.serve_own(context)?;
        Ok(outcome)
    }

    /// Executes the requests in the connection's own buffer.
    fn serve_own(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        let mut bytes = mem::take(&mut self.input.bytes);
        if self.numbering.is_some() && bytes.len() >= ZERO_COPY_THRESHOLD {
            match self.serve_owned(bytes, context)? {
                Some(unused) => bytes = unused,
                None => return Ok(()),
            }
        }
        let used = self.serve(&bytes, context)?;
        if used < bytes.len() {
            bytes.drain(..used);
            self.input.bytes = bytes;
        } else {
            self.input.charge.resize(0);
        }
        Ok(())
    }

    /// Executes `bytes` if they are exactly one request whose value can take over the buffer.
    /// Otherwise returns them.
    fn serve_owned(
        &mut self,
        bytes: Vec<u8>,
        context: &mut Context,
    ) -> Result<Option<Vec<u8>>, CloseReason> {
        match self.scan.advance(&bytes).map_err(CloseReason::Violation)? {
            Scanned::Complete { opcode, len } if len == bytes.len() => {
                let session = &mut self.session;
                let replies = &mut context.replies;
                let unused = context.store.execute_owned(session, opcode, bytes, replies);
                if unused.is_none() {
                    context.requests += 1;
                    self.scan = Scan::new(self.numbering.unwrap_or_default());
                    self.input.charge.resize(0);
                    self.flush(context)?;
                }
                Ok(unused)
            }
            _ => Ok(Some(bytes)),
        }
    }

    /// Executes the complete requests in `bytes` and returns their total length.
    fn serve(&mut self, bytes: &[u8], context: &mut Context) -> Result<usize, CloseReason> {
        let served = self.execute(bytes, context);
        // Replies to the requests before a violation must still be sent.
        let flushed = self.flush(context);
        let used = served?;
        flushed?;
        Ok(used)
    }

    fn execute(&mut self, bytes: &[u8], context: &mut Context) -> Result<usize, CloseReason> {
        let mut used = 0;
        if self.numbering.is_none() {
            match parse_handshake(bytes) {
                Handshake::Client { numbering, handshake_len } => {
                    self.numbering = Some(numbering);
                    self.scan = Scan::new(numbering);
                    used = handshake_len;
                }
                Handshake::Incomplete => return Ok(0),
                Handshake::Refused => return Err(CloseReason::Refused(bytes.to_vec())),
            }
        }

        self.input.expected = ExpectedLength::default();
        while used < bytes.len() && self.output.is_none() {
            let bytes = &bytes[used..];
            match self.scan.advance(bytes).map_err(CloseReason::Violation)? {
                Scanned::Complete { opcode, len } => {
                    let request = Request { opcode, bytes: &bytes[..len] };
                    context
                        .store
                        .execute(&mut self.session, request, &mut context.replies)
                        .map_err(CloseReason::Violation)?;
                    context.requests += 1;
                    self.scan = Scan::new(self.numbering.unwrap_or_default());
                    used += len;
                    if context.replies.should_flush() {
                        self.flush(context)?;
                    }
                }
                Scanned::Partial { at_least, exact } => {
                    self.input.expected = ExpectedLength { at_least, exact };
                    break;
                }
            }
        }

        Ok(used)
    }

    /// Sends the buffered replies. Whatever the kernel does not accept becomes the connection's
    /// output.
    fn flush(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        match context.replies.send(&self.socket) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let output = Output::new(mem::take(&mut context.replies), &context.ledger)?;
                self.output = Some(Box::new(output));
                Ok(())
            }
            Err(_) => {
                context.replies = Replies::default();
                Err(CloseReason::Disconnected)
            }
        }
    }

    /// Continues sending the output. Once it is sent, executes the requests that were waiting.
    fn drain(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        if let Some(output) = &mut self.output
            && !output.send(&self.socket)?
        {
            return Ok(());
        }
        self.output = None;
        if !self.input.bytes.is_empty() {
            self.serve_own(context)?;
        }
        if self.is_half_closed && self.output.is_none() {
            Err(CloseReason::Disconnected)
        } else {
            Ok(())
        }
    }

    /// Handles a readiness event.
    pub(super) fn process(&mut self, context: &mut Context) -> Result<(), CloseReason> {
        if self.output.is_some() { self.drain(context) } else { self.receive(context) }
    }

    /// Notifies the client that its wait has ended.
    pub(super) fn stop_waiting(&mut self, ledger: &MemoryBudget) -> Result<(), CloseReason> {
        self.session.mark_notified();
        if let Some(output) = &mut self.output {
            output.replies.push(&[STOP_WAITING]);
            return Ok(());
        }
        match send(&self.socket, &[STOP_WAITING], SendFlags::NOSIGNAL) {
            Ok(_) => Ok(()),
            Err(Errno::AGAIN | Errno::INTR) => {
                let mut replies = Replies::default();
                replies.push(&[STOP_WAITING]);
                self.output = Some(Box::new(Output::new(replies, ledger)?));
                Ok(())
            }
            Err(_) => Err(CloseReason::Disconnected),
        }
    }

    /// Registers for writability while there is output, and for readability otherwise.
    pub(super) fn update_interest(&mut self, epoll: &Epoll) -> Result<(), CloseReason> {
        let interest = if self.output.is_some() { EventFlags::OUT } else { EventFlags::IN };
        if interest != self.interest {
            let id = self.session.id.into();
            epoll.modify(&self.socket, id, interest).map_err(|_| CloseReason::Disconnected)?;
            self.interest = interest;
        }
        Ok(())
    }
}

impl Input {
    /// Stores the beginning of a request.
    fn keep(&mut self, bytes: &[u8], ledger: &MemoryBudget) -> Result<(), CloseReason> {
        let len = bytes.len().max(self.expected.at_least);
        ledger.admit(len).map_err(CloseReason::Violation)?;
        self.bytes = Vec::with_capacity(len);
        self.bytes.extend_from_slice(bytes);
        self.charge.resize(self.bytes.capacity());
        Ok(())
    }

    /// Grows the buffer for the rest of a request, or for a large part of it.
    fn reserve(&mut self, ledger: &MemoryBudget) -> Result<(), CloseReason> {
        let len = self.bytes.len();
        let missing = self.expected.at_least.saturating_sub(len).max(1);
        if self.bytes.capacity() - len < missing {
            // A list's length is known only at its end: grow by doubling.
            let more =
                if self.expected.exact { missing } else { missing.max(len).max(MIN_BUFFER_GROWTH) };
            ledger.admit(more).map_err(CloseReason::Violation)?;
            self.bytes.reserve_exact(more);
            self.charge.resize(self.bytes.capacity());
        }
        Ok(())
    }
}

impl Output {
    fn new(replies: Replies, ledger: &MemoryBudget) -> Result<Self, CloseReason> {
        let memory = replies.memory();
        ledger.admit(memory).map_err(CloseReason::Violation)?;
        Ok(Self { replies, charge: ledger.charge(memory) })
    }

    /// Sends as much as possible and returns whether everything was sent.
    fn send(&mut self, socket: &OwnedFd) -> Result<bool, CloseReason> {
        let is_done = self.replies.send(socket).map_err(|_| CloseReason::Disconnected)?;
        self.charge.resize(self.replies.memory());
        Ok(is_done)
    }
}

/// Reads once into the buffer's spare capacity, which must not be empty.
fn read(socket: &OwnedFd, buffer: &mut Vec<u8>) -> Result<ReadOutcome, CloseReason> {
    let capacity = buffer.capacity() - buffer.len();
    match recv(socket, spare_capacity(buffer), RecvFlags::empty()) {
        Ok((0, _)) => Ok(ReadOutcome::Eof),
        Ok((len, _)) if len == capacity => Ok(ReadOutcome::Full(len)),
        Ok(_) => Ok(ReadOutcome::Drained),
        Err(Errno::AGAIN | Errno::INTR) => Ok(ReadOutcome::WouldBlock),
        Err(_) => Err(CloseReason::Disconnected),
    }
}
