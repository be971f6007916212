//! GPU allocation. The durable record is in the replicas' launch files; this is the combined
//! in-memory view.

use std::collections::{BTreeMap, BTreeSet};

use muster_agent_core::launch::NodeFacts;
use muster_machine::GpuOffer;
use muster_model::{GpuVendor, ResourceName};
use muster_shim::Failure;

use super::shared::Key;

/// The indices of a replica's devices, by resource.
pub(super) type Allocation = BTreeMap<ResourceName, Vec<u32>>;

/// Which of the free devices a replica would rather have.
#[derive(Debug, Default)]
pub(super) struct Preference {
    /// Those that its user has named.
    pub(super) named: Vec<u32>,
    /// Those to avoid, because some program uses their memory.
    pub(super) busy: Vec<u32>,
}

#[derive(Debug, Default)]
pub(super) struct Devices {
    pub(super) offer: GpuOffer,
    /// The indices of `offer` before any were withdrawn.
    all_indices: BTreeMap<ResourceName, Vec<u32>>,
    held: BTreeMap<Key, Vec<u32>>,
    /// The numbers that the scheduler gave to the GPUs of replicas with a fraction of one.
    shared: BTreeMap<Key, u16>,
}

impl Devices {
    pub(super) fn new(offer: GpuOffer) -> Self {
        Self { all_indices: offer.indices.clone(), offer, ..Self::default() }
    }

    pub(super) fn set_offer(&mut self, offer: GpuOffer) {
        self.all_indices.clone_from(&offer.indices);
        self.offer = offer;
    }

    /// Allocates the `needed` number of devices of each resource to a replica, or none at all.
    pub(super) fn allocate(
        &mut self,
        key: Key,
        needed: &BTreeMap<ResourceName, usize>,
        preference: &Preference,
    ) -> Result<Allocation, Failure> {
        self.free(key);
        let mut allocation = Allocation::new();
        for (resource, count) in needed {
            allocation.insert(resource.clone(), self.choose(key, resource, *count, preference)?);
        }
        self.restore(key, allocation.values().flatten().copied().collect(), None);
        Ok(allocation)
    }

    /// Allocates the GPU that the replicas with this number share. The first of them takes a free
    /// one.
    pub(super) fn share(
        &mut self,
        key: Key,
        number: u16,
        preference: &Preference,
    ) -> Result<Allocation, Failure> {
        self.free(key);
        let resource = ResourceName::nvidia_gpu();
        let usable: &[u32] = self.offer.indices.get(&resource).map_or(&[], Vec::as_slice);
        let sharers = self.shared.iter().filter(|(_, other)| **other == number);
        let mut in_use = sharers.filter_map(|(sharer, _)| self.held.get(sharer)).flatten();
        let device = match in_use.find(|index| usable.contains(index)) {
            Some(index) => vec![*index],
            None => self.choose(key, &resource, 1, preference)?,
        };
        self.restore(key, device.clone(), Some(number));
        Ok([(resource, device)].into())
    }

    /// Allocates exactly these devices, and returns whether that was possible.
    pub(super) fn reclaim(&mut self, key: Key, devices: Vec<u32>, shared_gpu: Option<u16>) -> bool {
        self.free(key);
        let wanted = devices.iter().copied().collect();
        let holders = self.holders(&wanted);
        let is_possible = match shared_gpu {
            Some(number) => {
                let sharers = self.shared.iter().filter(|(_, other)| **other == number);
                sharers.map(|(sharer, _)| sharer).eq(&holders)
            }
            None => holders.is_empty(),
        };
        if is_possible {
            self.restore(key, devices, shared_gpu);
        }
        is_possible
    }

    /// Groups devices by their resource.
    pub(super) fn by_resource(&self, devices: &[u32]) -> Allocation {
        let mut allocation = Allocation::new();
        for (resource, indices) in &self.offer.indices {
            for device in devices.iter().filter(|device| indices.contains(device)) {
                allocation.entry(resource.clone()).or_default().push(*device);
            }
        }
        allocation
    }

    /// Chooses free devices that are close to each other and to those of the replica's gang.
    fn choose(
        &self,
        key: Key,
        resource: &ResourceName,
        count: usize,
        preference: &Preference,
    ) -> Result<Vec<u32>, Failure> {
        let usable: &[u32] = self.offer.indices.get(resource).map_or(&[], Vec::as_slice);
        let free = |index: &&u32| !self.held.values().any(|held| held.contains(index));
        let free: Vec<u32> = usable.iter().filter(free).copied().collect();
        let gang = self.held.iter().filter(|((id, _), _)| id.job == key.0.job);
        let near: Vec<u32> = gang.flat_map(|(_, held)| held).copied().collect();

        let named = free.iter().copied().filter(|index| preference.named.contains(index)).collect();
        let idle = free.iter().copied().filter(|index| !preference.busy.contains(index)).collect();
        for candidates in [&named, &idle, &free] {
            if candidates.len() >= count {
                return Ok(self.offer.topology.closest(candidates, count, &near));
            }
        }

        let held: Vec<String> = self
            .held
            .iter()
            .map(|((id, fence), devices)| format!("replica {id} {fence} holds {}", devices.len()))
            .collect();
        Err(Failure::transient(format!(
            "it needs {count} GPUs, and {} of the node's {} are free ({resource}; {})",
            free.len(),
            usable.len(),
            if held.is_empty() { "none is held".into() } else { held.join(", ") }
        )))
    }

