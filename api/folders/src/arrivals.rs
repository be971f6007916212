//! Tracks the folders that are being fetched, so that their parts can be served to others before
//! the fetch is complete.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_blobs::Digest;
use tokio::sync::watch;

/// The folders that are being fetched. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub struct Arrivals(Arc<watch::Sender<BTreeMap<Digest, usize>>>);

/// Marks a folder as being fetched until it is dropped.
#[derive(Debug)]
pub(crate) struct FetchGuard {
    arrivals: Arrivals,
    folder: Digest,
}

impl Arrivals {
    pub(crate) fn begin(&self, folder: Digest) -> FetchGuard {
        self.0.send_modify(|fetches| *fetches.entry(folder).or_default() += 1);
        FetchGuard { arrivals: self.clone(), folder }
    }

    /// Wakes the watchers after a part has arrived.
    pub(crate) fn notify_part(&self) {
        self.0.send_modify(|_| {});
    }

    /// Returns a receiver that is notified when a fetch starts or ends, and when a part arrives.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<Digest, usize>> {
        self.0.subscribe()
    }
}

impl Drop for FetchGuard {
    fn drop(&mut self) {
        self.arrivals.0.send_modify(|fetches| {
            if let Some(count) = fetches.get_mut(&self.folder) {
                *count -= 1;
                if *count == 0 {
                    fetches.remove(&self.folder);
                }
            }
        });
    }
}
