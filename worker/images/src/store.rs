//! The store: images in one folder of one machine, which any number of processes may use at once.
//!
//! ```text
//! ROOT/layers/0123…/fs    an unpacked layer; complete.json beside it says that it is whole
//! ROOT/images/0123….json  an image: its configuration and its layers
//! ROOT/names/0123….json   which image a reference meant when it was pulled last
//! ROOT/parts/0123…        a layer on its way
//! ROOT/recent/0123…       what has just come, for other machines
//! ROOT/locks/0123…        the lock of a layer or an image; its time is that of the last use
//! ROOT/trash/             what is being deleted
//! ```
//! It must lie on a local disk whose file system overlayfs can have as its lower one.

use std::cell::Cell;
use std::collections::HashSet;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use muster_blobs::Digest;
use muster_disk::{Cache as _, FileSystem, Trash, shrink};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::archive::Archive;
use crate::error::Error;
use crate::image::{Configuration, Image};
use crate::json;
use crate::layer::{self, Layer, Place};
use crate::lock::{Hold, lock, share};
use crate::manifest::{Content, Descriptor};
use crate::origin::Origin;
use crate::parents;
use crate::registry::{Login, Registries};
use crate::remote::Remote;
use crate::sharing::Shared;
use crate::source::Source;

/// Layers that are fetched and unpacked at a time.
const PARALLEL: usize = 4;

/// How often a call that waits for another looks how far that one is.
const TICK: Duration = Duration::from_millis(500);

/// A folder of images.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) root: PathBuf,
}

/// Bytes of an image's layers, as they are sent.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Progress {
    /// What is there.
    pub done: u64,
    /// All of them. Zero until that is known.
    pub total: u64,
    /// Why the registry is asked again, as long as it has not answered.
    pub trouble: Option<String>,
}

/// What is noted of an image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) digest: Digest,
    pub(crate) configuration: Configuration,
    /// The names of their folders, the lowest first.
    pub(crate) layers: Vec<String>,
}

/// What a reference meant.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) name: String,
    pub(crate) digest: Digest,
}

impl Store {
    /// Opens a store; the folder is made if it is not there.
    pub fn open(root: &Path) -> Result<Self, Error> {
        // Images hold programs that run as root for whoever may start them.
        let mut private = DirBuilder::new();
        private.mode(0o700).recursive(true);
        for folder in ["layers", "images", "names", "parts", "recent", "locks", "trash"] {
            let folder = root.join(folder);
            private.create(&folder).map_err(Error::io("create", &folder))?;
        }
        let root = fs::canonicalize(root).map_err(Error::io("find", root))?;
        Ok(Self { root })
    }

    /// The image that a source meant when it was pulled last, if it is still there. Asks nobody.
    pub fn find(&self, source: &Source) -> Result<Option<Image>, Error> {
        let name: Option<Name> = json::read(&self.name_file(source));
        name.map_or(Ok(None), |name| self.image(&name.digest))
    }

