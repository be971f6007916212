//! Server-streaming responses.

use muster_proto::v1 as api;
use tonic::{Response, Streaming};

use crate::error::Error;
use crate::leader_channel::LeaderChannel;

/// A stream of messages from one member.
#[derive(Debug)]
pub struct ServerStream<T> {
    messages: Streaming<T>,
    address: String,
    channel: LeaderChannel,
}

/// Changes of objects. If the stream breaks, a new watch starts by listing all objects.
pub type WatchStream = ServerStream<api::WatchEvent>;

/// The progress of a pipeline run.
pub type PipelineRunStream = ServerStream<api::PipelineRunProgress>;
/// The chunks of a list. If the stream breaks, the list must start over.
pub type ListStream = ServerStream<api::ListReply>;
/// Logs of replicas.
pub type LogStream = ServerStream<api::LogChunk>;
/// The output of a program in a replica. The program keeps running if the stream breaks.
pub type ExecStream = ServerStream<api::ExecOutput>;
/// The chunks of a tree, or of another answer about files. If the stream breaks, the download must
/// start over.
pub type FilesStream = ServerStream<api::FilesPiece>;

/// The chunks of the tree that an address names.
pub type AddressStream = ServerStream<api::AddressPiece>;

/// The points of a job's curves.
pub type CurveStream = ServerStream<api::CurvesPiece>;
/// The chunks of a backup. If the stream breaks, the backup must start over.
pub type BackupStream = ServerStream<api::BackupPiece>;

impl<T> ServerStream<T> {
    pub(crate) fn new(
        response: Response<Streaming<T>>,
        address: &str,
        channel: &LeaderChannel,
    ) -> Self {
        let address = address.to_owned();
        let channel = channel.clone();
        Self { messages: response.into_inner(), address, channel }
    }

    /// Returns the next message, or `None` at the end of the stream.
    ///
    /// # Errors
    /// If the stream breaks. The client's next call may then go to another member.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        self.messages.message().await.map_err(|status| {
            let error = Error::from_status(&status, &self.address);
            self.channel.record_failure(&self.address, &error);
            error
        })
    }
}
