//! Deletes the folders that nothing needs from a member's store.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use muster_disk::Cache as _;
use muster_driver::{Driver, DriverError};
use muster_folders::{Digest, FolderCache, Store, WhenBusy};
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::task::spawn_blocking;

use super::cleanup::named;
use super::in_use;
use super::kept_code::KeptCode;
use crate::caches::folders_limit;
use crate::models;

/// An eviction reads the list of every recorded run, so it frees this share of the limit at once.
const HEADROOM_PERCENT: u64 = 10;

/// Why the store cannot be shrunk.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EvictionError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error("the coordinator cannot make room for the files: {0}")]
    Disk(#[from] io::Error),
}

/// Keeps a member's store within its limits.
#[derive(Debug, Clone)]
pub(crate) struct Evictor {
    driver: Driver,
    store: Store,
    /// Held exclusively from reading what is in use until the rest is deleted.
    turn: Arc<RwLock<()>>,
    /// The size of the code of kept runs at the last eviction.
    code_bytes: Arc<AtomicU64>,
}

impl Evictor {
    pub(crate) fn new(driver: Driver, store: Store) -> Self {
        Self { driver, store, turn: Arc::default(), code_bytes: Arc::default() }
    }

    /// Waits for a running eviction, and prevents others. A folder that comes into use meanwhile is
    /// known to the next one.
    pub(crate) async fn pause(&self) -> RwLockReadGuard<'_, ()> {
        self.turn.read().await
    }

    /// Evicts unused folders other than `arriving`, unless that is paused or being done.
    pub(crate) async fn shrink(&self, arriving: Option<Digest>) -> Result<(), EvictionError> {
        let Ok(turn) = Arc::clone(&self.turn).try_write_owned() else { return Ok(()) };
        let state = self.driver.snapshot().await?;
        let store = self.store.clone();
        let code_bytes = Arc::clone(&self.code_bytes);
        let shrinking = spawn_blocking(move || {
            let _turn = turn;
            // Versions and the code of kept runs have limits of their own. If they counted here,
            // they would leave no room for a folder between its upload and its job's submission.
            let limit = folders_limit(store.root()).unwrap_or(u64::MAX);
            let headroom = limit / 100 * HEADROOM_PERCENT;
            let limit = limit.saturating_add(models::stored_bytes(&state));
            let mut in_use = in_use(&state);
            in_use.extend(arriving);
            let mut cache = FolderCache { store, in_use, when_busy: WhenBusy::Skip };
            if cache.usage() <= limit.saturating_add(code_bytes.load(Ordering::Relaxed)) {
                cache.remove_leftovers();
                return Ok(());
            }

            let code = KeptCode::find(&state, &cache.store);
            code_bytes.store(code.bytes, Ordering::Relaxed);
            cache.in_use.extend(code.folders);
            muster_disk::shrink(&cache, (limit - headroom).saturating_add(code.bytes))
        });
        Ok(shrinking.await.map_err(io::Error::other)??)
    }

    /// Evicts the folders that nothing names and that have been unused for `age`, and returns the
    /// bytes that this frees.
    pub(super) async fn clean(&self, age: Duration) -> Result<u64, EvictionError> {
        let turn = Arc::clone(&self.turn).write_owned().await;
        // A follower that is behind fetches again what turns out to be in use.
        let leads = self.driver.role().leads;
        let state = if leads { self.driver.snapshot().await? } else { self.driver.applied() };
        let store = self.store.clone();
        let unused_since = SystemTime::now() - age;
        let expiring = spawn_blocking(move || {
            let _turn = turn;
            store.mark_used(&in_use(&state))?;
            let cache = FolderCache { store, in_use: named(&state), when_busy: WhenBusy::Skip };
            cache.free_unused_since(unused_since)
        });
        Ok(expiring.await.map_err(io::Error::other)??)
    }
}

/// Deletes those of the `versions` that are no longer in use, and returns the ones that remain. A
/// follower's state may be behind, so only what it has seen in use goes at once. Blocks.
pub(super) fn evict_removed(
    cache: &FolderCache,
    mut versions: HashSet<Digest>,
) -> io::Result<HashSet<Digest>> {
    let removed: Vec<_> = versions.difference(&cache.in_use).map(Digest::to_string).collect();
    cache.evict(&removed)?;
    // Nothing is evicted while the store is being read.
    versions.retain(|it| cache.in_use.contains(it) || cache.store.part_path(*it).exists());
    Ok(versions)
}
