//! Transfers snapshots between members. They are streamed from file to file in chunks, so that no
//! member holds one in memory.

use muster_proto::v1 as wire;
use muster_sessions::PeerClient;
use muster_store::{Position, SnapshotMeta, Snapshots};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// The number of chunks buffered for the network or the disk.
const CHANNEL_CAPACITY: usize = 4;

/// Why a snapshot was not sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("it was replaced by a newer one")]
    Replaced,
    #[error(transparent)]
    Read(#[from] muster_store::Error),
    #[error("the member closed the stream")]
    Closed,
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Sends the snapshot at the index that `head` names.
pub(super) async fn send(
    mut client: PeerClient,
    head: wire::SnapshotHead,
    snapshots: Snapshots,
) -> Result<(), Error> {
    let at = snapshots.positions().into_iter().find(|at| at.index.0 == head.index);
    let at = at.ok_or(Error::Replaced)?;
    let mut reader = snapshots.read(at)?;
    let head =
        wire::SnapshotHead { term: at.term.0, membership: reader.meta().meta.to_vec(), ..head };
    let (pieces, stream) = mpsc::channel(CHANNEL_CAPACITY);
    let reading = tokio::task::spawn_blocking(move || -> Result<(), Error> {
        let closed = |_| Error::Closed;
        let first = wire::SnapshotPiece { head: Some(head), ..wire::SnapshotPiece::default() };
        pieces.blocking_send(first).map_err(closed)?;
        while let Some(data) = reader.next_chunk()? {
            let piece =
                wire::SnapshotPiece { data: data.to_vec(), ..wire::SnapshotPiece::default() };
            pieces.blocking_send(piece).map_err(closed)?;
        }
        let last = wire::SnapshotPiece { last: true, ..wire::SnapshotPiece::default() };
        pieces.blocking_send(last).map_err(closed)
    });
    let sent = client.send_snapshot(ReceiverStream::new(stream)).await;
    let read = reading.await?;
    sent?;
    read
}

/// Receives a snapshot into the snapshot directory, and returns the Raft message that
/// accompanies it.
pub(super) async fn receive(
    head: wire::SnapshotHead,
    mut pieces: Streaming<wire::SnapshotPiece>,
    snapshots: Snapshots,
) -> Result<Vec<u8>, Status> {
    let at = Position::new(muster_store::Index(head.index), muster_store::Term(head.term));
    let meta = SnapshotMeta { at, meta: head.membership.into() };
    let (data, mut received) = mpsc::channel::<Vec<u8>>(CHANNEL_CAPACITY);
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = snapshots.begin(&meta)?;
        while let Some(piece) = received.blocking_recv() {
            // An empty chunk marks the end. Without it the stream has broken, and dropping the
            // writer deletes the file.
            if piece.is_empty() {
                return writer.finish().map(|_| true);
            }
            writer.add(&piece)?;
        }
        Ok::<bool, muster_store::Error>(false)
    });

    while let Some(piece) = pieces.message().await? {
        let is_accepted = piece.data.is_empty() || data.send(piece.data).await.is_ok();
        if !is_accepted || piece.last && data.send(Vec::new()).await.is_ok() {
            break;
        }
    }

    drop(data);
    let written = writing.await.map_err(|error| Status::internal(error.to_string()))?;
    match written {
        Ok(true) => Ok(head.message),
        Ok(false) => Err(Status::aborted("the snapshot ended too early")),
        Err(error) => Err(Status::internal(format!("the snapshot cannot be stored: {error}"))),
    }
}
