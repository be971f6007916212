//! GPU allocation. The durable record is in the replicas' launch files; this is the combined
//! in-memory view.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::Topology;
use muster_shim::Failure;

use super::shared::Key;

#[derive(Debug, Default)]
pub(super) struct Devices {
    usable: Vec<u32>,
    topology: Topology,
    held: BTreeMap<Key, Vec<u32>>,
}

impl Devices {
    pub(super) fn new(usable: Vec<u32>, topology: Topology) -> Self {
        Self { usable, topology, held: BTreeMap::new() }
    }

    /// Allocates `count` devices to a replica, close to each other and to those of its gang.
    pub(super) fn allocate(&mut self, key: Key, count: usize) -> Result<Vec<u32>, Failure> {
        if let Some(held) = self.held.get(&key) {
            return Ok(held.clone());
        }
        let free = |index: &&u32| !self.held.values().any(|held| held.contains(index));
        let free: Vec<u32> = self.usable.iter().filter(free).copied().collect();
        let gang = self.held.iter().filter(|((id, _), _)| id.job == key.0.job);
        let near: Vec<u32> = gang.flat_map(|(_, held)| held).copied().collect();
        let allocated = self.topology.closest(&free, count, &near);
        if allocated.len() < count {
            let held: Vec<String> = self
                .held
                .iter()
                .filter(|(_, devices)| !devices.is_empty())
                .map(|((id, fence), devices)| {
                    format!("replica {id} {fence} holds {}", devices.len())
                })
                .collect();
            return Err(Failure::transient(format!(
                "it needs {count} GPUs, and {} of the node's {} are free ({})",
                allocated.len(),
                self.usable.len(),
                if held.is_empty() { "none is held".into() } else { held.join(", ") }
            )));
        }
        if count > 0 {
            self.held.insert(key, allocated.clone());
        }
        Ok(allocated)
    }

    /// Stops allocating the `lost` devices. Returns the number of remaining devices.
    pub(super) fn withdraw(&mut self, lost: &BTreeSet<u32>) -> usize {
        self.usable.retain(|index| !lost.contains(index));
        self.usable.len()
    }

    /// Records the devices that an adopted replica holds.
    pub(super) fn restore(&mut self, key: Key, devices: Vec<u32>) {
        if !devices.is_empty() {
            self.held.insert(key, devices);
        }
    }

    /// Returns the replicas that hold any of these devices.
    pub(super) fn holders(&self, devices: &BTreeSet<u32>) -> Vec<Key> {
        let holds = |held: &[u32]| held.iter().any(|index| devices.contains(index));
        self.held.iter().filter(|(_, held)| holds(held)).map(|(key, _)| *key).collect()
    }

    pub(super) fn held_by(&self, key: Key) -> Vec<u32> {
        self.held.get(&key).cloned().unwrap_or_default()
    }

    pub(super) fn free(&mut self, key: Key) {
        self.held.remove(&key);
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{Attempt, Fence, Generation, JobId, Rank, ReplicaId};

    use super::*;

    fn key(rank: u32) -> Key {
        let id = ReplicaId { job: JobId(1), rank: Rank(rank) };
        let fence = Fence { attempt: Attempt(1), generation: Generation(1) };
        (id, fence)
    }

    #[test]
    fn no_device_is_given_twice() {
        let mut devices = Devices::new(vec![0, 1, 2, 3], Topology::default());
        assert_eq!(devices.allocate(key(0), 2), Ok(vec![0, 1]));
        assert_eq!(devices.allocate(key(0), 2), Ok(vec![0, 1]));
        assert_eq!(devices.allocate(key(1), 1), Ok(vec![2]));
        let refused = devices.allocate(key(2), 2).unwrap_err();
        assert!(refused.reason.contains("1 of the node's 4"), "{}", refused.reason);
        assert!(refused.reason.contains("1/0 a1g1 holds 2"), "{}", refused.reason);
        devices.free(key(0));
        assert_eq!(devices.allocate(key(2), 3), Ok(vec![0, 1, 3]));
        devices.free(key(2));
        assert_eq!(devices.withdraw(&[1].into()), 3);
        assert_eq!(devices.allocate(key(3), 2), Ok(vec![0, 3]));
    }

    #[test]
    fn restored_devices_are_not_allocated_again() {
        let mut devices = Devices::new(vec![0, 1], Topology::default());
        devices.restore(key(0), vec![1]);
        assert_eq!(devices.allocate(key(1), 1), Ok(vec![0]));
        assert!(devices.allocate(key(2), 1).is_err());
        assert_eq!(devices.allocate(key(2), 0), Ok(vec![]));
    }
}
