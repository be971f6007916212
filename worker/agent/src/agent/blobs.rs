//! Blob transfer between agents. The nodes of a gang need the same image and folder at the same
//! time, so they pass them on.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_blobs::{BlobRequest, Chunks, Peer, Source};
use muster_images::Store;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_trust::Credentials;
use tonic::Status;
use tonic::service::interceptor::InterceptedService;

const EXPIRE_DOWNLOADS: TaskKind =
    TaskKind { name: "forget-image-parts", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The agent at a peer address, as a source of blobs.
pub(super) fn other_agent(address: &str, credentials: &Credentials) -> Arc<dyn Source> {
    let address = address.to_owned();
    let credentials = credentials.clone();
    Arc::new(OtherAgent { address, credentials, peer: OnceLock::new() })
}

#[derive(Debug)]
struct OtherAgent {
    address: String,
    credentials: Credentials,
    /// Created on first use, because a channel belongs to the runtime that creates it.
    peer: OnceLock<Option<Peer<Credentials>>>,
}

impl OtherAgent {
    fn connect(&self) -> Option<Peer<Credentials>> {
        let dialer = self.credentials.dialer().to_agents();
        let endpoint = dialer.endpoint(&self.address).ok()?.connect_timeout(CONNECT_TIMEOUT);
        Some(Peer::new(InterceptedService::new(
            dialer.channel(&endpoint),
            self.credentials.clone(),
        )))
    }
}

#[tonic::async_trait]
impl Source for OtherAgent {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        match self.peer.get_or_init(|| self.connect()) {
            Some(peer) => peer.get(request).await,
            None => {
                Err(Status::unavailable(format!("{:?} is not a valid peer address", self.address)))
            }
        }
    }
}

/// The image store at `root`, as a source for other agents. Starts a task that deletes downloads
/// once they have expired.
pub(super) fn local_images(root: &Path, tasks: &Tasks) -> Arc<dyn Source> {
    let folder = root.to_owned();
    tasks.spawn(EXPIRE_DOWNLOADS, async move { expire_downloads(&folder).await });
    Arc::new(LocalImages(root.to_owned()))
}

/// Opens the store for each request, so that a node that never uses images needs no store.
#[derive(Debug)]
struct LocalImages(PathBuf);

#[tonic::async_trait]
impl Source for LocalImages {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let store = Store::open(&self.0).map_err(|error| Status::unavailable(error.to_string()))?;
        store.get(request).await
    }
}

async fn expire_downloads(root: &Path) -> Result<(), Infallible> {
    let mut ticks = tokio::time::interval(EXPIRY_INTERVAL);
    loop {
        ticks.tick().await;
        if root.exists()
            && let Ok(store) = Store::open(root)
        {
            store.remove_expired_downloads();
        }
    }
}
