//! Locks for work that several replicas need, and that is cancelled when none of them waits for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use muster_environments::Cancel;
use tokio::sync::Mutex;

type WorkKey = (String, BTreeMap<String, String>);

/// Lets one replica at a time do some work, such as resolving an image. The others wait, and then
/// find its result.
#[derive(Debug, Default)]
pub struct WorkLocks(parking_lot::Mutex<BTreeMap<WorkKey, LockEntry>>);

/// The state shared by the replicas that need the same work.
#[derive(Debug, Default)]
struct LockEntry {
    lock: Arc<Mutex<()>>,
    cancel_guard: Weak<CancelOnDrop>,
}

/// One replica's handle on a lock.
#[derive(Debug)]
pub struct WorkLock {
    /// Held by the replica that is doing the work.
    pub lock: Arc<Mutex<()>>,
    /// Held as long as the replica waits.
    pub cancel_guard: Arc<CancelOnDrop>,
}

/// Shared by the replicas that wait for some work. Cancels it when the last one drops it.
#[derive(Debug, Default)]
pub struct CancelOnDrop(pub Cancel);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl WorkLocks {
    /// Returns the lock for a name, and removes the entries that no replica is waiting for.
    pub fn get(&self, name: &str, annotations: &BTreeMap<String, String>) -> WorkLock {
        let mut entries = self.0.lock();
        entries.retain(|_, entry| Arc::strong_count(&entry.lock) > 1);
        let key = (name.to_owned(), annotations.clone());
        let entry = entries.entry(key).or_default();
        let cancel_guard = entry.cancel_guard.upgrade().unwrap_or_default();
        entry.cancel_guard = Arc::downgrade(&cancel_guard);
        WorkLock { lock: Arc::clone(&entry.lock), cancel_guard }
    }
}
