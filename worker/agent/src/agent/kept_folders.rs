//! Keeps the copies of model versions that the coordinator assigns to this node.

use std::collections::HashSet;
use std::sync::Arc;

use muster_blobs::Digest;
use muster_disk::{FileSystem, human_size, sync_file_system};
use muster_folders::{FetchError, Store};
use muster_proto::v1 as wire;
use tokio::sync::Mutex;
use tokio::task::{JoinError, spawn_blocking};

use super::sent_folders::SentFolders;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("it needs {}, and the disk has {} to spare", human_size(*.needed), human_size(*.spare))]
    NoRoom { needed: u64, spare: u64 },
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Store(#[from] muster_folders::Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// The folders that this node keeps for the cluster.
#[derive(Debug, Clone)]
pub(super) struct KeptFolders {
    folders: SentFolders,
    /// The folders that have been synced to the disk. It is locked while a request is handled.
    synced: Arc<Mutex<HashSet<Digest>>>,
}

impl KeptFolders {
    pub(super) fn new(folders: SentFolders) -> Self {
        Self { folders, synced: Arc::default() }
    }

    /// Fetches the wanted folders, and releases those that are no longer named. Reports nothing
    /// while an earlier request is still being handled.
    pub(super) async fn keep(&self, request: &wire::KeepFolders) -> wire::KeptFolders {
        let mut reply = wire::KeptFolders::default();
        let Ok(mut synced) = self.synced.try_lock() else { return reply };
        let store = self.mark(request).await;
        let mut complete = HashSet::new();
        for wanted in &request.wanted {
            let Some(folder) = Digest::from_sha256(&wanted.digest) else { continue };
            let outcome = match &store {
                Ok(store) => {
                    let fetched = self.fetch(store, folder, wanted.bytes, &synced).await;
                    fetched.map_err(|error| error.to_string())
                }
                Err(error) => Err(error.to_string()),
            };
            if outcome.is_ok() {
                complete.insert(folder);
            }
            let error = outcome.err().unwrap_or_default();
            reply.folders.push(wire::KeptFolder { digest: wanted.digest.clone(), error });
        }
        *synced = complete;
        reply
    }

    async fn mark(&self, request: &wire::KeepFolders) -> Result<Store, Error> {
        let wanted = request.wanted.iter().map(|wanted| &wanted.digest);
        let mut kept: HashSet<_> = wanted.filter_map(|bytes| Digest::from_sha256(bytes)).collect();
        let retained: HashSet<_> =
            request.retained.iter().filter_map(|bytes| Digest::from_sha256(bytes)).collect();
        let folders = self.folders.clone();
        let marking = spawn_blocking(move || {
            let store = folders.store()?;
            kept.extend(store.kept()?.intersection(&retained));
            store.keep(&kept)?;
            Ok(store)
        });
        marking.await?
    }

    async fn fetch(
        &self,
        store: &Store,
        folder: Digest,
        bytes: u64,
        synced: &HashSet<Digest>,
    ) -> Result<(), Error> {
        let checked = store.clone();
        let checking = spawn_blocking(move || {
            let is_missing = !checked.missing(folder)?.is_empty();
            let spare = FileSystem::of(checked.root())?.spare();
            if is_missing && bytes > spare {
                return Err(Error::NoRoom { needed: bytes, spare });
            }
            Ok(is_missing)
        });
        let is_missing = checking.await??;

        if is_missing {
            self.folders.fetch_from_members(store, folder).await?;
        }
        if is_missing || !synced.contains(&folder) {
            let root = store.root().to_owned();
            spawn_blocking(move || sync_file_system(&root)).await??;
        }
        Ok(())
    }
}
