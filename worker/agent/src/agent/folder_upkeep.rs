//! Maintains the store of folders after jobs have used it, without delaying their start.

use std::sync::mpsc;
use std::thread;

use muster_blobs::Digest;
use muster_folders::Store;

use super::caches::{CacheKind, NodeCaches};

/// A folder that a job has just got.
#[derive(Debug)]
pub(super) struct UsedFolder {
    pub(super) store: Store,
    pub(super) folder: Digest,
    /// Whether the job got a plain copy, so that the next job is likely to need one too.
    pub(super) is_copied: bool,
}

/// The handle of the thread that does the work. The thread ends with the last clone.
#[derive(Debug, Clone)]
pub(super) struct FolderUpkeep(mpsc::Sender<UsedFolder>);

impl FolderUpkeep {
    pub(super) fn start(caches: NodeCaches) -> Self {
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || maintain(&caches, &requests));
        Self(sender)
    }

    pub(super) fn request(&self, used: UsedFolder) {
        // The thread outlives the senders, unless it has panicked.
        let _ = self.0.send(used);
    }
}

fn maintain(caches: &NodeCaches, requests: &mpsc::Receiver<UsedFolder>) {
    // On Linux this call affects only the current thread, which then yields to the agent's others.
    // With autogroups it does not yield to jobs, as they have sessions of their own. That is
    // acceptable: a start causes at most one copy, and a busy node must still free its disk.
    let _ = rustix::process::setpriority_process(None, 19);

    while let Ok(first) = requests.recv() {
        let latest = requests.try_iter().last().unwrap_or(first);
        caches.make_room_for(latest.folder);
        if latest.is_copied {
            // Without this copy, the next job only takes longer to start.
            let _ = latest.store.prepare(latest.folder, caches.share(CacheKind::Folders));
        }
    }
}
