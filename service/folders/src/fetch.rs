//! Getting a folder from other machines.

use std::sync::Arc;

use muster_blobs::{BlobRequest, Collection, Digest, Selection, Source, to_folder_part};
use muster_proto::v1 as wire;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use crate::arrivals::Arrivals;
use crate::error::Error;
use crate::parts::Receiver;
use crate::store::Store;

/// Messages that wait to be written.
const WAITING: usize = 4;

/// Puts all parts of a stream into a store. `told` is called for each that is whole, on a thread that may block.
///
/// # Errors
/// When a part is not what it is called, or the store cannot be used. Why a stream broke is the inner error; what has come until
/// then is kept.
pub async fn receive(
    store: &Store,
    mut stream: impl Stream<Item = Result<wire::FolderPart, Status>> + Unpin,
    mut told: impl FnMut(Digest) + Send + 'static,
) -> Result<Result<(), Status>, Error> {
    let (parts, mut messages) = mpsc::channel::<wire::FolderPart>(WAITING);
    let mut receiver = Receiver::new(store)?;
    let storing = spawn_blocking(move || {
        while let Some(message) = messages.blocking_recv() {
            if let Some(part) = receiver.take(&message)? {
                told(part);
            }
        }
        Ok(receiver.current())
    });
    let mut ended = Ok(());
    while let Some(message) = stream.next().await {
        let sent = match message {
            Ok(part) => parts.send(part).await.is_ok(),
            Err(status) => {
                ended = Err(status);
                false
            }
        };
        if !sent {
            break;
        }
    }
    drop(parts);
    let stored = storing.await;
    let cut = stored.unwrap_or(Err(Error::Protocol("storing the parts of a folder has failed")))?;
    match cut {
        // Its file has become shorter.
        Some(part) if ended.is_ok() => Err(Error::Changed(part)),
        _ => Ok(ended),
    }
}

/// Why a folder could not be fetched. If several sources were tried, this is the error of the last one.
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

/// Fetches the missing parts of a folder. Each source is used, in order, for as long as it provides new parts.
///
/// # Errors
/// When parts are still missing after the last source.
pub async fn fetch(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    sources: &[Arc<dyn Source>],
) -> Result<(), FetchError> {
    let _arriving = arrivals.begin(folder);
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
    let missing = spawn_blocking(move || store.missing(folder)).await;
    missing.unwrap_or(Err(Error::Protocol("listing the missing parts of a folder has failed")))
}

async fn transfer(
    store: &Store,
    arrivals: &Arrivals,
    folder: Digest,
    source: &dyn Source,
    parts: Vec<Digest>,
) -> Result<(), FetchError> {
    let (collection, selection) = (Collection::Folder(folder), Selection::Digests(parts));
    let chunks = source.get(BlobRequest { collection, selection, offset: 0 }).await?;
    let messages = futures_util::TryStreamExt::map_ok(chunks, to_folder_part);
    let arrivals = arrivals.clone();
    Ok(receive(store, messages, move |_| arrivals.tell()).await??)
}
