//! A map for numeric ids that a round looks up very often.

#![expect(clippy::disallowed_types, reason = "the hash is fixed, and iteration is sorted by id")]

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Index;

/// Behaves like a `BTreeMap`, but a look-up takes constant time, and iteration has to sort. Muster
/// assigns the ids, so nobody can choose them to collide.
#[derive(Debug)]
pub(crate) struct IdMap<K, V>(HashMap<K, V, BuildHasherDefault<IdHasher>>);

impl<K: Copy + Ord + Hash, V> IdMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, id: &K) -> Option<&V> {
        self.0.get(id)
    }

    pub(crate) fn contains_key(&self, id: &K) -> bool {
        self.0.contains_key(id)
    }

    pub(crate) fn get_or_insert_with(&mut self, id: K, value: impl FnOnce() -> V) -> &mut V {
        self.0.entry(id).or_insert_with(value)
    }

    pub(crate) fn insert(&mut self, id: K, value: V) {
        self.0.insert(id, value);
    }

    pub(crate) fn remove(&mut self, id: &K) -> Option<V> {
        self.0.remove(id)
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The values in the order of their ids.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        let mut entries: Vec<(K, &V)> = self.0.iter().map(|(id, value)| (*id, value)).collect();
        entries.sort_unstable_by_key(|(id, _)| *id);
        entries.into_iter().map(|(_, value)| value)
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<K: Eq + Hash, V> Index<&K> for IdMap<K, V> {
    type Output = V;

    fn index(&self, id: &K) -> &V {
        &self.0[id]
    }
}

/// Fibonacci hashing, which takes one multiplication.
#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u32(&mut self, id: u32) {
        self.write_u64(u64::from(id));
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = (self.0 ^ id).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::IdMap;

    #[test]
    fn values_come_in_the_order_of_their_ids() {
        let mut map = IdMap::default();
        for id in (0..100u64).rev() {
            map.insert(id << 20, id);
        }
        assert!(map.values().copied().eq(0..100));
    }
}
