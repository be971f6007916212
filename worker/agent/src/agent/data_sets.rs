//! The node's copies of data sets: it serves them, and keeps those that the coordinator assigns.

mod fetch;
mod upload;

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Source};
use muster_folders::sets::Parts;
use muster_folders::tree::chunks::write_stream;
use muster_models::data_sets::{DataSetStore, Slot};
use muster_proto::v1::call_output::Body as Output;
use muster_proto::v1::{self as wire, DataSetId};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::StreamExt as _;
use tonic::Status;
use tracing::warn;

use super::caches::{CacheKind, NodeCaches};
use super::link::Link;

const KEEP: TaskKind =
    TaskKind { name: "keep-data-set", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// How long a failed fetch is reported, and not repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A copy that the node has to keep, and lacks.
#[derive(Debug)]
enum Attempt {
    Running,
    Failed { at: Instant, error: String },
}

#[derive(Debug, Clone)]
pub(super) struct DataSets {
    store: DataSetStore,
    caches: NodeCaches,
    link: Link,
    attempts: Arc<Mutex<HashMap<DataSetId, Attempt>>>,
    /// Kept copies are fetched one by one, so that each shares the files of those before it.
    turn: Arc<Semaphore>,
}

impl DataSets {
    pub(super) fn new(caches: NodeCaches, link: Link) -> Self {
        let store = DataSetStore::new(caches.path(CacheKind::DataSets));
        Self { store, caches, link, attempts: Arc::default(), turn: Arc::new(Semaphore::new(1)) }
    }

    /// Carries out orders, and lists the copies. Returns `None` if they cannot be listed, so that
    /// none counts as gone. Blocks.
    pub(super) fn obey(
        &self,
        orders: &wire::DataSetOrders,
        tasks: &Tasks,
    ) -> Option<wire::DataSetCopies> {
        self.attempts.lock().retain(|_, attempt| match attempt {
            Attempt::Running => true,
            Attempt::Failed { at, .. } => at.elapsed() < RETRY_INTERVAL,
        });
        self.apply(orders, tasks);

        // Holding the lock keeps a fetch that ends now from being in neither list.
        let attempts = self.attempts.lock();
        let listed = self.store.copies(orders.only.as_ref());
        let mut answer = listed.inspect_err(|error| warn!(%error, "cannot list data sets")).ok()?;
        if orders.only.is_none() {
            for (id, attempt) in attempts.iter() {
                report(id, attempt, &mut answer.copies);
            }
        }
        Some(answer)
    }

    /// A copy that cannot be changed must not leave the others unprotected.
    fn apply(&self, orders: &wire::DataSetOrders, tasks: &Tasks) {
        let change = |id: &DataSetId, action: &dyn Fn(&Slot) -> io::Result<()>| {
            if let Err(error) = self.store.slot(id).and_then(|slot| Ok(action(&slot)?)) {
                warn!(id.namespace, id.name, %error, "cannot change a copy of a data set");
            }
        };
        for id in &orders.remove {
            change(id, &Slot::remove);
        }
        for id in &orders.keep {
            change(id, &|slot| {
                if !slot.keep()? {
                    self.start_keeping(id.clone(), tasks);
                }
                Ok(())
            });
        }
        for id in &orders.release {
            change(id, &Slot::release);
        }
        for id in &orders.expire {
            change(id, &Slot::expire);
        }
    }

    fn start_keeping(&self, id: DataSetId, tasks: &Tasks) {
        let mut attempts = self.attempts.lock();
        if attempts.contains_key(&id) {
            return;
        }
        attempts.insert(id.clone(), Attempt::Running);

        let sets = self.clone();
        tasks.spawn(KEEP, async move {
            let _turn = sets.turn.acquire().await;
            match sets.fetch_and_keep(&id).await {
                Ok(()) => sets.attempts.lock().remove(&id),
                Err(error) => {
                    warn!(id.namespace, id.name, %error, "cannot fetch a data set");
                    let failed = Attempt::Failed { at: Instant::now(), error: error.to_string() };
                    sets.attempts.lock().insert(id, failed)
                }
            };
            Ok::<(), Infallible>(())
        });
    }

    fn read(&self, request: wire::DataSetRead) -> Chunks {
        let slot = self.store.slot(&request.id.unwrap_or_default());
        let chunk = |data: Vec<u8>| Ok(BlobChunk { data: data.into(), ..BlobChunk::default() });
        Box::pin(write_stream(chunk, move |output| {
            let sent = slot.and_then(|slot| slot.send(request.parts.map(Parts).as_ref(), output));
            sent.map_err(|error| Status::failed_precondition(error.to_string()))
        }))
    }

    /// Answers a read that the coordinator relays.
    pub(super) async fn send(
        self,
        request: wire::DataSetRead,
        outputs: mpsc::Sender<Output>,
    ) -> io::Result<()> {
        let mut chunks = self.read(request);
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|status| io::Error::other(status.message()))?;
            outputs.send(Output::Data(chunk.data)).await.or(Err(io::ErrorKind::BrokenPipe))?;
        }
        Ok(())
    }
}

fn report(id: &DataSetId, attempt: &Attempt, copies: &mut Vec<wire::DataSetCopy>) {
    copies.retain(|copy| copy.is_complete || copy.id.as_ref() != Some(id));
    if copies.iter().any(|copy| copy.id.as_ref() == Some(id)) {
        return;
    }

    let mut copy = wire::DataSetCopy { id: Some(id.clone()), ..wire::DataSetCopy::default() };
    match attempt {
        Attempt::Running => copy.is_kept = true,
        Attempt::Failed { error, .. } => copy.error.clone_from(error),
    }
    copies.push(copy);
}

#[tonic::async_trait]
impl Source for DataSets {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        match request.collection {
            Collection::DataSet(request) => Ok(self.read(request)),
            _ => Err(Status::invalid_argument("request a data set")),
        }
    }
}
