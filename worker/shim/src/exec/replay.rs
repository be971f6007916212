//! Buffers the output of a program until the client confirms it, so that it can be resent on a new
//! connection.

use std::collections::VecDeque;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use rustix::io::Errno;

use super::WINDOW_BYTES;

const READ_CHUNK_BYTES: usize = 32 << 10;

/// One stream of a program's output. Offsets count bytes from the beginning of the stream.
#[derive(Debug, Default)]
pub(super) struct ReplayBuffer {
    /// The pipe or terminal; none once it has ended.
    source: Option<OwnedFd>,
    /// The bytes that the client has not confirmed.
    unconfirmed: VecDeque<u8>,
    /// The offset of the first unconfirmed byte.
    start: u64,
    /// The offset up to which bytes were sent on this connection.
    sent: u64,
}

impl ReplayBuffer {
    pub(super) fn begin(&mut self, source: OwnedFd) {
        self.source = Some(source);
    }

    /// Returns the descriptor to poll, or `None` while the buffer is full.
    pub(super) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        if self.unconfirmed.len() >= WINDOW_BYTES {
            return None;
        }
        self.source.as_ref().map(|source| source.as_fd())
    }

    /// Reads as much as fits. If `has_exited`, the stream ends once it is drained: later output
    /// would come from the program's orphans.
    pub(super) fn read(&mut self, has_exited: bool) {
        let mut chunk = [0; READ_CHUNK_BYTES];
        while let Some(source) = &self.source {
            let room = WINDOW_BYTES.saturating_sub(self.unconfirmed.len()).min(READ_CHUNK_BYTES);
            if room == 0 {
                return;
            }
            match rustix::io::read(source, &mut chunk[..room]) {
                Ok(length @ 1..) => self.unconfirmed.extend(&chunk[..length]),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) if !has_exited => return,
                // Reading a terminal whose other end is closed returns EIO.
                _ => self.source = None,
            }
        }
    }

    /// Discards the buffered output and closes the stream.
    pub(super) fn close(&mut self) {
        self.source = None;
        self.start += self.unconfirmed.len() as u64;
        self.unconfirmed.clear();
        self.sent = self.start;
    }

    /// Drops the output that the client has confirmed, up to the offset `upto`.
    pub(super) fn received(&mut self, upto: u64) {
        let count = usize::try_from(upto.saturating_sub(self.start)).unwrap_or(usize::MAX);
        let count = count.min(self.unconfirmed.len());
        self.unconfirmed.drain(..count);
        self.start += count as u64;
        self.sent = self.sent.max(self.start);
    }

    /// Rewinds for a new connection, whose client has received everything up to the offset `upto`.
    pub(super) fn resume(&mut self, upto: u64) {
        self.received(upto);
        self.sent = self.start;
    }

    /// Returns the next chunk to send.
    pub(super) fn next(&mut self, limit: usize) -> Option<Vec<u8>> {
        let from = usize::try_from(self.sent - self.start).unwrap_or(usize::MAX);
        let chunk: Vec<u8> = self.unconfirmed.iter().skip(from).take(limit).copied().collect();
        self.sent += chunk.len() as u64;
        (!chunk.is_empty()).then_some(chunk)
    }

    /// Whether everything was sent and the stream has ended.
    pub(super) fn is_over(&self) -> bool {
        self.source.is_none() && self.sent == self.start + self.unconfirmed.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::exec::set_nonblocking;

    #[test]
    fn a_stream_resumes_where_its_reader_was() {
        let (read, mut write) = std::io::pipe().unwrap();
        set_nonblocking(&read).unwrap();
        let mut output = ReplayBuffer::default();
        output.begin(read.into());
        write.write_all(b"hello world").unwrap();
        output.read(false);
        assert_eq!(output.next(5).unwrap(), b"hello");
        assert_eq!(output.next(100).unwrap(), b" world");
        assert!(output.next(100).is_none());
        // The client has received five bytes of it.
        output.resume(5);
        assert_eq!(output.next(100).unwrap(), b" world");
        output.received(11);
        assert!(!output.is_over());
        drop(write);
        output.read(false);
        assert!(output.is_over());
    }

    #[test]
    fn a_slow_reader_blocks_the_program_and_nothing_is_lost() {
        let (read, mut write) = std::io::pipe().unwrap();
        set_nonblocking(&read).unwrap();
        set_nonblocking(&write).unwrap();
        let mut output = ReplayBuffer::default();
        output.begin(read.into());
        let mut written = 0;
        while output.descriptor().is_some() {
            written += write.write(&[1; 4096]).unwrap_or(0);
            output.read(false);
        }
        assert_eq!(output.unconfirmed.len(), WINDOW_BYTES);
        drop(write);
        let mut received = 0;
        loop {
            while let Some(chunk) = output.next(1000) {
                received += chunk.len();
            }
            if output.is_over() {
                break;
            }
            output.received(received as u64);
            output.read(true);
        }
        assert_eq!(received, written);
    }
}
