//! Fetches folders from other machines.

use std::sync::Arc;

use futures_util::FutureExt as _;
use muster_blobs::{BlobRequest, Collection, Digest, Selection, Source};
use muster_proto::v1 as wire;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::arrivals::Arrivals;
use crate::error::Error;
use crate::parts::{Batch, PartReceiver};
use crate::store::Store;

/// The number of batches buffered for the writer.
const CHANNEL_CAPACITY: usize = 4;

/// Stores all parts of a stream. `on_part` is called for each complete part, on a thread that
/// may block.
///
/// # Errors
/// The outer error means that a part does not match its digest or the store failed. The inner error
/// means that the stream broke; the parts completed before that are kept.
pub async fn receive(
    store: &Store,
    mut stream: impl Stream<Item = Result<wire::FolderPart, Status>> + Unpin,
    mut on_part: impl FnMut(Digest) + Send + 'static,
) -> Result<Result<(), Status>, Error> {
    let (sender, mut batches) = mpsc::channel::<Batch>(CHANNEL_CAPACITY);
    let mut receiver = PartReceiver::new(store)?;
    let storing = spawn_blocking(move || {
        while let Some(batch) = batches.blocking_recv() {
            for message in batch.messages {
                if let Some(part) = receiver.take(&message)? {
                    on_part(part);
                }
            }
        }
        Ok(receiver.current())
    });

    let ended = loop {
        let (batch, end) = next_batch(&mut stream).await;
        // A writer that has stopped returns the reason.
        if sender.send(batch).await.is_err() {
            break Ok(());
        }
        if let Some(end) = end {
            break end;
        }
    };

    drop(sender);
    let stored = storing.await;
    let incomplete =
        stored.unwrap_or(Err(Error::Protocol("storing the parts of a folder has failed")))?;
    match incomplete {
        // The sender's file has been truncated.
        Some(part) if ended.is_ok() => Err(Error::Changed(part)),
        _ => Ok(ended),
    }
}

/// Waits for a message, and returns it with those that have already arrived. Also returns how the
/// stream has ended, if it has.
async fn next_batch(
    stream: &mut (impl Stream<Item = Result<wire::FolderPart, Status>> + Unpin),
) -> (Batch, Option<Result<(), Status>>) {
    let mut batch = Batch::default();
    let mut next = stream.next().await;
    loop {
        match next {
            Some(Ok(message)) => batch.push(message),
            Some(Err(status)) => return (batch, Some(Err(status))),
            None => return (batch, Some(Ok(()))),
        }
        if batch.is_full() {
            return (batch, None);
        }
        let Some(arrived) = stream.next().now_or_never() else { return (batch, None) };
        next = arrived;
    }
}

/// Why a folder could not be fetched. If several sources were tried, this is the error of the last
/// one.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    #[error("there is no machine to fetch it from")]
    NoSource,
    #[error("no machine has it any more")]
    NotFound,
    #[error("{}", .0.message())]
    Transfer(#[from] Status),
    #[error(transparent)]
    Store(#[from] Error),
}

/// Fetches the missing parts of a folder. Each source is used, in order, for as long as it provides
/// new parts.
///
/// # Errors
/// When parts are still missing after the last source.
pub async fn fetch(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    sources: &[Arc<dyn Source>],
) -> Result<(), FetchError> {
    let _guard = arrivals.begin(folder);
    let mut missing = find_missing(store, folder).await?;
    let mut last_error = FetchError::NoSource;
    for source in sources {
        while !missing.is_empty() {
            let transferred = transfer(store, arrivals, folder, &**source, missing.clone()).await;
            let before = std::mem::replace(&mut missing, find_missing(store, folder).await?);
            last_error = match transferred {
                Ok(()) if missing != before => continue,
                Ok(()) => FetchError::NotFound,
                Err(error) => error,
            };
            break;
        }
    }
    if missing.is_empty() { Ok(()) } else { Err(last_error) }
}

async fn find_missing(store: &Store, folder: Digest) -> Result<Vec<Digest>, Error> {
    let store = store.clone();
    let find = move || {
        store.add_if_empty(folder)?;
        store.missing(folder)
    };
    let missing = spawn_blocking(find).await;
    missing.unwrap_or(Err(Error::Protocol("listing the missing parts of a folder has failed")))
}

async fn transfer(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    source: &dyn Source,
    parts: Vec<Digest>,
) -> Result<(), FetchError> {
    let collection = Collection::Folder(folder);
    let selection = Selection::Digests(parts);
    let chunks = source.get(BlobRequest { collection, selection, offset: 0 }).await?;
    let messages = futures_util::TryStreamExt::map_ok(chunks, |chunk| {
        let wire::BlobChunk { digest, size, data } = chunk;
        wire::FolderPart { digest, size, data, folder: None }
    });
    let arrivals = arrivals.clone();
    Ok(receive(store, messages, move |_| arrivals.notify_part()).await??)
}
