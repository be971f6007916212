//! Passes a cached model to another node, as a tree.
//!
//! Empty chunks say that the sender is still fetching the model itself.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use muster_blobs::{BlobChunk, BlobRequest, Chunks, Collection, Digest, Selection, Source};
use muster_folders::tree::{self, STALL_TIMEOUT};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use crate::store::Store;

/// The name of a model's one blob. Versions that encode it otherwise ask for another.
const BLOB_NAME: &str = "tree";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a request waits for this node to start fetching, since the other one may be ahead.
const FETCH_START_TIMEOUT: Duration = Duration::from_secs(3);

#[tonic::async_trait]
impl Source for Store {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let Collection::Model(key) = request.collection else {
            return Err(Status::invalid_argument("request a model"));
        };
        if request.selection != Selection::Name(BLOB_NAME.to_owned()) {
            return Err(Status::invalid_argument(tree::Error::OtherVersion.to_string()));
        }
        let deadline = Instant::now() + FETCH_START_TIMEOUT;
        let parts = stream::unfold(Some(self.clone()), move |store| async move {
            let store = store?;
            // This is read first, because a fetch adds the entry before it ends.
            let is_expected = store.is_fetching(key) || Instant::now() < deadline;
            let one = |item: Result<BlobChunk, Status>| stream::iter([item]).boxed();
            let lease = store.lease(key).or_else(|| Some(store.lease_recorded(key)?.0));
            Some(match lease {
                Some(lease) => (
                    tree::send(move |sender| sender.write(File::open(lease.files())?.as_fd())),
                    None,
                ),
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

/// Writes another node's tree of a model to `output`. Returns `None` if the stream breaks.
pub(crate) async fn receive(
    peer: &dyn Source,
    key: Digest,
    mut output: impl Write,
    is_abandoned: &AtomicBool,
) -> Option<()> {
    let selection = Selection::Name(BLOB_NAME.to_owned());
    let request = BlobRequest { collection: Collection::Model(key), selection, offset: 0 };
    let mut chunks = timeout(STALL_TIMEOUT, peer.get(request)).await.ok()?.ok()?;
    while !is_abandoned.load(Ordering::Relaxed) {
        let Some(chunk) = timeout(STALL_TIMEOUT, chunks.next()).await.ok()? else {
            return Some(());
        };
        output.write_all(&chunk.ok()?.data).ok()?;
    }
    None
}
