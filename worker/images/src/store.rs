//! The image store: a local directory that any number of processes may use at once.
//!
//! ```text
//! ROOT/layers/0123…/fs    an unpacked layer; complete.json next to it marks it as complete
//! ROOT/images/0123….json  an image: its configuration and its layers
//! ROOT/names/0123….json   the image that a reference last resolved to
//! ROOT/parts/0123…        a partial download
//! ROOT/recent/0123…       a recent download, served to other machines
//! ROOT/locks/0123…        the lock of a layer or an image; its mtime is the last use
//! ROOT/trash/             files that are being deleted
//! ```
//! It must be on a local file system that overlayfs supports for lower layers.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use muster_blobs::Digest;
use muster_disk::{Cache as _, FileSystem, Touch as _, Trash, shrink};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::archive::Archive;
use crate::client::{RegistryClient, tls_config};
use crate::error::Error;
use crate::image::{Configuration, Image};
use crate::json;
use crate::layer::{self, Layer, LayerSlot};
use crate::lock::{LockMode, lock, lock_shared};
use crate::manifest::{Descriptor, ResolvedImage};
use crate::origin::Origin;
use crate::parents;
use crate::reference::Reference;
use crate::registry::{Login, Registries};
use crate::remote::{Connection, Manifests, Remote};
use crate::sharing::SharedPull;
use crate::source::Source;
use crate::worker::Downloader;

/// The number of layers that are fetched and unpacked concurrently.
const MAX_CONCURRENT_LAYERS: usize = 4;

/// How often a pull that waits for a layer checks the progress of the pull that is downloading it.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// A directory of images.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) root: PathBuf,
    /// The file that is read in place of an archive's path.
    archive: Option<Arc<File>>,
    /// Whether downloads and unpacking run in confined [worker processes](crate::worker).
    uses_workers: bool,
    /// Identifies the login without which the references pulled here are not found again.
    audience: Option<Digest>,
}

/// The progress of a pull, in bytes of the layers as they are transferred.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// The bytes that are already present.
    pub done: u64,
    /// The total bytes, or zero until the manifest has been read.
    pub total: u64,
    /// Why a request is being retried. Cleared once the registry responds.
    pub retry_reason: Option<String>,
}

/// The stored record of an image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ImageRecord {
    pub(crate) digest: Digest,
    pub(crate) configuration: Configuration,
    /// The names of the layer directories, lowest first.
    pub(crate) layers: Vec<String>,
}

/// Records the image that a reference resolved to.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NameRecord {
    pub(crate) name: String,
    pub(crate) digest: Digest,
    #[serde(default)]
    manifests: Manifests,
}

impl Store {
    /// Opens a store, creating its directory if necessary.
    pub fn open(root: &Path) -> Result<Self, Error> {
        // Keep the store private, because images can contain setuid programs.
        for folder in ["layers", "images", "names", "parts", "recent", "locks", "trash"] {
            let folder = root.join(folder);
            muster_disk::create_private_dir(&folder).map_err(Error::io("create", &folder))?;
        }
        let root = fs::canonicalize(root).map_err(Error::io("find", root))?;
        Ok(Self { root, archive: None, uses_workers: false, audience: None })
    }

    /// Makes a pull from an archive read this file, which was opened with another user's rights.
    #[must_use]
    pub fn with_archive(self, file: File) -> Self {
        Self { archive: Some(Arc::new(file)), ..self }
    }

    /// Downloads and unpacks in confined processes. The executable must run
    /// [`worker::run`](crate::worker::run) for `image-worker`, and this process must be root.
    #[must_use]
    pub fn with_workers(self) -> Self {
        Self { uses_workers: true, ..self }
    }

    /// Makes what is pulled from now on private to those who have this login. Others have to ask
    /// the registry, although they reuse the layers if it admits them.
    #[must_use]
    pub fn private_to(self, login: &Login) -> Self {
        let audience = Digest::of(&serde_json::to_vec(login).unwrap_or_default());
        Self { audience: Some(audience), ..self }
    }

    /// Returns the image that the source resolved to when it was last pulled, if it is still
    /// stored. Does not contact a registry.
    pub fn find(&self, source: &Source) -> Result<Option<Image>, Error> {
        self.name_record(source).map_or(Ok(None), |name| self.image(&name.digest))
    }

    fn name_record(&self, source: &Source) -> Option<NameRecord> {
        json::read(&self.name_file(source, self.audience))
            .or_else(|| json::read(&self.name_file(source, None)))
    }

    async fn connect(
        &self,
        image: &Reference,
        registries: &Registries,
        login: Option<&Login>,
        progress: &watch::Sender<Progress>,
    ) -> Result<Connection, Error> {
        if !self.uses_workers {
            let tls = tls_config(registries)?;
            let client = RegistryClient::new(image, registries, login, tls, progress).await?;
            return Ok(Connection::InProcess(client));
        }
        Ok(Connection::InWorkers(Downloader {
            image: image.to_string(),
            registries: registries.clone(),
            login: login.cloned(),
            progress: progress.clone(),
        }))
    }

