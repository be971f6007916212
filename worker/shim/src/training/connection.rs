//! One connection to the training socket. It carries lines of JSON from an untrusted program.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use muster_agent_core::training::{Hello, Reply, Select, sanitize_text};
use muster_model::ProcessRank;
use nix::sys::socket::{getsockopt, sockopt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const MAX_LINE_BYTES: usize = 64 << 10;

/// The first line of a connection, which declares its purpose.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Opening {
    Select(Select),
    Hello(Hello),
    Background(ProcessRank),
    Watch(ProcessRank),
    Stacks {},
    Copier {},
    Flush {},
    Values {},
    Observe {},
}

/// The last line of a [`Peer::Member`] that exits without an error.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Farewell {
    Finished {},
}

/// The reply of a [`Peer::Watcher`].
#[derive(Debug, Deserialize)]
pub(super) struct Frames {
    pub(super) stack: Vec<String>,
}

/// The kind of client on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Unknown,
    /// The process with this local rank, which has asked which training it belongs to.
    Member(u32),
    /// A training process.
    Process(ProcessRank),
    /// The thread of a training process that finishes its checkpoints.
    Background(ProcessRank),
    /// The thread of a training process that reports its stack.
    Watcher(ProcessRank),
    /// A client that waits for the stacks of all processes.
    StackClient,
    /// `muster copier`.
    Copier,
    /// A client that waits until all uploads have finished.
    Flusher,
    /// A process that reports values without joining the training.
    Values,
    /// The observer in a Python process, with the number of the connection. It reads no replies.
    Observer(u64),
}

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) stream: UnixStream,
    pub(super) peer: Peer,
    pub(crate) is_open: bool,
    received: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(stream: UnixStream) -> Self {
        let is_open = stream.set_nonblocking(true).is_ok();
        Self { stream, peer: Peer::Unknown, is_open, received: Vec::new() }
    }

    /// Returns the process that has connected, unless it is outside of the shim's PID namespace.
    pub(super) fn pid(&self) -> Option<i32> {
        let peer = getsockopt(&self.stream, sockopt::PeerCredentials).ok()?;
        Some(peer.pid()).filter(|pid| *pid > 0)
    }

    /// Returns the complete lines. Reads only once, so that a program that never stops sending
    /// cannot block the shim.
    pub(crate) fn lines(&mut self) -> Vec<Vec<u8>> {
        let mut chunk = [0; 8192];
        match self.stream.read(&mut chunk) {
            Ok(length @ 1..) => self.received.extend_from_slice(&chunk[..length]),
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) => {}
            Ok(0) | Err(_) => self.is_open = false,
        }
        let mut lines = Vec::new();
        while let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
            lines.push(self.received.drain(..=end).collect());
        }
        if self.received.len() > MAX_LINE_BYTES {
            self.send(&Reply::Error { why: format!("a line has at most {MAX_LINE_BYTES} bytes") });
            self.is_open = false;
        }
        lines
    }

    /// Parses a line, or replies with the parse error.
    pub(super) fn parse<T: DeserializeOwned>(&mut self, line: &[u8]) -> Option<T> {
        let error_reply = |error| Reply::Error {
            why: sanitize_text(&format!("this is not a message of the training protocol: {error}")),
        };
        serde_json::from_slice(line).map_err(|error| self.send(&error_reply(error))).ok()
    }

    /// Sends a message. A program that does not read its replies loses its connection.
    pub(super) fn send(&mut self, message: &impl Serialize) {
        let mut line = serde_json::to_vec(message).expect("messages have only strings as keys");
        line.push(b'\n');
        self.is_open &= self.stream.write_all(&line).is_ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_the_same_however_their_bytes_arrive() {
        for mut seed in 0..200_u64 {
            let mut below = |bound: u64| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                ((seed >> 33) % bound) as usize
            };
            let mut bytes: Vec<u8> =
                (0..below(300)).map(|_| b"{}\":1a\xff\0\n"[below(9)]).collect();
            bytes.push(b'\n');
            let (mut program, shim) = UnixStream::pair().unwrap();
            let mut connection = Connection::new(shim);
            let mut lines = Vec::new();
            for chunk in bytes.chunks(1 + below(40)) {
                program.write_all(chunk).unwrap();
                lines.extend(connection.lines());
            }
            assert_eq!(lines, bytes.split_inclusive(|byte| *byte == b'\n').collect::<Vec<_>>());
            assert!(lines.iter().all(|line| connection.parse::<Opening>(line).is_none()));
        }
    }
}
