//! Buffered outgoing replies.
//!
//! The replies to all requests of one read are sent with one system call. Small values are copied
//! into the buffer. Large values, and all values once the buffer is large, are passed to `sendmsg`
//! by reference, so that a thousand readers of one value share one copy.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem;
use std::os::fd::AsFd;

use rustix::io::Errno;
use rustix::net::{SendAncillaryBuffer, SendFlags, send, sendmsg};

use crate::ledger::Blob;

/// Values up to this length are copied, which is cheaper than a separate slice for the kernel.
const MAX_COPIED_VALUE_BYTES: usize = 2 << 10;

/// Above this buffer size, values are shared regardless of their length and the replies should be
/// flushed.
pub(crate) const FLUSH_THRESHOLD_BYTES: usize = 256 << 10;

/// The maximum number of slices per `sendmsg` call.
const MAX_SLICES: usize = 128;

/// The number of sent bytes that may accumulate at the front of the buffer before it is compacted.
const COMPACT_THRESHOLD_BYTES: usize = 64 << 10;

/// A queue of replies.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    parts: VecDeque<Part>,
    /// The bytes of all [`Part::Bytes`].
    bytes: Vec<u8>,
    /// The number of those bytes that have been sent.
    sent: usize,
}

#[derive(Debug)]
enum Part {
    /// The next bytes of the buffer, by length.
    Bytes(usize),
    /// A shared value, from an offset on.
    Value(Blob, usize),
}

impl Replies {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether enough is buffered that it should be sent.
    pub(crate) fn should_flush(&self) -> bool {
        self.bytes.len() > FLUSH_THRESHOLD_BYTES || self.parts.len() > MAX_SLICES
    }

    /// How much memory this takes, without the shared values.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.capacity() + self.parts.capacity() * size_of::<Part>()
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        if let Some(Part::Bytes(len)) = self.parts.back_mut() {
            *len += bytes.len();
        } else {
            self.parts.push_back(Part::Bytes(bytes.len()));
        }
    }

    pub(crate) fn push_word(&mut self, word: i64) {
        self.push(&word.to_le_bytes());
    }

    /// Appends a length followed by the bytes.
    pub(crate) fn push_string(&mut self, bytes: &[u8]) {
        self.push(&(bytes.len() as u64).to_le_bytes());
        self.push(bytes);
    }

    /// Appends a length followed by the value.
    pub(crate) fn push_value(&mut self, value: &Blob) {
        let len = value.len();
        if len <= MAX_COPIED_VALUE_BYTES && self.bytes.len() < FLUSH_THRESHOLD_BYTES {
            self.push_string(value.as_slice());
        } else {
            self.push(&(len as u64).to_le_bytes());
            if len > 0 {
                self.parts.push_back(Part::Value(value.clone(), 0));
            }
        }
    }

    /// Sends as much as the socket accepts and returns whether everything was sent.
    pub(crate) fn send(&mut self, socket: impl AsFd) -> Result<bool, Errno> {
        while !self.parts.is_empty() {
            match self.send_some(&socket) {
                Ok(sent) => self.consume(sent),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        self.bytes.clear();
        self.sent = 0;
        Ok(true)
    }

    fn send_some(&self, socket: impl AsFd) -> Result<usize, Errno> {
        let flags = SendFlags::NOSIGNAL;
        if self.parts.len() == 1
            && let Some(Part::Bytes(_)) = self.parts.front()
        {
            return send(socket, &self.bytes[self.sent..], flags);
        }
        let mut slices = [IoSlice::new(&[]); MAX_SLICES];
        let mut at = self.sent;
        let count = self.parts.len().min(MAX_SLICES);
        for (slice, part) in slices.iter_mut().zip(&self.parts) {
            *slice = match part {
                Part::Bytes(len) => {
                    at += len;
                    IoSlice::new(&self.bytes[at - len..at])
                }
                Part::Value(value, offset) => IoSlice::new(&value.as_slice()[*offset..]),
            };
        }
        sendmsg(socket, &slices[..count], &mut SendAncillaryBuffer::default(), flags)
    }

    fn consume(&mut self, mut sent: usize) {
        while sent > 0 {
            let remaining = match self.parts.front_mut().expect("no more is sent than there was") {
                Part::Bytes(len) => {
                    let count = sent.min(*len);
                    *len -= count;
                    self.sent += count;
                    sent -= count;
                    *len
                }
                Part::Value(value, offset) => {
                    let count = sent.min(value.len() - *offset);
                    *offset += count;
                    sent -= count;
                    value.len() - *offset
                }
            };
            if remaining == 0 {
                self.parts.pop_front();
            }
        }
        if self.sent > COMPACT_THRESHOLD_BYTES && self.sent * 2 > self.bytes.len() {
            self.bytes.drain(..mem::take(&mut self.sent));
        }
    }

    /// Releases the memory of an unusually large batch.
    pub(crate) fn trim(&mut self) {
        if self.is_empty() && self.memory() > 2 * FLUSH_THRESHOLD_BYTES {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    use super::*;
    use crate::ledger::MemoryBudget;

    /// Returns the bytes that a reader receives if it reads only when the socket is full.
    fn sent(mut replies: Replies) -> Vec<u8> {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut received = Vec::new();
        let mut chunk = vec![0; 1 << 16];
        while !replies.send(&ours).unwrap() {
            let n = theirs.read(&mut chunk).unwrap();
            received.extend_from_slice(&chunk[..n]);
        }
        drop(ours);
        theirs.read_to_end(&mut received).unwrap();
        received
    }

    #[test]
    fn parts_leave_in_their_order_however_little_the_socket_takes() {
        let ledger = MemoryBudget::new(usize::MAX);
        let mut replies = Replies::default();
        let mut expected = Vec::new();
        for i in 0..400usize {
            let value = vec![
                i as u8;
                [0, 3, MAX_COPIED_VALUE_BYTES, MAX_COPIED_VALUE_BYTES + 1, 50_000]
                    [i % 5]
            ];
            replies.push_value(&ledger.blob(&value));
            expected.extend_from_slice(&(value.len() as u64).to_le_bytes());
            expected.extend_from_slice(&value);
            replies.push_word(i as i64);
            expected.extend_from_slice(&(i as u64).to_le_bytes());
        }
        assert!(replies.should_flush());
        assert!(sent(replies) == expected);
    }

    #[test]
    fn many_small_values_are_shared_rather_than_copied() {
        let ledger = MemoryBudget::new(usize::MAX);
        let value = ledger.blob(&[1; MAX_COPIED_VALUE_BYTES]);
        let mut replies = Replies::default();
        for _ in 0..10_000 {
            replies.push_value(&value);
        }
        assert!(replies.memory() < 2 << 20, "{} bytes", replies.memory());
    }

    #[test]
    fn a_reader_that_never_quite_catches_up_does_not_make_the_bytes_grow() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut replies = Replies::default();
        replies.push(&vec![0; 1 << 20]);
        let mut chunk = vec![0; 10_000];
        for _ in 0..2_000 {
            replies.push(&[0; 10_000]);
            assert!(!replies.send(&ours).unwrap());
            theirs.read_exact(&mut chunk).unwrap();
        }
        assert!(replies.memory() < 8 << 20, "{} bytes", replies.memory());
    }
}
