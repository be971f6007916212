//! Serves the parts in this machine's store to other machines.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::{TryStreamExt as _, stream};
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Digest, Selection, Source};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use crate::arrivals::Arrivals;
use crate::content::Part;
use crate::error::Error;
use crate::parts::{Batch, PartSender};
use crate::store::Store;

/// How long a request waits for this machine to start fetching the folder, since another node of
/// the gang may be ahead.
const FETCH_START_TIMEOUT: Duration = Duration::from_secs(2);
/// If no part arrives for this long, the response ends and the requester tries another source.
const FETCH_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A store as a source of blobs for other machines.
#[derive(Debug, Clone)]
pub struct FolderSource {
    store: Store,
    arrivals: Arrivals,
}

/// The state of one response.
struct Transfer {
    source: FolderSource,
    folder: Digest,
    wanted: VecDeque<Digest>,
    started_at: Instant,
    current: Option<PartSender>,
}

impl FolderSource {
    /// Serves the parts that are in `store` or are being fetched into it.
    pub fn new(store: Store, arrivals: Arrivals) -> Self {
        Self { store, arrivals }
    }
}

impl Transfer {
    /// Returns the next messages, or `None` when no further requested part is available or
    /// expected soon.
    async fn next(mut self) -> Result<Option<(Batch, Self)>, Status> {
        if self.current.is_none() {
            let Some(part) = self.wanted.front() else { return Ok(None) };
            if !self.wait(*part).await {
                return Ok(None);
            }
        }
        let read = spawn_blocking(move || self.read().map(|batch| (batch, self))).await;
        let read = read.map_err(|error| Status::internal(error.to_string()))?;
        read.map(Some).map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Reads until the batch is full, or the next part is not in the store. Blocks.
    fn read(&mut self) -> Result<Batch, Error> {
        let mut batch = Batch::default();
        while !batch.is_full() {
            if let Some(sender) = &mut self.current {
                match sender.next()? {
                    Some(message) => batch.push(message),
                    None => self.current = None,
                }
                continue;
            }

            let Some(&digest) = self.wanted.front() else { break };
            let path = self.source.store.part_path(digest);
            let Ok(file) = path.metadata() else { break };
            self.current =
                Some(PartSender::new(&path, Part { digest, offset: 0, size: file.len() })?);
            self.wanted.pop_front();
        }
        Ok(batch)
    }

    /// Waits for a part that is being fetched, and returns whether it is available.
    async fn wait(&self, part: Digest) -> bool {
        let path = self.source.store.part_path(part);
        let mut arrivals = self.source.arrivals.watch();
        loop {
            let is_fetching = arrivals.borrow_and_update().contains_key(&self.folder);
            if path.exists() {
                return true;
            }
            let changed = if is_fetching {
                timeout(FETCH_STALL_TIMEOUT, arrivals.changed()).await
            } else {
                timeout_at(self.started_at + FETCH_START_TIMEOUT, arrivals.changed()).await
            };
            if !matches!(changed, Ok(Ok(()))) {
                return false;
            }
        }
    }
}

#[tonic::async_trait]
impl Source for FolderSource {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let BlobRequest {
            collection: Collection::Folder(folder),
            selection: Selection::Digests(wanted),
            offset: 0,
        } = request
        else {
            return Err(Status::invalid_argument("request whole parts of a folder, by digest"));
        };
        let source = self.clone();
        let wanted = wanted.into();
        let started_at = Instant::now();
        let transfer = Transfer { source, folder, wanted, started_at, current: None };
        let batches = stream::try_unfold(transfer, Transfer::next);
        let messages = batches.map_ok(|batch| stream::iter(batch.messages.into_iter().map(Ok)));
        Ok(Box::pin(messages.try_flatten().map_ok(|part| BlobChunk {
            digest: part.digest,
            size: part.size,
            data: part.data,
        })))
    }
}
