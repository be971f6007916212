//! One connection to the training socket: lines of JSON from a program that may send anything.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;

use muster_agent_core::training::{Hello, Reply, short};
use muster_model::ProcessRank;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The longest line, in bytes.
const LONGEST: usize = 64 << 10;

/// The first line says what a connection is for.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Opening {
    Hello(Hello),
    Watch(ProcessRank),
    Stacks {},
    Copier {},
    Flush {},
}

/// The answer of a [`Peer::Watcher`].
#[derive(Debug, Deserialize)]
pub(super) struct Frames {
    pub(super) stack: Vec<String>,
}

/// Who is at the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Unknown,
    /// A training process.
    Process(ProcessRank),
    /// The thread of one that tells its stack.
    Watcher(ProcessRank),
    /// Somebody who waits for all stacks.
    Asker,
    /// `muster copier`.
    Copier,
    /// Somebody who waits until nothing is left to upload.
    Flusher,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) stream: UnixStream,
    pub(super) peer: Peer,
    pub(super) is_open: bool,
    received: Vec<u8>,
}

impl Connection {
    pub(super) fn new(stream: UnixStream) -> Self {
        let is_open = stream.set_nonblocking(true).is_ok();
        Self { stream, peer: Peer::Unknown, is_open, received: Vec::new() }
    }

    /// Reads once, so that a program that never stops sending holds nothing up. Answers the lines that are complete.
    pub(super) fn lines(&mut self) -> Vec<Vec<u8>> {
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
        if self.received.len() > LONGEST {
            self.send(&Reply::Error { why: format!("a line has at most {LONGEST} bytes") });
            self.is_open = false;
        }
        lines
    }

    /// Reads a line, or tells the program what is wrong with it.
    pub(super) fn parse<T: DeserializeOwned>(&mut self, line: &[u8]) -> Option<T> {
        let wrong = |error| Reply::Error {
            why: short(&format!("this is no line of the training protocol: {error}")),
        };
        serde_json::from_slice(line).map_err(|error| self.send(&wrong(error))).ok()
    }

    /// A program that does not read its replies loses its connection.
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
            for piece in bytes.chunks(1 + below(40)) {
                program.write_all(piece).unwrap();
                lines.extend(connection.lines());
            }
            assert_eq!(lines, bytes.split_inclusive(|byte| *byte == b'\n').collect::<Vec<_>>());
            assert!(lines.iter().all(|line| connection.parse::<Opening>(line).is_none()));
        }
    }
}