    /// Resolves the source and fetches the missing layers. The image is kept while the returned
    /// value exists.
    ///
    /// If another call is fetching a layer, this call waits for it. If a call fails or is dropped,
    /// the next one resumes its downloads.
    pub async fn pull(
        &self,
        source: &Source,
        registries: &Registries,
        login: Option<&Login>,
        progress: &watch::Sender<Progress>,
    ) -> Result<Image, Error> {
        let origin = match source {
            Source::Registry(image) => {
                let shared = registries.sharing.as_ref();
                let shared =
                    shared.map(|sharing| SharedPull::new(self, sharing, image)).transpose()?;
                Origin::Remote(Remote {
                    image: image.clone(),
                    shared,
                    connection: self.connect(image, registries, login, progress).await?,
                    previous: self
                        .name_record(source)
                        .map(|name| name.manifests)
                        .unwrap_or_default(),
                    current: Default::default(),
                })
            }
            Source::Archive { path, .. } => {
                let path = path.clone();
                let parts = self.root.join("parts");
                let opened = self.archive.clone();
                let open = move || Archive::open(&path, opened.as_deref(), &parts);
                Origin::Archive(run_blocking(open).await?)
            }
        };

        let content = origin.resolve(source).await?;
        let total = content.layers.iter().map(|layer| layer.size).sum();
        progress.send_replace(Progress { total, ..Progress::default() });
        let image = match self.image(&content.digest)? {
            Some(image) => image,
            None => self.fetch(source, &origin, content, progress).await?,
        };
        progress.send_replace(Progress { done: total, total, retry_reason: None });

        let manifests = match origin {
            Origin::Remote(remote) => remote.current.into_inner(),
            Origin::Archive(_) => Manifests::new(),
        };
        let name = NameRecord { name: source.to_string(), digest: image.digest, manifests };
        json::write(&self.name_file(source, self.audience), &name)?;
        Ok(image)
    }

    async fn fetch(
        &self,
        source: &Source,
        origin: &Origin,
        content: ResolvedImage,
        progress: &watch::Sender<Progress>,
    ) -> Result<Image, Error> {
        self.make_room(source, origin, &content.layers).await?;
        // Overlayfs accepts each layer only once. For a repeated layer, the highest position
        // counts.
        let mut seen = HashSet::new();
        let mut unique_layers: Vec<&Descriptor> =
            content.layers.iter().rev().filter(|layer| seen.insert(&layer.digest)).collect();
        unique_layers.reverse();

        let layers = stream::iter(unique_layers).map(async |descriptor| {
            let is_progress_counted = Cell::new(false);
            let create_layer = async |slot| {
                is_progress_counted.set(true);
                origin.fetch_layer(descriptor, slot, progress).await
            };
            let layer =
                self.ensure_layer(&descriptor.digest.short(), progress, create_layer).await?;
            if !is_progress_counted.get() {
                progress.send_modify(|progress| progress.done += descriptor.size);
            }
            Ok::<_, Error>(layer)
        });

        let held: Vec<(Layer, File)> = layers.buffered(MAX_CONCURRENT_LAYERS).try_collect().await?;
        let (mut layers, mut leases): (Vec<Layer>, Vec<File>) = held.into_iter().unzip();
        let directories = parents::find_corrections(&layers);
        if !directories.is_empty() {
            let below: Vec<&str> = layers.iter().map(Layer::id).collect();
            let id = Digest::of(below.join("+").as_bytes());
            let create_layer = async |slot: LayerSlot| {
                Layer::create(&slot.folder, |folder| {
                    parents::create_directories(&directories, folder)
                })
            };
            let (top, lease) = self.ensure_layer(&id.short(), progress, create_layer).await?;
            layers.push(top);
            leases.push(lease);
        }

        layer::sync(&layers);
        // Once written, the record protects the layers from pruning. Until then, the leases do.
        let _lease = lock_shared(&self.lock_file(&content.digest.short()))?;
        let record = ImageRecord {
            digest: content.digest,
            configuration: content.configuration,
            layers: layers.iter().map(|layer| layer.id().to_owned()).collect(),
        };
        json::write(&self.record_file(&content.digest), &record)?;

        let image = self.image(&content.digest)?.ok_or(Error::Gone)?;
        drop(leases);
        Ok(image)
    }

