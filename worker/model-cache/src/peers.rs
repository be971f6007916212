//! Passes a cached model to another node, as one tar archive.
//!
//! Empty chunks say that the sender is still fetching the model itself. The last chunk has no data,
//! but the digest of the archive.

use std::io::{self, BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Digest, Hasher, Selection, Source};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::store::{CacheLock, Store};

const ARCHIVE_FILE: &str = "files.tar";
const CHUNK_BYTES: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a request waits for this node to start fetching, since the other one may be ahead.
const FETCH_START_TIMEOUT: Duration = Duration::from_secs(3);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[tonic::async_trait]
impl Source for Store {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let Collection::Model(key) = request.collection else {
            return Err(Status::invalid_argument("request a model"));
        };
        let deadline = Instant::now() + FETCH_START_TIMEOUT;
        let parts = stream::unfold(Some(self.clone()), move |store| async move {
            let store = store?;
            // This is read first, because a fetch adds the entry before it ends.
            let is_expected = store.is_fetching(key) || Instant::now() < deadline;
            let one = |item: Result<BlobChunk, Status>| stream::iter([item]).boxed();
            let lease = store.lease(key).or_else(|| Some(store.lease_recorded(key)?.0));
            Some(match lease {
                Some(lease) => (archive(lease), None),
                None if is_expected => {
                    sleep(POLL_INTERVAL).await;
                    (one(Ok(BlobChunk::default())), Some(store))
                }
                None => (one(Err(Status::not_found("this node does not have the model"))), None),
            })
        });
        Ok(parts.flatten().boxed())
    }
}

struct ChunkWriter {
    chunks: mpsc::Sender<BlobChunk>,
    hasher: Hasher,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        let chunk = BlobChunk { data: bytes.to_vec().into(), ..BlobChunk::default() };
        self.chunks.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn archive(lease: CacheLock) -> Chunks {
    let (chunks, receiver) = mpsc::channel(4);
    // After an error the digest is missing, which tells the receiver.
    std::thread::spawn(move || -> Option<()> {
        let lease = lease;
        let writer = ChunkWriter { chunks, hasher: Hasher::default() };
        let mut builder = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, writer));
        builder.follow_symlinks(false);
        builder.append_dir_all(".", &lease.files).ok()?;
        let ChunkWriter { chunks, hasher } = builder.into_inner().ok()?.into_inner().ok()?;
        let last = BlobChunk { digest: hasher.finish().to_bytes(), ..BlobChunk::default() };
        chunks.blocking_send(last).ok()
    });
    let chunks = stream::unfold(receiver, |mut receiver| async move {
        let chunk = receiver.recv().await?;
        Some((Ok::<_, Status>(chunk), receiver))
    });
    chunks.boxed()
}

/// Writes another node's archive of a model to `output`. Returns `None` unless all of it arrived.
pub(crate) async fn receive(
    peer: &dyn Source,
    key: Digest,
    mut output: impl Write,
    is_abandoned: &AtomicBool,
) -> Option<()> {
    let selection = Selection::Name(ARCHIVE_FILE.to_owned());
    let request = BlobRequest { collection: Collection::Model(key), selection, offset: 0 };
    let mut chunks = timeout(IDLE_TIMEOUT, peer.get(request)).await.ok()?.ok()?;
    let mut hasher = Hasher::default();
    while !is_abandoned.load(Ordering::Relaxed) {
        let chunk = timeout(IDLE_TIMEOUT, chunks.next()).await.ok()??.ok()?;
        if let Some(digest) = Digest::from_bytes(&chunk.digest) {
            return (digest == hasher.finish()).then_some(());
        }
        hasher.update(&chunk.data);
        output.write_all(&chunk.data).ok()?;
    }
    None
}
