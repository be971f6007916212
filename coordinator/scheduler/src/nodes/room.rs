//! The free resources of one node, and how many replicas fit into them.

use std::borrow::Cow;

use muster_model::{Timestamp, UsageRate, WHOLE_GPU};

/// The positions of the resources that every dense vector of amounts has.
pub(super) const CPU: usize = 0;
pub(super) const MEMORY: usize = 1;
pub(super) const GPU: usize = 2;

/// The thousandths of a GPU.
pub(super) const MILLIS_PER_GPU: u64 = WHOLE_GPU as u64;

/// What one replica needs.
#[derive(Debug, Clone, Default)]
pub(super) struct Need {
    /// The non-zero amounts, by the position of the resource.
    pub(super) amounts: Vec<(usize, u64)>,
    pub(super) cpu: u64,
    pub(super) memory: u64,
    /// The thousandths of GPUs, whether they are whole or shared.
    pub(super) gpu_millis: u64,
    /// The thousandths of one shared GPU, or 0.
    pub(super) gpu_share: u64,
    pub(super) usage_rate: UsageRate,
}

/// The CPU and memory that are kept for each free GPU.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Headroom {
    pub(super) cpu: u64,
    pub(super) memory: u64,
}

/// What is free on a node. Nodes with equal rooms are equally good for any replica that they allow.
///
/// The index relies on the order of the first two fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Room {
    /// The most thousandths of GPUs that one replica can get.
    pub(super) largest_gpu_block: u64,
    /// The free amounts. A shared GPU is not free.
    pub(super) free: Vec<u64>,
    /// In the order of their numbers.
    pub(super) shared: Vec<SharedGpu>,
    pub(super) replicas: u64,
    pub(super) holds: Vec<Hold>,
    pub(super) capacity: Vec<u64>,
    /// The positions of the extended resources that the node has.
    pub(super) devices: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SharedGpu {
    pub(super) number: u16,
    /// The free thousandths.
    pub(super) left: u64,
}

/// Amounts that are kept from gangs that would run beyond `due`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hold {
    pub(super) due: Timestamp,
    pub(super) amounts: Vec<u64>,
}

impl Room {
    pub(super) fn amount(&self, resource: usize) -> u64 {
        self.free.get(resource).copied().unwrap_or(0)
    }

    pub(super) fn free_gpu_millis(&self) -> u64 {
        let shared: u64 = self.shared.iter().map(|gpu| gpu.left).sum();
        self.amount(GPU).saturating_mul(MILLIS_PER_GPU).saturating_add(shared)
    }

    /// Returns the room of a gang that would run until then.
    pub(super) fn until(&self, until: Timestamp) -> Cow<'_, Self> {
        let mut room = Cow::Borrowed(self);
        for hold in self.holds.iter().filter(|hold| hold.due < until) {
            let room = room.to_mut();
            for (free, held) in room.free.iter_mut().zip(&hold.amounts) {
                *free = free.saturating_sub(*held);
            }
            // The reservation may count on the end of the replicas that share a GPU.
            room.shared.iter_mut().for_each(|gpu| gpu.left = 0);
            room.update_largest_block();
        }
        room
    }

    /// Returns how many replicas fit.
    pub(super) fn count(&self, need: &Need, headroom: Headroom) -> u32 {
        let mut count = u64::from(u32::MAX);
        for (resource, amount) in &need.amounts {
            let free = self.amount(*resource);
            if free < *amount {
                return 0;
            }
            count = count.min(free / amount);
        }
        if let Some(per_gpu) = MILLIS_PER_GPU.checked_div(need.gpu_share) {
            let on_shared: u64 = self.shared.iter().map(|gpu| gpu.left / need.gpu_share).sum();
            count = count.min(self.amount(GPU).saturating_mul(per_gpu).saturating_add(on_shared));
        }
        if headroom != Headroom::default() {
            count = count
                .min(self.count_beside_headroom(need, CPU, headroom.cpu))
                .min(self.count_beside_headroom(need, MEMORY, headroom.memory));
        }
        count as u32
    }

    /// Returns how many replicas leave `per_gpu` of a resource for each GPU that stays free. A
    /// replica that needs no more than is kept for its own GPUs is never limited.
    pub(super) fn count_beside_headroom(&self, need: &Need, resource: usize, per_gpu: u64) -> u64 {
        let needed = if resource == CPU { need.cpu } else { need.memory };
        let scaled = |amount: u64| u128::from(amount) * u128::from(MILLIS_PER_GPU);
        let kept_for = |gpu_millis: u64| u128::from(per_gpu) * u128::from(gpu_millis);
        let excess = scaled(needed).saturating_sub(kept_for(need.gpu_millis));
        let spare = scaled(self.amount(resource)).saturating_sub(kept_for(self.free_gpu_millis()));
        spare.checked_div(excess).and_then(|count| count.try_into().ok()).unwrap_or(u64::MAX)
    }

    /// Subtracts the amounts of `count` replicas, except for their shares of a GPU.
    pub(super) fn subtract(&mut self, need: &Need, count: u32) {
        for (resource, amount) in &need.amounts {
            if let Some(free) = self.free.get_mut(*resource) {
                *free = free.saturating_sub(amount.saturating_mul(count.into()));
            }
        }
        self.replicas += u64::from(count);
        self.update_largest_block();
    }

    /// The shared GPUs that have room for a share, and a whole GPU under the first unused number.
    pub(super) fn gpus_for(&self, share: u64) -> impl Iterator<Item = SharedGpu> {
        let is_unused = |number: &u16| self.shared.iter().all(|gpu| gpu.number != *number);
        let unused = if self.amount(GPU) > 0 { (0..=u16::MAX).find(is_unused) } else { None };
        let whole = unused.map(|number| SharedGpu { number, left: MILLIS_PER_GPU });
        self.shared.iter().copied().chain(whole).filter(move |gpu| gpu.left >= share)
    }

    /// Subtracts a share from a GPU. Returns false and changes nothing if it does not fit.
    pub(super) fn subtract_share(&mut self, number: u16, share: u64) -> bool {
        match self.shared.binary_search_by_key(&number, |gpu| gpu.number) {
            Ok(index) if self.shared[index].left >= share => self.shared[index].left -= share,
            Err(index) if self.amount(GPU) > 0 && share <= MILLIS_PER_GPU => {
                self.free[GPU] -= 1;
                self.shared.insert(index, SharedGpu { number, left: MILLIS_PER_GPU - share });
            }
            _ => return false,
        }
        self.update_largest_block();
        true
    }

    pub(super) fn update_largest_block(&mut self) {
        self.largest_gpu_block = match self.amount(GPU) {
            0 => self.shared.iter().map(|gpu| gpu.left).max().unwrap_or(0),
            whole => whole.saturating_mul(MILLIS_PER_GPU),
        };
    }
}
