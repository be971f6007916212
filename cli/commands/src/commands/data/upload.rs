//! Sends a node the index of a version, and then the parts that it lacks.

use muster_client::api::data_set_upload_reply::Step;
use muster_client::{Client, ServerStream, api};
use muster_disk::human_size;
use muster_folders::sets::{self, Index, Parts};
use muster_folders::tree::chunks::{Bytes, CHUNK_BYTES};
use tokio::sync::mpsc;

use super::refused;
use super::source::Files;
use crate::commands::cp::Counter;
use crate::exit::Failure;
use crate::output::Spinner;

const CHANNEL_CAPACITY: usize = 8;

/// Refuses files for which no node can have room, before they are read. `id` has no digest yet.
pub(super) async fn check_room(
    client: &Client,
    id: &api::DataSetId,
    planned_bytes: u64,
) -> Result<(), Failure> {
    if planned_bytes == 0 {
        return Ok(());
    }
    let (pieces, receiver) = mpsc::channel(1);
    let upload = api::DataSetUpload { id: Some(id.clone()), planned_bytes, ..Default::default() };
    let question = api::DataSetPiece { upload: Some(upload), data: Bytes::new() };
    pieces.send(question).await.map_err(refused)?;
    drop(pieces);

    // The upload reports any other failure.
    let reply = async { client.send_data_set(receiver).await?.next().await };
    match reply.await {
        Ok(Some(api::DataSetUploadReply { step: Some(Step::NoRoom(reason)) })) => {
            Err(refused(reason))
        }
        _ => Ok(()),
    }
}

/// Returns how many bytes of the files were sent.
pub(super) async fn upload(
    client: &Client,
    id: &api::DataSetId,
    index: &Index,
    files: &Files,
) -> Result<u64, Failure> {
    let mut needs_room = false;
    loop {
        let (pieces, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        let index_bytes = index.encoded().len() as u64;
        let upload = Some(api::DataSetUpload {
            id: Some(id.clone()),
            index_bytes,
            needs_room,
            planned_bytes: 0,
        });
        pieces.send(api::DataSetPiece { upload, data: Bytes::new() }).await.map_err(refused)?;
        let mut replies = client.send_data_set(receiver).await?;

        let sending = async {
            send_bytes(&pieces, index.encoded()).await;
            Ok(())
        };
        let comparing = reply_to(sending, &mut replies);
        let parts = match Spinner::show_during("comparing with what is stored", comparing).await? {
            Step::WantedParts(parts) => Parts(parts),
            Step::Stored(_) => return Ok(0),
            Step::NoRoom(reason) if needs_room => return Err(refused(reason)),
            Step::NoRoom(_) => {
                needs_room = true;
                continue;
            }
        };

        let bytes = index.size_of(&parts);
        let counter = Counter::default();
        let sending = reply_to(files.send(index, parts, pieces.clone(), &counter), &mut replies);
        return match counter.show_during(&format!("sending {}", human_size(bytes)), sending).await {
            Ok(Step::Stored(_)) => Ok(bytes),
            Ok(_) => Err(sets::Error::Interrupted.into()),
            Err(error) => Err(error.map(|reason| format!("{reason}. Repeat the command"))),
        };
    }
}

/// Returns the next reply, which comes before `sending` has ended if the node fails.
async fn reply_to(
    sending: impl Future<Output = Result<(), Failure>>,
    replies: &mut ServerStream<api::DataSetUploadReply>,
) -> Result<Step, Failure> {
    tokio::select! {
        Err(error) = sending => Err(error),
        reply = replies.next() => Ok(reply?.and_then(|it| it.step).ok_or(sets::Error::Interrupted)?),
    }
}

pub(super) fn piece(data: Bytes) -> api::DataSetPiece {
    api::DataSetPiece { upload: None, data }
}

/// Stops early if the call has ended.
pub(super) async fn send_bytes(pieces: &mpsc::Sender<api::DataSetPiece>, bytes: &Bytes) {
    for chunk in bytes.chunks(CHUNK_BYTES) {
        if pieces.send(piece(bytes.slice_ref(chunk))).await.is_err() {
            return;
        }
    }
}
