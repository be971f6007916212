//! A connection from the agent, which relays between a program and its client.

use std::io::{self, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_output::Body;
use rustix::event::{PollFd, PollFlags};

use crate::frame::{Frames, encode};

/// The send buffer size above which no more output is queued.
const MAX_OUTBOUND_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub(super) struct Connection {
    stream: UnixStream,
    frames: Frames,
    outbound: Vec<u8>,
    /// Whether to close it once everything is sent.
    is_ending: bool,
    is_open: bool,
}

impl Connection {
    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let frames = Frames::default();
        Ok(Self { stream, frames, outbound: Vec::new(), is_ending: false, is_open: true })
    }

    pub(super) fn descriptor(&self) -> PollFd<'_> {
        let mut flags = PollFlags::IN;
        if self.is_busy() {
            flags |= PollFlags::OUT;
        }
        PollFd::from_borrowed_fd(self.stream.as_fd(), flags)
    }

    /// Reads the messages that have arrived.
    pub(super) fn read(&mut self) -> Vec<wire::ExecInput> {
        let mut chunk = [0; 16 << 10];
        // Decoding is slow if much has piled up. The next poll reports the rest.
        for _ in 0..16 {
            match self.stream.read(&mut chunk) {
                Ok(0) => {
                    self.is_open = false;
                    break;
                }
                Ok(length) => self.frames.extend(&chunk[..length]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.is_open &= error.kind() == io::ErrorKind::WouldBlock;
                    break;
                }
            }
        }
        let mut inputs = Vec::new();
        loop {
            match self.frames.take() {
                Ok(Some(input)) => inputs.push(input),
                Ok(None) => return inputs,
                Err(_) => {
                    self.is_open = false;
                    return inputs;
                }
            }
        }
    }

    /// Whether more may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.outbound.len() < MAX_OUTBOUND_BYTES
    }

    pub(super) fn send(&mut self, body: Body) {
        self.outbound.extend(encode(&wire::ExecOutput { body: Some(body) }));
    }

    /// Sends the last message, and then closes the connection.
    pub(super) fn end(&mut self, how: How) {
        self.send(Body::End(wire::ExecEnd { how: Some(how) }));
        self.is_ending = true;
    }

    pub(super) fn close(&mut self) {
        self.is_open = false;
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether something is waiting to be sent.
    pub(super) fn is_busy(&self) -> bool {
        !self.outbound.is_empty()
    }

    pub(super) fn flush(&mut self) {
        while self.is_open && !self.outbound.is_empty() {
            match self.stream.write(&self.outbound) {
                Ok(length @ 1..) => {
                    self.outbound.drain(..length);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                _ => self.is_open = false,
            }
        }
        if self.is_ending && self.outbound.is_empty() {
            // The other side closes the connection once it has read everything.
            let _ = self.stream.shutdown(std::net::Shutdown::Write);
        }
    }
}
