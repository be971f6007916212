//! What this machine is pulling or has just pulled, for other machines that pull the same: so a gang asks its registry for
//! little more than one copy.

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
use crate::lock::{Hold, share, try_lock};
use crate::reference::Reference;
use crate::store::Store;

/// How long things are passed on after they have come.
const KEPT: Duration = Duration::from_secs(120);
/// How long another machine may be ahead of this one.
const AHEAD: Duration = Duration::from_secs(10);
/// How often something is looked for that is on its way.
const LOOK: Duration = Duration::from_millis(20);
/// After this time without a byte the next one may come from elsewhere.
const SILENCE: Duration = Duration::from_secs(20);
/// Bytes that are read at a time.
const PIECE: usize = 1 << 20;
/// Pieces that wait to be sent.
const WAITING: usize = 4;

/// Whom a pull shares with.
#[derive(Debug, Clone)]
pub struct Sharing {
    /// Pulls of a group get the same image, also where its tag moves on meanwhile.
    pub group: String,
    /// Who is asked before the registry.
    pub neighbour: Option<Arc<dyn Source>>,
}

/// How one pull shares with others.
pub(crate) struct Shared {
    /// The group and the image.
    pull: String,
    /// Where things are kept for others.
    recent: PathBuf,
    neighbour: Option<Arc<dyn Source>>,
    is_distrusted: AtomicBool,
    /// As long as it is held, others wait for what comes.
    _lock: File,
}

impl Shared {
    pub(crate) fn new(store: &Store, sharing: &Sharing, image: &Reference) -> Result<Self, Error> {
        let pull = format!("{} {image}", sharing.group);
        Ok(Self {
            recent: store.recent(),
            neighbour: sharing.neighbour.clone(),
            is_distrusted: AtomicBool::new(false),
            _lock: share(&store.pull_lock(&pull))?,
            pull,
        })
    }

    /// Asks the neighbour no more.
    pub(crate) fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::Relaxed);
    }

    /// Requests a path of the registry API from the neighbour. The stream is empty if the request fails.
    async fn ask(&self, path: &str, offset: u64) -> Option<Chunks> {
        let neighbour = self.neighbour.as_ref();
        let neighbour = neighbour.filter(|_| !self.is_distrusted.load(Ordering::Relaxed))?;
        let collection = Collection::ImagePull(self.pull.clone());
        let request =
            BlobRequest { collection, selection: Selection::from_registry_path(path), offset };
        match timeout(SILENCE, neighbour.get(request)).await {
            Ok(Ok(chunks)) => Some(chunks),
            _ => Some(stream::empty().boxed()),
        }
    }

    /// A manifest or a configuration.
    pub(crate) async fn small(&self, path: &str) -> Option<Vec<u8>> {
        let known = fs::read(self.recent.join(name(&self.pull, path))).ok();
        if let Some(known) = known.filter(|_| !self.is_distrusted.load(Ordering::Relaxed)) {
            return Some(known);
        }
        let mut pieces = self.ask(path, 0).await?;
        let Some(found) = next(&mut pieces).await else {
            // It does not pull this image.
            self.distrust();
            return None;
        };
        // One that does not fit into a piece is left to the registry.
        (found.len() < PIECE).then(|| found.into())
    }

    /// Passes the bytes of a blob on as long as they come. Answers whether more are wanted.
    pub(crate) async fn blob(
        &self,
        path: &str,
        position: &mut u64,
        size: u64,
        take: &mut impl AsyncFnMut(Bytes) -> bool,
    ) -> bool {
        let Some(mut pieces) = self.ask(path, *position).await else { return true };
        while *position < size
            && let Some(piece) = next(&mut pieces).await
        {
            *position += piece.len() as u64;
            if !take(piece).await {
                return false;
            }
        }
        true
    }

    /// Where a blob is kept for others.
    pub(crate) fn place(&self, blob: &Digest) -> PathBuf {
        self.recent.join(blob.short())
    }

    /// Keeps a manifest or a configuration for others. They ask the registry themselves where that fails.
    pub(crate) fn keep(&self, path: &str, bytes: &[u8]) {
        let file = self.recent.join(name(&self.pull, path));
        let _ = write_atomic(&file, bytes, Durability::Buffered);
    }
}

