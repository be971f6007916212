//! The files of model versions and the code of runs beside scheduled backups.
//!
//! ```text
//!   CLUSTER-models/VERSION/PART      the parts of a version, as in the folder store
//!   CLUSTER-models/CODE/PART         the parts of the code of all runs, which share most of them
//!   CLUSTER-models/BACKUP.versions   what a backup needs: VERSIONs, CODE and its PARTs, one a line
//! ```
//!
//! `VERSION` and `PART` are digests. With a key they are derived from it, so that a new key gives
//! new copies. Members share the versions without a lock: every round writes whatever is missing.

use std::collections::{BTreeSet, HashSet};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_folders::{Digest, FolderWriter, Store};
use thiserror::Error as ThisError;
use tokio::task::{JoinError, spawn_blocking};
use tracing::warn;

use super::encryption::{BackupKey, decrypt, encrypt_chunks};
use super::storage::{BackupName, Storage, models_folder};

const LIST_EXTENSION: &str = ".versions";
const CONCURRENT_PARTS: usize = 4;

/// Why a version cannot be copied.
#[derive(Debug, ThisError)]
pub(super) enum Error {
    #[error("this member does not have its files")]
    NotInStore,
    #[error("the backup does not have its files")]
    NotInBackup,
    #[error("{0} is damaged")]
    Damaged(String),
    #[error("{name}: {source}")]
    Storage { name: String, source: io::Error },
    #[error(transparent)]
    Store(#[from] muster_folders::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

impl Error {
    fn at(name: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Storage { name: name.to_owned(), source }
    }
}

/// Stands for a version that has the parts of all code.
fn code_folder() -> Digest {
    Digest::of(b"the code of runs")
}

fn is_digest(name: &str) -> bool {
    format!("sha256:{name}").parse::<Digest>().is_ok()
}

/// The versions of one cluster in a backup directory.
#[derive(Debug, Clone)]
pub(super) struct Versions {
    pub(super) storage: Storage,
    pub(super) cluster: String,
    pub(super) key: Option<BackupKey>,
}

impl Versions {
    fn root(&self) -> String {
        models_folder(&self.cluster)
    }

    fn name(&self, digest: Digest) -> String {
        self.key.as_ref().map_or(digest, |key| key.conceal(digest)).digits()
    }

    fn folder(&self, version: Digest) -> String {
        format!("{}/{}", self.root(), self.name(version))
    }

    fn path(&self, version: Digest, part: Digest) -> String {
        format!("{}/{}", self.folder(version), self.name(part))
    }

    /// Keeps these versions and parts of code for as long as a backup exists.
    pub(super) async fn retain(
        &self,
        backup: &BackupName,
        versions: &HashSet<Digest>,
        code_parts: &HashSet<Digest>,
    ) -> io::Result<()> {
        let mut all = versions | code_parts;
        all.extend((!code_parts.is_empty()).then(code_folder));
        if all.is_empty() {
            return Ok(());
        }
        let lines: String = all.iter().map(|version| self.name(*version) + "\n").collect();
        self.storage.put(&format!("{}/{backup}{LIST_EXTENSION}", self.root()), lines.into()).await
    }

    /// Deletes the versions that no backup of any member or epoch needs.
    pub(super) async fn delete_unused(&self) -> io::Result<()> {
        // A member writes its backup, then its list, then its versions. Whatever is listed here
        // therefore has its backup in the second listing.
        let root = self.root();
        let mut unused = BTreeSet::from_iter(self.storage.names_in(&root).await?);
        if unused.is_empty() {
            return Ok(());
        }

        let code = self.folder(code_folder());
        let mut unused_code = BTreeSet::from_iter(self.storage.names_in(&code).await?);
        for backup in self.storage.list().await? {
            let list = format!("{backup}{LIST_EXTENSION}");
            let lines = match self.storage.read(&Path::new(&root).join(&list)).await {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                lines => lines?,
            };
            unused.remove(&list);
            for version in String::from_utf8_lossy(&lines).lines() {
                unused.remove(version);
                unused_code.remove(version);
            }
        }

        // Any other name is that of a file that is being written.
        for part in unused_code.iter().filter(|name| is_digest(name)) {
            self.storage.delete(&format!("{code}/{part}")).await?;
        }
        for name in unused {
            if name.ends_with(LIST_EXTENSION) {
                self.storage.delete(&format!("{root}/{name}")).await?;
            } else if is_digest(&name) {
                self.storage.delete_folder(&format!("{root}/{name}")).await?;
            }
        }
        Ok(())
    }

    /// Writes the parts of a version that the directory lacks. Returns whether it lacked any.
    pub(super) async fn save(&self, store: &Store, version: Digest) -> Result<bool, Error> {
        let own = store.clone();
        let list = spawn_blocking(move || own.list(version)).await??.ok_or(Error::NotInStore)?;
        let parts = list.parts().map(|(part, _)| part).chain([version]).collect();
        self.save_parts(store, version, parts).await
    }

    /// Like [`Self::save`], for those parts of the code of runs that the store has.
    pub(super) async fn save_code(
        &self,
        store: &Store,
        parts: HashSet<Digest>,
    ) -> Result<bool, Error> {
        let own = store.clone();
        let stored =
            move || parts.into_iter().filter(|part| own.part_path(*part).exists()).collect();
        self.save_parts(store, code_folder(), spawn_blocking(stored).await?).await
    }

    async fn names_in(&self, version: Digest) -> Result<BTreeSet<String>, Error> {
        let folder = self.folder(version);
        Ok(BTreeSet::from_iter(self.storage.names_in(&folder).await.map_err(Error::at(&folder))?))
    }

    async fn save_parts(
        &self,
        store: &Store,
        version: Digest,
        mut parts: Vec<Digest>,
    ) -> Result<bool, Error> {
        let folder = self.folder(version);
        let present = self.names_in(version).await?;
        parts.retain(|part| !present.contains(&self.name(*part)));

        let lacked_any = !parts.is_empty();
        let writes = stream::iter(parts).map(|part| self.save_part(store, version, part));
        let written = writes.buffered(CONCURRENT_PARTS).try_collect::<()>().await;

        // A version that does not fit must leave room for the backups of the state.
        if let Err(Error::Storage { source, .. }) = &written
            && matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        {
            self.storage.delete_folder(&folder).await.map_err(Error::at(&folder))?;
        }
        written.map(|()| lacked_any)
    }

    async fn save_part(&self, store: &Store, version: Digest, part: Digest) -> Result<(), Error> {
        let source = store.part_path(part);
        let key = self.key.clone();
        let encoding = spawn_blocking(move || {
            let name = source.display().to_string();
            let bytes = muster_disk::read_optional(&source).map_err(Error::at(&name))?;
            let bytes = bytes.ok_or(Error::NotInStore)?;
            if Digest::of(&bytes) != part {
                return Err(Error::Damaged(name));
            }
            Ok(encrypt_chunks(std::iter::once(bytes), key.as_ref()).collect::<Vec<_>>().concat())
        });

        let bytes = encoding.await??;
        let path = self.path(version, part);
        self.storage.put(&path, bytes).await.map_err(Error::at(&path))
    }

    /// Copies a version into a member's store.
    pub(super) async fn load(&self, store: &Store, version: Digest) -> Result<(), Error> {
        self.load_from(version, store, version).await
    }

    /// Copies those of the folders that the backup has as code. One that cannot be read is skipped.
    pub(super) async fn load_code(&self, store: &Store, folders: Vec<Digest>) -> Result<(), Error> {
        let present = self.names_in(code_folder()).await?;
        for folder in folders.into_iter().filter(|folder| present.contains(&self.name(*folder))) {
            match self.load_from(code_folder(), store, folder).await {
                Err(error @ Error::Store(_)) => return Err(error),
                Err(error) => warn!(%folder, %error, "cannot restore the code of a run"),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    async fn load_from(&self, version: Digest, store: &Store, folder: Digest) -> Result<(), Error> {
        let writer = Arc::new(FolderWriter::new(store)?);
        match self.load_part(&writer, version, folder).await {
            Err(Error::Storage { source, .. }) if source.kind() == ErrorKind::NotFound => {
                return Err(Error::NotInBackup);
            }
            list => list?,
        }

        let parts = stream::iter(store.missing(folder)?);
        let reads = parts.map(|part| self.load_part(&writer, version, part));
        reads.buffered(CONCURRENT_PARTS).try_collect().await
    }

    async fn load_part(
        &self,
        writer: &Arc<FolderWriter>,
        version: Digest,
        part: Digest,
    ) -> Result<(), Error> {
        let path = self.path(version, part);
        let file = self.storage.read(Path::new(&path)).await.map_err(Error::at(&path))?;
        let writer = Arc::clone(writer);
        let key = self.key.clone();
        let storing = spawn_blocking(move || {
            // A plain part may begin with any bytes, including those of an encrypted file.
            let plain = if key.is_some() { decrypt(file, key.as_ref()).ok() } else { Some(file) };
            let stored = plain.map(|plain| writer.store_part(&plain)).transpose()?;
            if stored == Some(part) { Ok(()) } else { Err(Error::Damaged(path)) }
        });
        storing.await?
    }
}
