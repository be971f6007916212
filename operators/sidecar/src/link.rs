//! An authenticated connection between a follower and the leader.
//!
//! Each side first sends `MUSTER NONCE`, the follower first. Every further line is a signature, a
//! space and JSON. The signature covers the sender's side and the number of the line, under a key
//! that is derived from the gang's key and both nonces. So a line cannot be replayed, reflected or
//! used in another generation. Nothing is encrypted.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_model::Generation;
use ring::hmac;
use rustix::event::{PollFd, PollFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;

const GREETING: &str = "MUSTER ";
const MAX_LINE_BYTES: usize = 1 << 20;
/// The limit before a follower has proved itself, so that strangers cannot use up the memory.
const MAX_FIRST_LINE_BYTES: usize = 4 << 10;

/// The key of one generation of a job.
#[derive(Debug, Clone)]
pub(crate) struct GangKey(hmac::Key);

impl GangKey {
    pub(crate) fn new(secret: &str, generation: Generation) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        Self(derive(&key, &generation.0.to_be_bytes()))
    }
}

fn derive(key: &hmac::Key, context: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(key, context).as_ref())
}

/// Lines over a non-blocking stream.
#[derive(Debug)]
pub(crate) struct Lines<S> {
    stream: S,
    received: Vec<u8>,
    unsent: Vec<u8>,
    is_open: bool,
}

impl<S: Read + Write + AsFd> Lines<S> {
    pub(crate) fn new(stream: S) -> Self {
        let is_open = rustix::io::ioctl_fionbio(&stream, true).is_ok();
        Self { stream, received: Vec::new(), unsent: Vec::new(), is_open }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn descriptor(&self) -> PollFd<'_> {
        let writes = if self.unsent.is_empty() { PollFlags::empty() } else { PollFlags::OUT };
        PollFd::new(&self.stream, PollFlags::IN | writes)
    }

    /// Sends what it can, and reads once, so that a peer that never stops sending blocks nobody.
    pub(crate) fn transfer(&mut self) {
        self.flush();
        let mut chunk = [0; 16 << 10];
        match self.stream.read(&mut chunk) {
            Ok(length @ 1..) => self.received.extend_from_slice(&chunk[..length]),
            Err(error) if is_temporary(&error) => {}
            Ok(0) | Err(_) => self.is_open = false,
        }
        if self.received.len() > MAX_LINE_BYTES {
            self.close();
        }
    }

    /// Takes a complete line, without its end.
    pub(crate) fn next_line(&mut self) -> Option<Vec<u8>> {
        let end = self.received.iter().position(|byte| *byte == b'\n')?;
        let mut line: Vec<u8> = self.received.drain(..=end).collect();
        line.pop();
        Some(line)
    }

    /// Closes the connection if it holds more than a first line may have.
    pub(crate) fn limit_to_first_line(&mut self) {
        if self.received.len() > MAX_FIRST_LINE_BYTES {
            self.close();
        }
    }

    pub(crate) fn send(&mut self, line: &[u8]) {
        self.unsent.extend_from_slice(line);
        self.unsent.push(b'\n');
        self.flush();
    }

    fn flush(&mut self) {
        if !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(length) => drop(self.unsent.drain(..length)),
                Err(error) => self.is_open &= is_temporary(&error),
            }
        }
    }

    fn close(&mut self) {
        self.is_open = false;
        self.received.clear();
    }
}

fn is_temporary(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
}

#[derive(Debug, Clone, Copy)]
enum Side {
    Leader,
    Follower,
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) lines: Lines<TcpStream>,
    key: hmac::Key,
    side: Side,
    sent: u64,
    received: u64,
}

/// Returns the first line of a link.
pub(crate) fn greeting() -> io::Result<Vec<u8>> {
    Ok(format!("{GREETING}{}", muster_shim::machine::random::hexadecimal()?).into_bytes())
}

pub(crate) fn is_greeting(line: &[u8]) -> bool {
    line.starts_with(GREETING.as_bytes())
}

/// The first lines of both sides.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Greetings<'a> {
    pub(crate) own: &'a [u8],
    pub(crate) peer: &'a [u8],
}

