//! What is on its way to this machine, so that it can be passed on before all of it is here.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_blobs::Digest;
use tokio::sync::watch;

/// The folders that are being fetched. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Arrivals(Arc<watch::Sender<BTreeMap<Digest, usize>>>);

/// As long as it is held, a folder is on its way.
#[derive(Debug)]
pub(crate) struct Arriving {
    all: Arrivals,
    folder: Digest,
}

impl Arrivals {
    pub(crate) fn begin(&self, folder: Digest) -> Arriving {
        self.0.send_modify(|all| *all.entry(folder).or_default() += 1);
        Arriving { all: self.clone(), folder }
    }

    /// A part has come.
    pub(crate) fn tell(&self) {
        self.0.send_modify(|_| {});
    }

    /// Changes with everything that comes.
    pub(crate) fn watch(&self) -> watch::Receiver<BTreeMap<Digest, usize>> {
        self.0.subscribe()
    }
}

impl Drop for Arriving {
    fn drop(&mut self) {
        self.all.0.send_modify(|all| {
            if let Some(count) = all.get_mut(&self.folder) {
                *count -= 1;
                if *count == 0 {
                    all.remove(&self.folder);
                }
            }
        });
    }
}