    /// Fetches what is missing of the image that a source means now, and keeps it as long as the answer is held. Layers that
    /// are there are not fetched again; what another call is fetching is waited for. What has come when a call fails or is
    /// dropped is gone on with by the next.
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
                let shared = shared.map(|sharing| Shared::new(self, sharing, image)).transpose()?;
                Origin::Remote(Remote::new(image, registries, login, shared, progress).await?)
            }
            Source::Archive { path, .. } => {
                let (path, parts) = (path.clone(), self.root.join("parts"));
                Origin::Archive(block(move || Archive::open(&path, &parts)).await?)
            }
        };
        let content = origin.resolve(source).await?;
        let total = content.layers.iter().map(|layer| layer.size).sum();
        progress.send_replace(Progress { total, ..Progress::default() });
        let image = match self.image(&content.digest)? {
            Some(image) => image,
            None => self.fetch(source, &origin, content, progress).await?,
        };
        progress.send_replace(Progress { done: total, total, trouble: None });
        let name = Name { name: source.to_string(), digest: image.digest };
        json::write(&self.name_file(source), &name)?;
        Ok(image)
    }

    async fn fetch(
        &self,
        source: &Source,
        origin: &Origin,
        content: Content,
        progress: &watch::Sender<Progress>,
    ) -> Result<Image, Error> {
        self.make_room(source, origin, &content.layers).await?;
        // Of a layer that is there twice the upper one decides, and overlayfs takes it once only.
        let mut seen = HashSet::new();
        let mut wanted: Vec<&Descriptor> =
            content.layers.iter().rev().filter(|layer| seen.insert(&layer.digest)).collect();
        wanted.reverse();
        let layers = stream::iter(wanted).map(async |descriptor| {
            let counted = Cell::new(false);
            let made = async |place| {
                counted.set(true);
                origin.layer(descriptor, place, progress).await
            };
            let layer = self.layer(&descriptor.digest.short(), progress, made).await?;
            if !counted.get() {
                progress.send_modify(|progress| progress.done += descriptor.size);
            }
            Ok::<_, Error>(layer)
        });
        let held: Vec<(Layer, File)> = layers.buffered(PARALLEL).try_collect().await?;
        let (mut layers, mut leases): (Vec<Layer>, Vec<File>) = held.into_iter().unzip();
        let directories = parents::hidden(&layers);
        if !directories.is_empty() {
            let below: Vec<&str> = layers.iter().map(Layer::id).collect();
            let id = Digest::of(below.join("+").as_bytes());
            let made = async |place: Place| {
                Layer::make(&place.folder, |folder| parents::make(&directories, folder))
            };
            let (top, lease) = self.layer(&id.short(), progress, made).await?;
            layers.push(top);
            leases.push(lease);
        }
        layer::sync(&layers);
        // Its record keeps the layers from here on. Until it is written, our leases do.
        let _lease = share(&self.lock_file(&content.digest.short()))?;
        let record = Record {
            digest: content.digest,
            configuration: content.configuration,
            layers: layers.iter().map(|layer| layer.id().to_owned()).collect(),
        };
        json::write(&self.record_file(&content.digest), &record)?;
        let image = self.image(&content.digest)?.ok_or(Error::Gone)?;
        drop(leases);
        Ok(image)
    }

    /// A layer that is there, with a lease on it. It is made by whoever finds it missing first.
    async fn layer(
        &self,
        id: &str,
        progress: &watch::Sender<Progress>,
        make: impl AsyncFn(Place) -> Result<(), Error>,
    ) -> Result<(Layer, File), Error> {
        let folder = self.layer_folder(id);
        loop {
            let lease = self.wait(id, Hold::Shared, progress).await?;
            if let Some(layer) = Layer::read(&folder) {
                return Ok((layer, lease));
            }
            drop(lease);
            let alone = self.wait(id, Hold::Alone, progress).await?;
            if Layer::read(&folder).is_some() {
                continue;
            }
            let trash = self.trash();
            // What a process left that was killed.
            let (old, to) = (folder.clone(), trash.clone());
            block(move || to.discard(&old).map_err(Error::io("move away", &old))).await?;
            let part = self.root.join("parts").join(id);
            make(Place { folder: folder.clone(), part, recent: None, trash, _lock: alone }).await?;
        }
    }

    /// Waits for the lock of a layer, and shows meanwhile how much its holder has fetched.
    async fn wait(
        &self,
        id: &str,
        hold: Hold,
        progress: &watch::Sender<Progress>,
    ) -> Result<File, Error> {
        let (file, part) = (self.lock_file(id), self.root.join("parts").join(id));
        let mut locked = pin!(lock(&file, hold));
        let mut ticks = tokio::time::interval(TICK);
        let mut seen = 0;
        let result = loop {
            tokio::select! {
                biased;
                result = &mut locked => break result,
                _ = ticks.tick() => {
                    let now = fs::metadata(&part).map_or(seen, |part| part.len().max(seen));
                    progress.send_modify(|progress| progress.done += now - seen);
                    seen = now;
                }
            }
        };
        progress.send_modify(|progress| progress.done -= seen);
        result
    }

    /// Sees to it that what is missing will find room.
    async fn make_room(
        &self,
        source: &Source,
        origin: &Origin,
        layers: &[Descriptor],
    ) -> Result<(), Error> {
        let missing = layers
            .iter()
            .filter(|layer| Layer::read(&self.layer_folder(&layer.digest.short())).is_none());
        let needed = missing.map(|layer| layer.size).sum::<u64>().saturating_mul(origin.share());
        let free = self.available()?;
        if needed <= free {
            return Ok(());
        }
        let store = self.clone();
        // Nothing is removed in vain.
        let prune = move || match store.usage().checked_sub(needed - free) {
            Some(keep) => shrink(&store, keep).map_err(Error::io("make room in", &store.root)),
            None => Ok(()),
        };
        block(prune).await?;
        let free = self.available()?;
        if needed <= free {
            return Ok(());
        }
        let (image, folder) = (source.to_string(), self.root.clone());
        Err(Error::TooLarge { image, folder, needed, free })
    }

    /// An image by digest, if it is there with all its layers.
    fn image(&self, digest: &Digest) -> Result<Option<Image>, Error> {
        let lock = self.lock_file(&digest.short());
        let lease = share(&lock)?;
        let record: Option<Record> = json::read(&self.record_file(digest));
        let Some(record) = record.filter(|record| record.digest == *digest) else {
            return Ok(None);
        };
        let layers = record.layers.iter().map(|id| Layer::read(&self.layer_folder(id)));
        let Some(layers) = layers.collect::<Option<Vec<_>>>() else { return Ok(None) };
        // Only the order in which images are removed hangs on it.
        let _ = lease.set_modified(SystemTime::now());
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

    fn name_file(&self, source: &Source) -> PathBuf {
        let id = Digest::of(source.to_string().as_bytes());
        self.root.join("names").join(id.short()).with_extension("json")
    }
}

/// Runs what blocks where it may.
pub(crate) async fn block<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is ending.
            Err(_) => Err(Error::Gone),
        },
    }
}
