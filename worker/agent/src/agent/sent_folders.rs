//! Fetches the folders that were sent with jobs. It tries the upstream agent of the gang first,
//! then the members, and then the other agents of the gang. Also fetches the folders that trials
//! start from.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::TryStreamExt as _;
use muster_blobs::{BlobChunk, Digest, Peer, Source};
use muster_disk::Durability;
use muster_folders::tree::{self, Overlap, Staging};
use muster_folders::{Arrivals, CacheLock, FetchError, FolderSource, List, Store, fetch};
use muster_model::LaunchSpec;
use muster_proto::v1 as wire;
use tonic::{Code, Status};

use super::blobs::other_agent;
use super::caches::{CacheKind, NodeCaches};
use super::data_sets::DataSets;
use super::folder_upkeep::{FolderUpkeep, UsedFolder};
use super::link::{Link, explain};

/// How long a parent's folder may be unavailable, as it is while a leader is elected or an agent
/// restarts.
const PARENT_TIMEOUT: Duration = Duration::from_secs(30);
const PARENT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why a job's folder could not be written.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "the annotation {}: a folder is named by sha256: and 64 hexadecimal digits",
        muster_model::annotations::FOLDER
    )]
    InvalidName,
    #[error("the folder that the job runs in cannot be fetched: {0}")]
    Fetch(#[from] FetchError),
    #[error("the folder that the job runs in cannot be fetched: {0}")]
    Runtime(io::Error),
    #[error("the folder that the job runs in cannot be written: {0}")]
    Store(#[from] muster_folders::Error),
    #[error("{}", explain(.0))]
    Parent(#[from] Status),
    #[error(transparent)]
    Tree(#[from] tree::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether a retry would fail in the same way.
    pub(super) fn is_permanent(&self) -> bool {
        match self {
            Self::Parent(status) => {
                matches!(status.code(), Code::NotFound | Code::PermissionDenied)
            }
            other => matches!(other, Self::InvalidName),
        }
    }
}

/// This agent's folder store, and the link through which it fetches missing folders.
#[derive(Debug, Clone)]
pub(super) struct SentFolders {
    caches: NodeCaches,
    arrivals: Arrivals,
    link: Link,
    upkeep: FolderUpkeep,
    pub(super) data_sets: DataSets,
}

impl SentFolders {
    pub(super) fn new(caches: NodeCaches, link: Link) -> Self {
        let upkeep = FolderUpkeep::start(caches.clone());
        let data_sets = DataSets::new(caches.clone(), link.clone());
        Self { caches, arrivals: Arrivals::default(), link, upkeep, data_sets }
    }

    /// The store as a source for other agents.
    pub(super) fn source(&self) -> Result<Arc<dyn Source>, muster_folders::Error> {
        Ok(Arc::new(FolderSource::new(self.store()?, self.arrivals.clone())))
    }

    /// Writes the folder of a replica's job to `target`, which already holds the folder `previous`
    /// if that is given. Blocks.
    pub(super) fn materialize(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        previous: Option<&str>,
        target: &Path,
    ) -> Result<(), Error> {
        let (store, folder, lease) = self.fetch_for(spec, folder)?;
        match previous.map(str::parse) {
            Some(Ok(previous)) => store.update(previous, folder, target)?,
            // A power cut has torn the name, and perhaps the files that were written with it.
            Some(Err(_)) => store.rewrite(folder, target)?,
            None => store.unpack(folder, target)?,
        }

        drop(lease);
        self.upkeep.request(UsedFolder { store, folder, is_copied: true });
        Ok(())
    }

    /// Fetches the folder of a replica's job, and calls `work` while it is in the store. Blocks.
    pub(super) fn with_folder(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        work: &mut dyn FnMut(&Store, Digest),
    ) -> Result<(), Error> {
        let (store, folder, lease) = self.fetch_for(spec, folder)?;
        work(&store, folder);

        drop(lease);
        self.upkeep.request(UsedFolder { store, folder, is_copied: false });
        Ok(())
    }

    /// Fetches a folder. Its parts are not evicted while the lease is held.
    fn fetch_for(
        &self,
        spec: &LaunchSpec,
        folder: &str,
    ) -> Result<(Store, Digest, CacheLock), Error> {
        let Ok(folder @ Digest::Sha256(_)) = folder.parse::<Digest>() else {
            return Err(Error::InvalidName);
        };

        let store = self.store()?;
        let lease = store.lease()?;
        let fetching = async { fetch(&store, &self.arrivals, folder, &self.sources(spec)).await };
        muster_service::block_on(fetching).map_err(Error::Runtime)??;
        Ok((store, folder, lease))
    }

    /// Copies the trial folder that a replica starts from to the empty directory `to`. Blocks.
    #[expect(
        clippy::disallowed_methods,
        reason = "a pause between retries, on a thread that may block"
    )]
    pub(super) fn fetch_parent(&self, spec: &LaunchSpec, to: &Path) -> Result<(), Error> {
        let mut deadline = None;
        loop {
            match muster_service::block_on(self.download_parent(spec, to))? {
                Err(error @ Error::Parent(_)) if !error.is_permanent() => {
                    let now = Instant::now();
                    if now >= *deadline.get_or_insert(now + PARENT_TIMEOUT) {
                        return Err(error);
                    }
                    thread::sleep(PARENT_RETRY_INTERVAL);
                }
                result => return result,
            }
        }
    }

    async fn download_parent(&self, spec: &LaunchSpec, to: &Path) -> Result<(), Error> {
        let child = wire::ExecSource {
            job_uid: spec.job_uid.to_string(),
            rank: spec.id.rank.0,
            attempt: spec.fence.attempt.0,
            generation: spec.fence.generation.0,
        };
        let pieces = self.link.client().get_parent_folder(child).await?.into_inner();
        let chunks = pieces.map_ok(|piece| BlobChunk { data: piece.data, ..BlobChunk::default() });
        match Staging::new(to, Overlap::Last)?.receive(Box::pin(chunks)).await {
            Err(tree::Error::Transfer(status)) => return Err(status.into()),
            received => received?.commit(Durability::Buffered)?,
        };
        Ok(())
    }

    /// Returns the file list of a folder, if it is still in the store.
    pub(super) fn list(&self, folder: &str) -> Option<List> {
        self.store().ok()?.list(folder.parse().ok()?).ok()?
    }

    /// Fetches a folder from the members of the coordinator.
    pub(super) async fn fetch_from_members(
        &self,
        store: &Store,
        folder: Digest,
    ) -> Result<(), FetchError> {
        let members: Vec<_> = self.members().collect();
        fetch(store, &self.arrivals, folder, &members).await
    }

    fn members(&self) -> impl Iterator<Item = Arc<dyn Source>> {
        let connections = self.link.connections().into_iter();
        connections.map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) })
    }

    pub(super) fn store(&self) -> Result<Store, muster_folders::Error> {
        Store::open(&self.caches.path(CacheKind::Folders))
    }

    /// The agent at a peer address.
    pub(super) fn agent(&self, address: &str) -> Arc<dyn Source> {
        other_agent(address, self.link.credentials())
    }

    fn sources(&self, spec: &LaunchSpec) -> Vec<Arc<dyn Source>> {
        let agent = |address: &String| self.agent(address);
        let gang = spec.witnesses.iter().filter(|address| !address.is_empty()).map(agent);
        spec.fetch_from.iter().map(agent).chain(self.members()).chain(gang).collect()
    }
}
