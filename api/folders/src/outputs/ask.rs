//! Asks one node about the files of a job.

use std::io::{self, BufRead, ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use muster_outputs::Location;
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_question::Operation;
use prost::bytes::{Buf as _, Bytes};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Gap;
use super::wire::{encode_location, encode_path};
use crate::tree::STALL_TIMEOUT;

const CHANNEL_CAPACITY: usize = 8;
/// Keeps a question far below the limit of a message, which shares a session with heartbeats.
const MAX_QUESTION_BYTES: usize = 256 << 10;
/// How long a node may take to search its copy.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to read the files that it compares.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// The bytes of an answer. The stream ends with an error unless it is complete.
pub type Answer = BoxStream<'static, io::Result<Bytes>>;

/// The way to a node that has files of one job.
pub trait Holder: Send + Sync {
    /// Passes a question to [`answer`](super::answer) on the node.
    fn ask(&self, question: wire::OutputsQuestion) -> Answer;
}

/// A node that may hold outputs of a job.
#[derive(Clone)]
pub struct Node {
    pub record: wire::OutputsNode,
    pub holder: Arc<dyn Holder>,
}

/// Why a question has failed.
#[derive(Debug)]
pub(super) enum Failure {
    Node(Gap),
    /// The reader's own error, such as a full disk.
    Local(io::Error),
}

impl Node {
    /// Asks a question, and reads the answer on a thread that may block.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        operation: Operation,
        path: Option<&Path>,
        files: &[Location],
        read: impl FnOnce(&mut Reader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let patience = match operation {
            Operation::List => SEARCH_TIMEOUT,
            Operation::Digest => DIGEST_TIMEOUT,
            Operation::Read => STALL_TIMEOUT,
        };
        let answer = self.holder.ask(wire::OutputsQuestion {
            operation: operation.into(),
            path: path.map(encode_path),
            files: files.iter().map(encode_location).collect(),
        });

        let (sender, pieces) = mpsc::channel(CHANNEL_CAPACITY);
        let reading = spawn_blocking(move || read(&mut Reader { pieces, piece: Bytes::new() }));
        let forwarded = forward(answer, sender, patience).await;
        let result = reading.await.unwrap_or_else(|panic| Err(panic.into()));

        if let Err(error) = forwarded {
            // Dropping a result may write, and so block.
            spawn_blocking(move || drop(result));
            return Err(self.failure(&error));
        }
        result.map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::InvalidData => self.failure(&error),
            _ => Failure::Local(error),
        })
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::Node(self.gap(error.to_string()))
    }

    pub(super) fn gap(&self, reason: String) -> Gap {
        let wire::OutputsNode { name: node, replica, .. } = self.record.clone();
        Gap::Node { node, replica, reason }
    }

    pub(super) fn file_gap(&self, path: &Path, reason: String) -> Gap {
        Gap::File { node: self.record.name.clone(), path: path.display().to_string(), reason }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.record.fmt(f)
    }
}

/// Passes an answer on to the reading thread, until one of them ends.
async fn forward(
    mut answer: Answer,
    sender: mpsc::Sender<Bytes>,
    patience: Duration,
) -> io::Result<()> {
    loop {
        let next = timeout(patience, answer.next()).await;
        let Some(piece) = next.map_err(|_| io::Error::other("it has stopped answering"))? else {
            return Ok(());
        };
        if sender.send(piece?).await.is_err() {
            return Ok(());
        }
    }
}

/// Splits files into groups that fit into one question each.
pub(super) fn batches<T>(files: Vec<T>, location: impl Fn(&T) -> &Location) -> Vec<Vec<T>> {
    /// What the encoding adds to a path.
    const OVERHEAD_BYTES: usize = 10;

    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for file in files {
        bytes += location(&file).path.as_os_str().len() + OVERHEAD_BYTES;
        batch.push(file);
        if bytes >= MAX_QUESTION_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}

/// A blocking reader of an answer.
pub(super) struct Reader {
    pieces: mpsc::Receiver<Bytes>,
    piece: Bytes,
}

impl BufRead for Reader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.piece.is_empty()
            && let Some(next) = self.pieces.blocking_recv()
        {
            self.piece = next;
        }
        Ok(&self.piece)
    }

    fn consume(&mut self, amount: usize) {
        self.piece.advance(amount);
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