impl Link {
    pub(crate) fn to_follower(lines: Lines<TcpStream>, key: &GangKey, first: Greetings) -> Self {
        let key = derive(&key.0, &[first.peer, first.own].join(&b'\n'));
        Self { lines, key, side: Side::Leader, sent: 0, received: 0 }
    }

    pub(crate) fn to_leader(lines: Lines<TcpStream>, key: &GangKey, first: Greetings) -> Self {
        let key = derive(&key.0, &[first.own, first.peer].join(&b'\n'));
        Self { lines, key, side: Side::Follower, sent: 0, received: 0 }
    }

    /// Whether the peer has proved that it has the key.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.received > 0
    }

    /// Whether everything has been sent. Waiting for this skips messages for a slow peer.
    pub(crate) fn is_idle(&self) -> bool {
        self.lines.unsent.is_empty()
    }

    pub(crate) fn send(&mut self, message: &impl Serialize) {
        let json = serde_json::to_vec(message).expect("messages have only strings as keys");
        let signature = hmac::sign(&self.key, &signed_text(self.side, self.sent, &json));
        self.sent += 1;
        self.lines.send(&[STANDARD.encode(signature).into_bytes(), json].join(&b' '));
    }

    /// Takes the next message. Anything but the peer's next message closes the link.
    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let line = self.lines.next_line()?;
        let message = self.verify(&line).and_then(|json| serde_json::from_slice(json).ok());
        match message {
            Some(_) => self.received += 1,
            None => self.lines.close(),
        }
        message
    }

    fn verify<'l>(&self, line: &'l [u8]) -> Option<&'l [u8]> {
        let space = line.iter().position(|byte| *byte == b' ')?;
        let signature = STANDARD.decode(&line[..space]).ok()?;
        let json = &line[space + 1..];
        let sender = match self.side {
            Side::Leader => Side::Follower,
            Side::Follower => Side::Leader,
        };
        hmac::verify(&self.key, &signed_text(sender, self.received, json), &signature).ok()?;
        Some(json)
    }
}

fn signed_text(sender: Side, number: u64, json: &[u8]) -> Vec<u8> {
    [&[sender as u8][..], &number.to_be_bytes(), json].concat()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn link(side: Side, secret: &str, generation: u32, nonce: &[u8]) -> Link {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let lines = Lines::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let key = GangKey::new(secret, Generation(generation));
        match side {
            Side::Leader => Link::to_follower(lines, &key, Greetings { own: nonce, peer: b"f" }),
            Side::Follower => Link::to_leader(lines, &key, Greetings { own: b"f", peer: nonce }),
        }
    }

    /// Returns the first line that a link would send.
    fn first_line(link: &Link) -> Vec<u8> {
        let signature = hmac::sign(&link.key, &signed_text(link.side, 0, b"7"));
        format!("{} 7\n", STANDARD.encode(signature)).into_bytes()
    }

    fn received_by_leader(bytes: Vec<u8>) -> Vec<u32> {
        let mut leader = link(Side::Leader, "key", 2, b"l");
        leader.lines.received = bytes;
        std::iter::from_fn(|| leader.receive()).collect()
    }

    #[test]
    fn a_line_counts_once_and_only_for_its_key_generation_connection_and_direction() {
        let line = first_line(&link(Side::Follower, "key", 2, b"l"));
        assert_eq!(received_by_leader(line.repeat(2)), [7]);
        for other in [
            link(Side::Follower, "other", 2, b"l"),
            link(Side::Follower, "key", 1, b"l"),
            link(Side::Follower, "key", 2, b"earlier"),
            link(Side::Leader, "key", 2, b"l"),
        ] {
            assert!(received_by_leader([first_line(&other), line.clone()].concat()).is_empty());
        }
    }

    #[test]
    fn a_line_with_any_changed_bit_is_refused() {
        let line = first_line(&link(Side::Follower, "key", 2, b"l"));
        for bit in 0..line.len() * 8 {
            let mut changed = line.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(received_by_leader(changed).is_empty(), "bit {bit}");
        }
    }
}
