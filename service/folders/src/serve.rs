//! Passing on what this machine has.

use std::time::Duration;

use futures_util::stream;
use muster_blobs::{
    BlobChunk, BlobRequest, Chunks, Collection, Digest, Selection, Source, from_folder_part,
};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Status;

use crate::arrivals::Arrivals;
use crate::content::Part;
use crate::error::Error;
use crate::parts::Sender;
use crate::store::Store;

/// How long another machine of the gang may be ahead of this one.
const AHEAD: Duration = Duration::from_secs(2);
/// After this time without a new part, the rest may come from elsewhere.
const SILENCE: Duration = Duration::from_secs(10);

/// A store as a source of blobs for other machines.
#[derive(Debug, Clone)]
pub struct Parts {
    store: Store,
    arrivals: Arrivals,
}

/// What somebody is being sent.
struct Sending {
    parts: Parts,
    folder: Digest,
    wanted: std::vec::IntoIter<Digest>,
    begun: Instant,
    current: Option<Sender>,
}

impl Parts {
    /// Serves what is in a store, and what arrives there.
    #[must_use]
    pub fn new(store: Store, arrivals: Arrivals) -> Self {
        Self { store, arrivals }
    }
}

impl Sending {
    /// The next message. None: that was all that is here, or that will be soon.
    async fn next(mut self) -> Result<Option<(BlobChunk, Self)>, Status> {
        loop {
            let mut sender = match self.current.take() {
                Some(sender) => sender,
                None => {
                    let Some(part) = self.wanted.next() else { return Ok(None) };
                    if !self.wait(part).await {
                        return Ok(None);
                    }
                    let place = self.parts.store.place(part);
                    let size =
                        place.metadata().map_err(|error| Status::unavailable(error.to_string()));
                    let part = Part { digest: part, offset: 0, size: size?.len() };
                    Sender::new(&place, part).map_err(unavailable)?
                }
            };
            let read = spawn_blocking(move || sender.next().map(|message| (message, sender))).await;
            let read = read.map_err(|error| Status::internal(error.to_string()))?;
            let (message, sender) = read.map_err(unavailable)?;
            if let Some(message) = message {
                self.current = Some(sender);
                return Ok(Some((from_folder_part(message), self)));
            }
        }
    }

    /// Waits for a part that is on its way. Answers whether it is there.
    async fn wait(&self, part: Digest) -> bool {
        let place = self.parts.store.place(part);
        let mut arrivals = self.parts.arrivals.watch();
        loop {
            let is_coming = arrivals.borrow_and_update().contains_key(&self.folder);
            if place.exists() {
                return true;
            }
            let changed = match is_coming {
                true => timeout(SILENCE, arrivals.changed()).await,
                false => timeout_at(self.begun + AHEAD, arrivals.changed()).await,
            };
            if !matches!(changed, Ok(Ok(()))) {
                return false;
            }
        }
    }
}

fn unavailable(error: Error) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl Source for Parts {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let BlobRequest {
            collection: Collection::Folder(folder),
            selection: Selection::Digests(wanted),
            offset: 0,
        } = request
        else {
            return Err(Status::invalid_argument("request whole parts of a folder, by digest"));
        };
        let (parts, wanted, begun) = (self.clone(), wanted.into_iter(), Instant::now());
        let sending = Sending { parts, folder, wanted, begun, current: None };
        Ok(Box::pin(stream::try_unfold(sending, Sending::next)))
    }
}
