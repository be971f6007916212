//! Asks one node about the files of a job.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_outputs::Location;
use muster_proto::v1 as wire;
use muster_proto::v1::outputs_question::Operation;

use super::Gap;
use super::wire::{encode_location, encode_path};
use crate::tree::STALL_TIMEOUT;
use crate::tree::chunks::{ByteStream, ChunkReader, read_stream, with_stall_timeout};

/// Keeps a question far below the limit of a message, which shares a session with heartbeats.
const MAX_QUESTION_BYTES: usize = 256 << 10;
/// How long a node may take to search its copy.
pub const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to read the files that it compares.
pub const DIGEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// The bytes of an answer. The stream ends with an error unless it is complete.
pub type Answer = ByteStream;

/// Returns the question whose answer is the [tree](crate::tree) at a path of one node.
pub fn read_all(path: &Path) -> wire::OutputsQuestion {
    let operation = Operation::ReadAll.into();
    wire::OutputsQuestion { operation, path: Some(encode_path(path)), ..Default::default() }
}

/// The way to a node that has files of one job.
pub trait Holder: Send + Sync {
    /// Passes a question to [`answer`](super::answer) on the node.
    fn ask(&self, question: wire::OutputsQuestion) -> Answer;
}

/// A holder whose listings also have what a run in place has written in the user's folders.
pub(super) struct WithFilesInPlace(pub(super) Arc<dyn Holder>);

impl Holder for WithFilesInPlace {
    fn ask(&self, question: wire::OutputsQuestion) -> Answer {
        self.0.ask(wire::OutputsQuestion { with_files_in_place: true, ..question })
    }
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
        read: impl FnOnce(&mut ChunkReader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let patience = match operation {
            Operation::List | Operation::Remove | Operation::Written => SEARCH_TIMEOUT,
            Operation::Digest => DIGEST_TIMEOUT,
            Operation::Read | Operation::ReadAll => STALL_TIMEOUT,
        };
        let answer = self.holder.ask(wire::OutputsQuestion {
            operation: operation.into(),
            path: path.map(encode_path),
            files: files.iter().map(encode_location).collect(),
            with_files_in_place: false,
        });

        let stalled = || io::Error::other("it has stopped answering");
        let result = read_stream(with_stall_timeout(answer, patience, stalled), read).await;
        let result = result.map_err(|error| self.failure(&error))?;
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
