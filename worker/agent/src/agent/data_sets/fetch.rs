//! Fetches a version from other nodes: directly, or else by way of the coordinator.

use std::io::{self, Read as _};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_blobs::{BlobRequest, Collection, Selection};
use muster_disk::human_size;
use muster_folders::sets::{Index, MAX_INDEX_BYTES};
use muster_folders::tree::chunks::{Bytes, ChunkReader, read_stream, with_stall_timeout};
use muster_models::data_sets::{Error as StoreError, Reserved, Slot};
use muster_models::{CacheLock, Node, TaskError};
use muster_proto::v1::{DataSetId, DataSetRead};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Status};

use super::DataSets;
use crate::agent::blobs::other_agent;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long a source may be silent. It reads the index before it sends anything.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

type Pieces = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{}", .0.message())]
    Transfer(#[from] Status),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl From<Error> for TaskError {
    fn from(error: Error) -> Self {
        match error {
            Error::Store(StoreError::NoRoom { .. }) => Self::Permanent(error.to_string()),
            Error::Transfer(status) if status.code() == Code::NotFound => {
                Self::Permanent(status.message().to_owned())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Where the files come from.
#[derive(Clone, Copy)]
enum Route<'a> {
    Peer(&'a str),
    Coordinator,
}

/// The bytes of a transfer.
#[derive(Default)]
struct Progress {
    done: AtomicU64,
    total: AtomicU64,
}

impl Progress {
    fn describe(&self, name: &str) -> String {
        let done = human_size(self.done.load(Ordering::Relaxed));
        match self.total.load(Ordering::Relaxed) {
            0 => format!("fetching the data set {name}"),
            total => format!("fetching the data set {name}: {done} of {}", human_size(total)),
        }
    }
}

impl DataSets {
    /// Returns the node's copy of a version for a replica, and fetches it if necessary. Blocks.
    pub(in crate::agent) fn provide(
        &self,
        id: &DataSetId,
        node: &Node<'_>,
    ) -> Result<CacheLock, TaskError> {
        let slot = self.store.slot(id).map_err(Error::from)?;
        let lease = match slot.lease() {
            Some(lease) => lease,
            None => {
                let lease = muster_service::block_on(self.fetch_for(&slot, id, node))??;
                self.caches.enforce_budget();
                lease
            }
        };
        if muster_shim::machine::rights::check_mounts().is_err() {
            slot.write_protect().map_err(Error::from)?;
        }
        slot.register(node.replica)?;
        Ok(lease)
    }

    async fn fetch_for(
        &self,
        slot: &Slot,
        id: &DataSetId,
        node: &Node<'_>,
    ) -> Result<CacheLock, TaskError> {
        let progress = Progress::default();
        let mut fetching = Box::pin(self.fetch(slot, id, &progress));
        while !(node.is_cancelled)() {
            (node.progress)(progress.describe(&id.name));
            if let Ok(fetched) = timeout(PROGRESS_INTERVAL, &mut fetching).await {
                return Ok(fetched?);
            }
        }
        Err(TaskError::Cancelled)
    }

    pub(super) async fn fetch_and_keep(&self, id: &DataSetId) -> Result<(), Error> {
        let slot = self.store.slot(id)?;
        let _lease = Box::pin(self.fetch(&slot, id, &Progress::default())).await?;
        spawn_blocking(move || slot.keep()).await??;
        Ok(())
    }

    /// Each source continues where the one before it has failed.
    async fn fetch(
        &self,
        slot: &Slot,
        id: &DataSetId,
        progress: &Progress,
    ) -> Result<CacheLock, Error> {
        let peers = self.link.client().locate_data_set(id.clone()).await?.into_inner();
        for address in &peers.addresses {
            match self.fetch_by(Route::Peer(address), slot, id, progress).await {
                result @ (Ok(_) | Err(Error::Store(StoreError::NoRoom { .. }))) => return result,
                Err(error) => tracing::info!(address, %error, "a node has not sent a data set"),
            }
        }
        self.fetch_by(Route::Coordinator, slot, id, progress).await
    }

    async fn fetch_by(
        &self,
        route: Route<'_>,
        slot: &Slot,
        id: &DataSetId,
        progress: &Progress,
    ) -> Result<CacheLock, Error> {
        let digest = slot.digest;
        let slot = slot.clone();
        let reservation = match spawn_blocking(move || slot.reserve()).await?? {
            Reserved::Complete(lease) => return Ok(lease),
            Reserved::Missing(reservation) => reservation,
        };

        let begin = move |input: &mut ChunkReader| {
            let mut encoded = Vec::new();
            input.take(MAX_INDEX_BYTES).read_to_end(&mut encoded)?;
            reservation.begin(&Index::decode(encoded, digest)?)
        };
        let mut incoming = read_stream(self.open(route, id, None).await?, begin).await??;
        progress.done.store(0, Ordering::Relaxed);
        progress.total.store(incoming.missing_bytes, Ordering::Relaxed);

        let parts = incoming.receiver.missing().0.clone();
        let pieces = self.open(route, id, Some(parts)).await?.map(|piece| {
            let length = piece.as_ref().map_or(0, Bytes::len);
            progress.done.fetch_add(length as u64, Ordering::Relaxed);
            piece
        });
        let receive = move |input: &mut ChunkReader| {
            incoming.receiver.receive(input)?;
            incoming.commit()
        };
        Ok(read_stream(pieces, receive).await??)
    }

    async fn open(
        &self,
        route: Route<'_>,
        id: &DataSetId,
        parts: Option<Vec<u8>>,
    ) -> Result<Pieces, Status> {
        let read = DataSetRead { id: Some(id.clone()), parts };
        let stalled = || Status::deadline_exceeded("the transfer has stalled");
        let pieces: Pieces = match route {
            Route::Peer(address) => {
                let collection = Collection::DataSet(read);
                let selection = Selection::Digests(Vec::new());
                let peer = other_agent(address, self.link.credentials());
                let opening = peer.get(BlobRequest { collection, selection, offset: 0 });
                let chunks = timeout(STALL_TIMEOUT, opening).await.map_err(|_| stalled())??;
                Box::pin(chunks.map(|chunk| Ok(chunk?.data)))
            }
            Route::Coordinator => {
                let pieces = self.link.client().relay_data_set(read).await?.into_inner();
                Box::pin(pieces.map(|piece| Ok(piece?.data)))
            }
        };
        Ok(Box::pin(with_stall_timeout(pieces, STALL_TIMEOUT, stalled)))
    }
}