    /// Allocates all devices but the `lost` ones from now on. Returns how many of each resource
    /// remain.
    pub(super) fn withdraw(&mut self, lost: &BTreeSet<u32>) -> BTreeMap<ResourceName, usize> {
        // CUDA does not count a lost card, so the indices after it shift.
        self.offer.needs_uuids = self.offer.vendor == GpuVendor::Nvidia;
        self.offer.indices.clone_from(&self.all_indices);
        for indices in self.offer.indices.values_mut() {
            indices.retain(|index| !lost.contains(index));
        }
        self.offer.indices.iter().map(|(name, indices)| (name.clone(), indices.len())).collect()
    }

    /// Returns `node` with the current facts about its GPUs.
    pub(super) fn describe(&self, node: &NodeFacts) -> NodeFacts {
        let offer = &self.offer;
        NodeFacts {
            // Withdrawn GPUs count, because they must stay hidden from replicas.
            has_gpus: !offer.indices.is_empty(),
            gpu_vendor: offer.vendor,
            slices: if offer.needs_uuids { offer.uuids.clone() } else { BTreeMap::new() },
            shows_single_slice: offer.shows_single_slice,
            ..node.clone()
        }
    }

    /// Records the devices that a replica holds.
    pub(super) fn restore(&mut self, key: Key, devices: Vec<u32>, shared_gpu: Option<u16>) {
        if !devices.is_empty() {
            self.held.insert(key, devices);
            self.shared.extend(shared_gpu.map(|number| (key, number)));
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
        self.shared.remove(&key);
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

    fn offering(indices: Vec<u32>) -> Devices {
        let indices = [(ResourceName::nvidia_gpu(), indices)].into();
        Devices::new(GpuOffer { indices, ..GpuOffer::default() })
    }

    fn allocate(devices: &mut Devices, rank: u32, count: usize) -> Result<Vec<u32>, Failure> {
        let allocation = devices.allocate(
            key(rank),
            &[(ResourceName::nvidia_gpu(), count)].into(),
            &Preference::default(),
        );
        Ok(allocation?.into_values().flatten().collect())
    }

    #[test]
    fn no_device_is_given_twice() {
        let mut devices = offering(vec![0, 1, 2, 3]);
        assert_eq!(allocate(&mut devices, 0, 2), Ok(vec![0, 1]));
        assert_eq!(allocate(&mut devices, 0, 2), Ok(vec![0, 1]));
        assert_eq!(allocate(&mut devices, 1, 1), Ok(vec![2]));
        let refused = allocate(&mut devices, 2, 2).unwrap_err();
        assert!(refused.reason.contains("1 of the node's 4"), "{}", refused.reason);
        assert!(refused.reason.contains("1/0 a1g1 holds 2"), "{}", refused.reason);
        devices.free(key(0));
        assert_eq!(allocate(&mut devices, 2, 3), Ok(vec![0, 1, 3]));
        devices.free(key(2));
        assert_eq!(devices.withdraw(&[1].into())[&ResourceName::nvidia_gpu()], 3);
        assert_eq!(allocate(&mut devices, 3, 2), Ok(vec![0, 3]));
        devices.withdraw(&BTreeSet::new());
        assert_eq!(allocate(&mut devices, 4, 1), Ok(vec![1]));
    }

    #[test]
    fn replicas_with_one_number_share_a_device_until_the_last_one_ends() {
        let mut devices = offering(vec![0, 1, 2]);
        let share = |devices: &mut Devices, rank, number| {
            devices.share(key(rank), number, &Preference::default()).unwrap()
                [&ResourceName::nvidia_gpu()]
                .clone()
        };
        devices.restore(key(0), vec![1], Some(7));
        assert_eq!(share(&mut devices, 1, 7), [1]);
        assert_eq!(share(&mut devices, 2, 0), [0]);
        devices.free(key(0));
        assert!(allocate(&mut devices, 3, 2).is_err());
        devices.withdraw(&[0].into());
        assert_eq!(share(&mut devices, 4, 0), [2], "a lost device is not shared");
        devices.free(key(1));
        assert_eq!(allocate(&mut devices, 3, 1), Ok(vec![1]));
    }

    #[test]
    fn a_standby_gets_its_devices_only_if_nobody_else_has_them() {
        let mut devices = offering(vec![0, 1, 2, 3]);
        devices.restore(key(0), vec![0], None);
        devices.restore(key(1), vec![1], Some(7));

        assert!(!devices.reclaim(key(2), vec![2, 0], None));
        assert!(!devices.reclaim(key(2), vec![1], Some(8)));
        assert!(!devices.reclaim(key(2), vec![2], Some(7)));
        assert!(devices.reclaim(key(2), vec![1], Some(7)));
        assert!(devices.reclaim(key(3), vec![3, 2], None));
        assert!(allocate(&mut devices, 4, 1).is_err());
    }

    #[test]
    fn restored_devices_are_not_allocated_again() {
        let mut devices = offering(vec![0, 1]);
        devices.restore(key(0), vec![1], None);
        assert_eq!(allocate(&mut devices, 1, 1), Ok(vec![0]));
        assert!(allocate(&mut devices, 2, 1).is_err());
        assert_eq!(allocate(&mut devices, 2, 0), Ok(vec![]));
    }
}