    /// Returns a layer and a lease on it. The first caller that finds it missing creates it.
    async fn ensure_layer(
        &self,
        id: &str,
        progress: &watch::Sender<Progress>,
        make: impl AsyncFn(LayerSlot) -> Result<(), Error>,
    ) -> Result<(Layer, File), Error> {
        let folder = self.layer_folder(id);
        loop {
            let lease = self.wait_for_lock(id, LockMode::Shared, progress).await?;
            if let Some(layer) = Layer::read(&folder) {
                return Ok((layer, lease));
            }

            drop(lease);
            let exclusive = self.wait_for_lock(id, LockMode::Exclusive, progress).await?;
            if Layer::read(&folder).is_some() {
                continue;
            }

            let trash = self.trash();
            // Discard the files that a killed process may have left.
            let old = folder.clone();
            let to = trash.clone();
            run_blocking(move || to.discard(&old).map_err(Error::io("move away", &old))).await?;

            let part = self.root.join("parts").join(id);
            make(LayerSlot {
                folder: folder.clone(),
                part,
                recent: None,
                trash,
                uses_workers: self.uses_workers,
                _lock: exclusive,
            })
            .await?;
        }
    }

    /// Waits for a layer's lock, and meanwhile reports the download progress of its holder.
    async fn wait_for_lock(
        &self,
        id: &str,
        mode: LockMode,
        progress: &watch::Sender<Progress>,
    ) -> Result<File, Error> {
        let file = self.lock_file(id);
        let part = self.root.join("parts").join(id);
        let mut locked = pin!(lock(&file, mode));
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        let mut reported_bytes = 0;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut locked => break result,
                _ = ticks.tick() => {
                    let downloaded = fs::metadata(&part)
                        .map_or(reported_bytes, |part| part.len().max(reported_bytes));
                    progress.send_modify(|progress| progress.done += downloaded - reported_bytes);
                    reported_bytes = downloaded;
                }
            }
        };
        progress.send_modify(|progress| progress.done -= reported_bytes);
        result
    }

    /// Ensures that the missing layers fit on the disk, evicting unused images if necessary.
    async fn make_room(
        &self,
        source: &Source,
        origin: &Origin,
        layers: &[Descriptor],
    ) -> Result<(), Error> {
        let missing = layers
            .iter()
            .filter(|layer| Layer::read(&self.layer_folder(&layer.digest.short())).is_none());
        let needed =
            missing.map(|layer| layer.size).sum::<u64>().saturating_mul(origin.disk_usage_factor());
        let free = self.available()?;
        if needed <= free {
            return Ok(());
        }

        let store = self.clone();
        // Evict nothing if even an empty store would not leave enough space.
        let prune = move || match store.usage().checked_sub(needed - free) {
            Some(keep) => shrink(&store, keep).map_err(Error::io("make room in", &store.root)),
            None => Ok(()),
        };
        run_blocking(prune).await?;

        let free = self.available()?;
        if needed <= free {
            return Ok(());
        }

        let image = source.to_string();
        let folder = self.root.clone();
        Err(Error::TooLarge { image, folder, needed, free })
    }

    /// Returns the image with this digest if it is stored with all its layers.
    fn image(&self, digest: &Digest) -> Result<Option<Image>, Error> {
        let lock = self.lock_file(&digest.short());
        let lease = lock_shared(&lock)?;
        let record: Option<ImageRecord> = json::read(&self.record_file(digest));
        let Some(record) = record.filter(|record| record.digest == *digest) else {
            return Ok(None);
        };
        let layers = record.layers.iter().map(|id| Layer::read(&self.layer_folder(id)));
        let Some(layers) = layers.collect::<Option<Vec<_>>>() else { return Ok(None) };
        // The time only affects the eviction order, so a failure is harmless.
        let _ = lease.touch(SystemTime::now());
        Ok(Some(Image {
            digest: record.digest,
            layers: layers.into_iter().map(|layer| layer.files).collect(),
            configuration: record.configuration,
            lock,
            _lease: lease,
        }))
    }

    fn available(&self) -> Result<u64, Error> {
        Ok(FileSystem::of(&self.root).map_err(Error::io("measure", &self.root))?.available)
    }

    pub(crate) fn trash(&self) -> Trash {
        Trash::new(self.root.join("trash"))
    }

    pub(crate) fn layer_folder(&self, id: &str) -> PathBuf {
        self.root.join("layers").join(id)
    }

    pub(crate) fn lock_file(&self, id: &str) -> PathBuf {
        self.root.join("locks").join(id)
    }

    pub(crate) fn record_file(&self, digest: &Digest) -> PathBuf {
        self.root.join("images").join(digest.short()).with_extension("json")
    }

    fn name_file(&self, source: &Source, audience: Option<Digest>) -> PathBuf {
        let audience = audience.map(|audience| format!(" {audience}")).unwrap_or_default();
        let id = Digest::of(format!("{source}{audience}").as_bytes());
        self.root.join("names").join(id.short()).with_extension("json")
    }
}

/// Runs blocking work on the runtime's blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down.
            Err(_) => Err(Error::Gone),
        },
    }
}
