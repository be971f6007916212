//! The eviction policy: several caches within one limit.
//!
//! Each cache has a share of the limit and may exceed it while the others leave room. When the pool
//! is over its limit, the least recently used entries are evicted, first from the caches that
//! exceed their share and then from all. This keeps a burst of large images from flushing a small
//! cache. Held entries count towards the limit but are never evicted.

use std::io;

use crate::cache::Cache;

/// A cache in a pool.
#[derive(Clone, Copy)]
pub struct PooledCache<'a> {
    pub cache: &'a dyn Cache,
    /// The bytes of the pool's limit that are reserved for this cache while other caches have
    /// entries to evict.
    pub share: u64,
}

/// Caches that share a limit.
pub struct Pool<'a> {
    /// The limit for all members together, in bytes.
    pub limit: u64,
    pub members: Vec<PooledCache<'a>>,
}

impl Pool<'_> {
    /// Evicts entries until the pool is within its limit or only held entries are left.
    ///
    /// # Errors
    /// When a cache cannot be read or changed. The others still give up what exceeds their shares.
    pub fn enforce(&self) -> io::Result<()> {
        self.members.iter().for_each(|member| member.cache.remove_leftovers());
        if self.evict_down_to(|member| member.share)? > self.limit {
            self.evict_down_to(|_| 0)?;
        }
        Ok(())
    }

    /// Evicts from the members whose usage is above their `floor`, and returns the expected usage
    /// of the pool.
    fn evict_down_to(&self, floor: impl Fn(&PooledCache<'_>) -> u64) -> io::Result<u64> {
        let mut usage: Vec<u64> = self.members.iter().map(|member| member.cache.usage()).collect();
        let is_over = |usage: &[u64], index: usize| {
            usage.iter().sum::<u64>() > self.limit && usage[index] > floor(&self.members[index])
        };
        let mut outcome = Ok(());
        let mut candidates = Vec::new();
        for (index, PooledCache { cache, .. }) in self.members.iter().enumerate() {
            if is_over(&usage, index) {
                // First delete the data that belongs to no entry.
                let entries = match cache.evict(&[]).and_then(|()| cache.entries()) {
                    Ok(entries) => entries,
                    Err(error) => {
                        outcome = Err(error);
                        continue;
                    }
                };
                usage[index] = cache.usage();
                let unused = entries.into_iter().filter(|entry| !entry.is_held);
                candidates.extend(unused.map(|entry| (index, entry)));
            }
        }
        candidates.sort_by_key(|(_, entry)| entry.last_used);
        let mut victims = vec![Vec::new(); self.members.len()];
        for (index, entry) in candidates {
            if is_over(&usage, index) {
                usage[index] = usage[index].saturating_sub(entry.size);
                victims[index].push(entry.id);
            }
        }
        for (member, ids) in self.members.iter().zip(victims).filter(|(_, ids)| !ids.is_empty()) {
            outcome = outcome.and(member.cache.evict(&ids));
        }
        outcome.map(|()| usage.iter().sum())
    }
}

/// Evicts the least recently used entries of a single cache until it is within `limit` bytes.
///
/// # Errors
/// When the cache cannot be read or changed.
pub fn shrink(cache: &dyn Cache, limit: u64) -> io::Result<()> {
    Pool { limit, members: vec![PooledCache { cache, share: limit }] }.enforce()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::cache::{Entry, assign_shared_sizes};

    /// Entries of ten bytes each. An id is the time of last use, followed by `!` if the entry is
    /// held.
    struct Memory(RefCell<Vec<Entry>>);

    impl Memory {
        fn new(ids: &str) -> Self {
            let entries = ids.split(' ').map(|id| Entry {
                id: id.to_owned(),
                size: 10,
                last_used: UNIX_EPOCH
                    + Duration::from_secs(id.trim_end_matches('!').parse().unwrap()),
                is_held: id.ends_with('!'),
            });
            Self(RefCell::new(entries.collect()))
        }

        fn ids(&self) -> String {
            self.0.borrow().iter().map(|entry| &*entry.id).collect::<Vec<_>>().join(" ")
        }
    }

    impl Cache for Memory {
        fn usage(&self) -> u64 {
            self.0.borrow().iter().map(|entry| entry.size).sum()
        }

        fn entries(&self) -> io::Result<Vec<Entry>> {
            Ok(self.0.borrow().clone())
        }

        fn evict(&self, ids: &[String]) -> io::Result<()> {
            self.0.borrow_mut().retain(|entry| !ids.contains(&entry.id));
            Ok(())
        }
    }

    #[test]
    fn caches_borrow_unused_room_and_give_it_back_first() {
        for (before, after) in [
            // Within the limit, a cache may exceed its share.
            (["1 2 3", "4"], ["1 2 3", "4"]),
            // The older entries of a cache within its share stay.
            (["3 4 5", "1 2"], ["4 5", "1 2"]),
            (["1 3 5", "2 4 6"], ["3 5", "4 6"]),
            // Held entries stay, even at the expense of another cache's share or of the limit.
            (["1! 4 3", "2 5"], ["1! 4", "2 5"]),
            (["3! 4! 5!", "1 2"], ["3! 4! 5!", "2"]),
            (["1! 2! 3! 4! 5!", "6"], ["1! 2! 3! 4! 5!", ""]),
        ] {
            let caches = before.map(Memory::new);
            let members = caches.iter().map(|cache| PooledCache { cache, share: 20 }).collect();
            Pool { limit: 40, members }.enforce().unwrap();
            assert_eq!(caches.map(|cache| cache.ids()), after, "{before:?}");
        }
    }

    #[test]
    fn old_entries_are_evicted_unless_they_are_held() {
        let cache = Memory::new("1! 2 3 4");
        let freed = cache.free_unused_since(UNIX_EPOCH + Duration::from_secs(3)).unwrap();
        assert_eq!(freed, 10);
        assert_eq!(cache.ids(), "1! 3 4");
    }

    #[test]
    fn a_shared_piece_counts_towards_the_entry_that_is_evicted_last() {
        let mut entries = Memory::new("3 1! 2").0.into_inner();
        assign_shared_sizes(&mut entries, |entry| {
            vec![("base".to_owned(), 100), (entry.id.clone(), 1)]
        });
        let sizes: Vec<_> = entries.iter().map(|entry| (&*entry.id, entry.size)).collect();
        assert_eq!(sizes, [("2", 1), ("3", 1), ("1!", 101)]);
    }
}