async fn next(chunks: &mut Chunks) -> Option<Bytes> {
    Some(timeout(SILENCE, chunks.next()).await.ok()??.ok()?.data)
}

/// The file of a manifest or a configuration.
fn name(pull: &str, path: &str) -> String {
    Digest::of(format!("{pull} {path}").as_bytes()).short()
}

#[tonic::async_trait]
impl Source for Store {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let BlobRequest { collection: Collection::ImagePull(pull), selection, offset } = request
        else {
            return Err(Status::invalid_argument("this store only has images"));
        };
        let (store, path) = (self.clone(), selection.registry_path()?);
        let (sender, mut receiver) = mpsc::channel(WAITING);
        // After an error the stream ends early, and the caller gets the rest from the registry.
        thread::spawn(move || store.send(&pull, &path, offset, &sender).ok());
        let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
        Ok(pieces.map(|data| Ok(BlobChunk { data, ..BlobChunk::default() })).boxed())
    }
}

impl Store {
    /// Deletes what is not passed on any more.
    pub fn forget_recent(&self) {
        let entries = fs::read_dir(self.recent()).into_iter().flatten().flatten();
        for entry in entries {
            let since = entry.metadata().and_then(|file| file.modified());
            if since.is_ok_and(|since| since.elapsed().is_ok_and(|passed| passed > KEPT)) {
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
        from: u64,
        to: &mpsc::Sender<Bytes>,
    ) -> Result<(), Error> {
        let blob = path.strip_prefix("blobs/").and_then(|text| text.parse::<Digest>().ok());
        let small = self.recent().join(name(pull, path));
        let whole = blob.as_ref().map_or(small.clone(), |blob| self.recent().join(blob.short()));
        let part = blob.as_ref().map(|blob| self.root.join("parts").join(blob.short()));
        let opened = |path: &Path| File::open(path).ok();
        // Who has the image already does not pull it.
        let is_known = || {
            let image = pull.rsplit(' ').next().and_then(|image| image.parse().ok());
            image.is_some_and(|image| matches!(self.find(&image), Ok(Some(_))))
        };
        let is_known = blob.is_none() && is_known();
        let began = Instant::now();
        let mut was_pulling = false;
        let mut file = loop {
            let found = opened(&small).or_else(|| opened(&whole));
            let found = found.or_else(|| part.as_deref().and_then(opened));
            if let Some(file) = found {
                break file;
            }
            let is_pulling = try_lock(&self.pull_lock(pull), Hold::Alone)?.is_none();
            let is_unpacked = blob
                .as_ref()
                .is_some_and(|blob| Layer::read(&self.layer_folder(&blob.short())).is_some());
            let may_come = is_pulling || !was_pulling && !is_known && began.elapsed() < AHEAD;
            if is_unpacked || !may_come || to.is_closed() {
                return Ok(());
            }
            was_pulling |= is_pulling;
            thread::park_timeout(LOOK);
        };
        file.seek(SeekFrom::Start(from)).map_err(Error::io("read", &whole))?;
        let mut last = Instant::now();
        loop {
            // Asked first: what comes in between would be missed.
            let is_whole = whole.exists() || small.exists();
            let mut piece = Vec::with_capacity(PIECE);
            (&mut file)
                .take(PIECE as u64)
                .read_to_end(&mut piece)
                .map_err(Error::io("read", &whole))?;
            if !piece.is_empty() {
                last = Instant::now();
                if to.blocking_send(piece.into()).is_err() {
                    return Ok(());
                }
            } else if is_whole || last.elapsed() > SILENCE || to.is_closed() {
                return Ok(());
            } else {
                thread::park_timeout(LOOK);
            }
        }
    }
}
