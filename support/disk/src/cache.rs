//! The interface between a cache and the eviction policy.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::Hash;
use std::io;
use std::time::SystemTime;

/// A unit of eviction, such as one image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's id within its cache.
    pub id: String,
    /// The bytes that evicting it frees, after all less recently used entries have been evicted.
    pub size: u64,
    pub last_used: SystemTime,
    /// Whether it is in use and therefore cannot be evicted.
    pub is_held: bool,
}

/// A directory whose contents can be deleted to save space.
pub trait Cache {
    /// The total size in bytes, including data that belongs to no entry.
    fn usage(&self) -> u64;

    /// Lists all entries. Those with the same time of last use are evicted in this order.
    ///
    /// # Errors
    /// When the cache cannot be read.
    fn entries(&self) -> io::Result<Vec<Entry>>;

    /// Deletes the given entries and all data that no remaining entry needs. Entries that have come
    /// into use since they were listed are kept.
    ///
    /// # Errors
    /// When the cache cannot be changed.
    fn evict(&self, ids: &[String]) -> io::Result<()>;

    /// Deletes the entries that have not been used since a time.
    ///
    /// # Errors
    /// When the cache cannot be read or changed.
    fn evict_unused_since(&self, time: SystemTime) -> io::Result<()> {
        let entries = self.entries()?.into_iter();
        let unused = entries.filter(|entry| !entry.is_held && entry.last_used < time);
        let ids: Vec<String> = unused.map(|entry| entry.id).collect();
        if ids.is_empty() { Ok(()) } else { self.evict(&ids) }
    }

    /// Like [`Self::evict_unused_since`], and returns the bytes that this frees.
    ///
    /// # Errors
    /// When the cache cannot be read or changed.
    fn free_unused_since(&self, time: SystemTime) -> io::Result<u64> {
        // Entries may share data, so their sizes do not tell.
        let before = self.usage();
        self.evict_unused_since(time)?;
        Ok(before.saturating_sub(self.usage()))
    }

    /// Deletes the files left by interrupted processes. This is called even while the cache is
    /// within its limit.
    fn remove_leftovers(&self) {}
}

/// Sorts entries that share data into eviction order and sets their sizes.
///
/// `pieces` returns the key and size of each piece of an entry. A shared piece counts towards the
/// entry that is evicted last, because only that eviction frees it.
pub fn assign_shared_sizes<K: Hash + Eq>(
    entries: &mut [Entry],
    mut pieces: impl FnMut(&Entry) -> Vec<(K, u64)>,
) {
    entries.sort_by_key(|entry| Reverse((entry.is_held, entry.last_used)));
    let mut counted = HashSet::new();
    for entry in entries.iter_mut() {
        let own =
            pieces(entry).into_iter().map(|(key, size)| if counted.insert(key) { size } else { 0 });
        entry.size = own.sum();
    }
    entries.reverse();
}
