//! Serves current and recent downloads to other machines that pull the same image, so that a gang
//! fetches little more than one copy from the registry.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _};
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Digest, Selection, Source};
use muster_disk::{Durability, write_atomic};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;

use crate::error::Error;
use crate::layer::Layer;
use crate::lock::{LockMode, lock_shared, try_lock};
use crate::reference::Reference;
use crate::store::Store;

/// How long finished downloads remain available to other machines.
const RECENT_RETENTION: Duration = Duration::from_secs(120);
/// How long a request waits for this machine to start the same pull.
const PULL_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a request checks for data that is still being downloaded.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this long without data, the rest is fetched from the registry.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK_BYTES: usize = 1 << 20;
/// The number of chunks that may wait to be sent.
const CHANNEL_CAPACITY: usize = 4;

/// The settings for sharing a pull with other machines.
#[derive(Debug, Clone)]
pub struct Sharing {
    /// All pulls of a group get the same image, even if its tag is updated meanwhile.
    pub group: String,
    /// The machine to try before the registry.
    pub neighbour: Option<Arc<dyn Source>>,
}

/// The sharing state of one pull.
pub(crate) struct SharedPull {
    /// Identifies the pull: the group and the image reference.
    pull: String,
    /// The directory of the files that are served to other machines.
    recent: PathBuf,
    neighbour: Option<Arc<dyn Source>>,
    is_distrusted: AtomicBool,
    /// While this lock is held, requests from other machines wait for the data to arrive.
    _lock: File,
}

impl SharedPull {
    pub(crate) fn new(store: &Store, sharing: &Sharing, image: &Reference) -> Result<Self, Error> {
        let pull = format!("{} {image}", sharing.group);
        Ok(Self {
            recent: store.recent(),
            neighbour: sharing.neighbour.clone(),
            is_distrusted: AtomicBool::new(false),
            _lock: lock_shared(&store.pull_lock(&pull))?,
            pull,
        })
    }

    /// Stops requesting data from the neighbour.
    pub(crate) fn distrust_neighbour(&self) {
        self.is_distrusted.store(true, Ordering::Relaxed);
    }

    /// Requests a path of the registry API from the neighbour. The stream is empty if the request
    /// fails.
    async fn request_from_neighbour(&self, path: &str, offset: u64) -> Option<Chunks> {
        if self.is_distrusted.load(Ordering::Relaxed) {
            return None;
        }
        let neighbour = self.neighbour.as_ref()?;
        let collection = Collection::ImagePull(self.pull.clone());
        let request =
            BlobRequest { collection, selection: Selection::from_registry_path(path), offset };
        match timeout(IDLE_TIMEOUT, neighbour.get(request)).await {
            Ok(Ok(chunks)) => Some(chunks),
            _ => Some(stream::empty().boxed()),
        }
    }

    /// Returns a manifest or configuration from the recent files or from the neighbour.
    pub(crate) async fn fetch_metadata(&self, path: &str) -> Option<Vec<u8>> {
        let cached = fs::read(self.recent.join(metadata_file_name(&self.pull, path))).ok();
        if let Some(cached) = cached
            && !self.is_distrusted.load(Ordering::Relaxed)
        {
            return Some(cached);
        }
        let mut chunks = self.request_from_neighbour(path, 0).await?;
        let Some(found) = next_chunk(&mut chunks).await else {
            // The neighbour is not pulling this image.
            self.distrust_neighbour();
            return None;
        };
        // A file that fills a whole chunk may be incomplete, so the registry must provide it.
        (found.len() < CHUNK_BYTES).then(|| found.into())
    }

    /// Streams as much of a blob as the neighbour provides to `on_chunk`. Returns false if
    /// `on_chunk` stopped the transfer.
    pub(crate) async fn stream_blob(
        &self,
        path: &str,
        position: &mut u64,
        size: u64,
        on_chunk: &mut impl AsyncFnMut(Bytes) -> bool,
    ) -> bool {
        let Some(mut chunks) = self.request_from_neighbour(path, *position).await else {
            return true;
        };
        while *position < size
            && let Some(chunk) = next_chunk(&mut chunks).await
        {
            *position += chunk.len() as u64;
            if !on_chunk(chunk).await {
                return false;
            }
        }
        true
    }

    /// Returns the path where a blob is kept for other machines.
    pub(crate) fn blob_path(&self, blob: &Digest) -> PathBuf {
        self.recent.join(blob.short())
    }

