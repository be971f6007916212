//! Fetches the folders that were sent with jobs. It tries the upstream agent of the gang first,
//! then the members, and then the other agents of the gang.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use muster_blobs::{Digest, Peer, Source};
use muster_folders::{Arrivals, FetchError, FolderSource, List, Store, fetch};
use muster_model::LaunchSpec;

use super::blobs::other_agent;
use super::caches::{CacheKind, NodeCaches};
use super::link::Link;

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
}

impl Error {
    /// Whether a retry would fail in the same way.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, Self::InvalidName)
    }
}

/// This agent's folder store, and the link through which it fetches missing folders.
#[derive(Debug, Clone)]
pub(super) struct SentFolders {
    caches: NodeCaches,
    arrivals: Arrivals,
    link: Link,
}

impl SentFolders {
    pub(super) fn new(caches: NodeCaches, link: Link) -> Self {
        Self { caches, arrivals: Arrivals::default(), link }
    }

    /// The store as a source for other agents.
    pub(super) fn source(&self) -> Result<Arc<dyn Source>, muster_folders::Error> {
        Ok(Arc::new(FolderSource::new(self.store()?, self.arrivals.clone())))
    }

    /// Writes the folder of a replica's job to `target`, which already holds the folder `previous` if that is given. Blocks.
    pub(super) fn materialize(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        previous: Option<&str>,
        target: &Path,
    ) -> Result<(), Error> {
        let Ok(folder @ Digest::Sha256(_)) = folder.parse::<Digest>() else {
            return Err(Error::InvalidName);
        };
        let store = self.store()?;
        // The parts must not be evicted between their arrival and the copy.
        let lease = store.lease()?;
        let fetching = async { fetch(&store, &self.arrivals, folder, &self.sources(spec)).await };
        muster_service::block_on(fetching).map_err(Error::Runtime)??;
        match previous.and_then(|previous| previous.parse().ok()) {
            Some(previous) => store.update(previous, folder, target)?,
            None => store.unpack(folder, target)?,
        }
        drop(lease);
        let caches = self.caches.clone();
        thread::spawn(move || {
            // The job has priority. On Linux this call affects only the current thread.
            let _ = rustix::process::setpriority_process(None, 19);
            caches.enforce_budget(&[folder]);
            // Without this copy, the next job only takes longer to start.
            let _ = store.prepare(folder, caches.share(CacheKind::Folders));
        });
        Ok(())
    }

    /// Returns the file list of a folder, if it is still in the store.
    pub(super) fn list(&self, folder: &str) -> Option<List> {
        self.store().ok()?.list(folder.parse().ok()?).ok()?
    }

    fn store(&self) -> Result<Store, muster_folders::Error> {
        Store::open(&self.caches.path(CacheKind::Folders))
    }

    /// The agent at a peer address.
    pub(super) fn agent(&self, address: &str) -> Arc<dyn Source> {
        other_agent(address, self.link.credentials())
    }

    fn sources(&self, spec: &LaunchSpec) -> Vec<Arc<dyn Source>> {
        let agent = |address: &String| self.agent(address);
        let members = self.link.connections().into_iter();
        let members =
            members.map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) });
        let gang = spec.witnesses.iter().filter(|address| !address.is_empty()).map(agent);
        spec.fetch_from.iter().map(agent).chain(members).chain(gang).collect()
    }
}
