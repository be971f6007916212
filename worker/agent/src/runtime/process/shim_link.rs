//! The agent's end of the connection to a shim.

use std::io;

use muster_shim::protocol::{self, MAX_LINE_BYTES, Order, Report};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

#[derive(Debug)]
pub(super) struct ShimLink {
    reader: BufReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
    line: Vec<u8>,
}

impl ShimLink {
    pub(super) fn new(stream: std::os::unix::net::UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let (reader, writer) = UnixStream::from_std(stream)?.into_split();
        Ok(Self { reader: BufReader::new(reader), writer, line: Vec::new() })
    }

    /// Returns the next report, or `None` once the shim has disconnected. This method is cancel
    /// safe.
    pub(super) async fn next(&mut self) -> Option<Report> {
        loop {
            let read = self.reader.read_until(b'\n', &mut self.line).await;
            let is_complete = self.line.last() == Some(&b'\n');
            if !matches!(read, Ok(1..)) || !is_complete || self.line.len() > MAX_LINE_BYTES {
                return None;
            }
            let report = protocol::read(&self.line);
            self.line.clear();
            // Skip reports from a newer shim that this agent cannot parse.
            if report.is_some() {
                return report;
            }
        }
    }

    /// Sends an order. Errors are ignored because [`Self::next`] detects a disconnected shim.
    pub(super) async fn send(&mut self, order: &Order) {
        let _ = self.writer.write_all(&protocol::line(order)).await;
    }
}