    /// Stores a manifest or configuration for other machines. If this fails, they use the registry.
    pub(crate) fn publish_metadata(&self, path: &str, bytes: &[u8]) {
        let file = self.recent.join(metadata_file_name(&self.pull, path));
        let _ = write_atomic(&file, bytes, Durability::Buffered);
    }
}

async fn next_chunk(chunks: &mut Chunks) -> Option<Bytes> {
    Some(timeout(IDLE_TIMEOUT, chunks.next()).await.ok()??.ok()?.data)
}

/// Returns the file name of a manifest or configuration.
fn metadata_file_name(pull: &str, path: &str) -> String {
    Digest::of(format!("{pull} {path}").as_bytes()).short()
}

#[tonic::async_trait]
impl Source for Store {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let BlobRequest { collection: Collection::ImagePull(pull), selection, offset } = request
        else {
            return Err(Status::invalid_argument("this store only has images"));
        };
        let store = self.clone();
        let path = selection.registry_path()?;
        let (sender, mut receiver) = mpsc::channel(CHANNEL_CAPACITY);
        // After an error the stream ends early, and the caller gets the rest from the registry.
        thread::spawn(move || store.send(&pull, &path, offset, &sender).ok());
        let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
        Ok(chunks.map(|data| Ok(BlobChunk { data, ..BlobChunk::default() })).boxed())
    }
}

impl Store {
    /// Deletes the downloads that are no longer served to other machines.
    pub fn remove_expired_downloads(&self) {
        let entries = fs::read_dir(self.recent()).into_iter().flatten().flatten();
        for entry in entries {
            let modified_at = entry.metadata().and_then(|file| file.modified());
            if modified_at.is_ok_and(|modified_at| {
                modified_at.elapsed().is_ok_and(|age| age > RECENT_RETENTION)
            }) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    pub(crate) fn recent(&self) -> PathBuf {
        self.root.join("recent")
    }

    fn pull_lock(&self, pull: &str) -> PathBuf {
        self.lock_file(&Digest::of(pull.as_bytes()).short())
    }

    fn send(
        &self,
        pull: &str,
        path: &str,
        offset: u64,
        sender: &mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let blob = path.strip_prefix("blobs/").and_then(|text| text.parse::<Digest>().ok());
        let metadata_file = self.recent().join(metadata_file_name(pull, path));
        let complete_file =
            blob.as_ref().map_or(metadata_file.clone(), |blob| self.recent().join(blob.short()));
        let part = blob.as_ref().map(|blob| self.root.join("parts").join(blob.short()));
        let opened = |path: &Path| File::open(path).ok();

        // A machine that already has the image will not pull it, so there is nothing to wait for.
        let has_image = || {
            let image = pull.rsplit(' ').next().and_then(|image| image.parse().ok());
            image.is_some_and(|image| matches!(self.find(&image), Ok(Some(_))))
        };
        let has_image = blob.is_none() && has_image();
        let started_at = Instant::now();

        let mut was_pulling = false;
        let mut file = loop {
            let found = opened(&metadata_file).or_else(|| opened(&complete_file));
            let found = found.or_else(|| part.as_deref().and_then(opened));
            if let Some(file) = found {
                break file;
            }

            let is_pulling = try_lock(&self.pull_lock(pull), LockMode::Exclusive)?.is_none();
            let is_unpacked = blob
                .as_ref()
                .is_some_and(|blob| Layer::read(&self.layer_folder(&blob.short())).is_some());
            let may_arrive = is_pulling
                || !was_pulling && !has_image && started_at.elapsed() < PULL_START_TIMEOUT;
            if is_unpacked || !may_arrive || sender.is_closed() {
                return Ok(());
            }

            was_pulling |= is_pulling;
            thread::park_timeout(POLL_INTERVAL);
        };
        file.seek(SeekFrom::Start(offset)).map_err(Error::io("read", &complete_file))?;

        let mut last_data_at = Instant::now();
        loop {
            // Check before reading, or data written between the read and the check would be missed.
            let is_complete = complete_file.exists() || metadata_file.exists();
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            (&mut file)
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut chunk)
                .map_err(Error::io("read", &complete_file))?;

            if !chunk.is_empty() {
                last_data_at = Instant::now();
                if sender.blocking_send(chunk.into()).is_err() {
                    return Ok(());
                }
            } else if is_complete || last_data_at.elapsed() > IDLE_TIMEOUT || sender.is_closed() {
                return Ok(());
            } else {
                thread::park_timeout(POLL_INTERVAL);
            }
        }
    }
}
