//! Scores the nodes on which a replica fits.
//!
//! The score follows fragmentation gradient descent (Weng et al., USENIX ATC 2023): a replica goes
//! where it least increases the amount of GPU that the cluster's typical replicas cannot use.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_model::NodeId;

use super::Occupancy;
use super::room::{CPU, GPU, MEMORY, MILLIS_PER_GPU, Need, Room};

/// Limit for the requests that count as typical.
const MAX_TYPICAL_REQUESTS: usize = 64;

/// The typical requests are chosen again once this fraction of the replicas has changed.
const REFRESH_DIVISOR: u64 = 16;

/// The weight of GPUs that replicas of a typical request would leave without CPU or memory if they
/// filled a node. The paper's measure only notices them once not even one more replica fits.
const STRANDED_WEIGHT: f64 = 0.25;

/// How well a node suits some replicas. The lowest score is best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Score {
    /// Whether the gang has no replica on the node yet.
    is_new: bool,
    /// Whether the node has free devices that the replicas do not need.
    blocks_devices: bool,
    added_fragmentation: i128,
    idle_devices: u64,
    /// The sum of the thousandths of each requested resource that stay free.
    left_over: u64,
    replicas: u64,
    node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    gpu_millis: u64,
    cpu: u64,
    memory: u64,
}

/// The requests of the replicas that hold GPUs.
#[derive(Debug, Default)]
pub(super) struct Workload {
    counts: BTreeMap<Request, u64>,
    replicas: u64,
    changes: u64,
    typical: Vec<Typical>,
}

/// One of the most frequent requests.
#[derive(Debug)]
struct Typical {
    request: Request,
    count: u64,
    /// The thousandths of GPUs that one unit of CPU or memory is enough for.
    gpu_per_cpu: Option<f64>,
    gpu_per_byte: Option<f64>,
}

impl Workload {
    pub(super) fn count(&mut self, need: &Need, step: Occupancy) {
        if need.gpu_millis == 0 {
            return;
        }
        let request = Request { gpu_millis: need.gpu_millis, cpu: need.cpu, memory: need.memory };
        let count = self.counts.entry(request).or_default();
        *count = step.apply(*count, 1);
        if *count == 0 {
            self.counts.remove(&request);
        }
        self.replicas = step.apply(self.replicas, 1);
        self.changes += 1;
    }

    pub(super) fn refresh(&mut self) {
        if self.changes <= self.replicas / REFRESH_DIVISOR {
            return;
        }
        self.changes = 0;
        self.typical = self.counts.iter().map(Typical::new).collect();
        self.typical.sort_by_key(|typical| Reverse(typical.count));
        self.typical.truncate(MAX_TYPICAL_REQUESTS);
    }

    /// Scores the change of a node's room by replicas with these needs.
    pub(super) fn score(&self, node: NodeId, before: &Room, after: &Room, is_new: bool) -> Score {
        let is_requested = |resource: usize| match resource {
            GPU => after.free_gpu_millis() < before.free_gpu_millis(),
            _ => after.amount(resource) < before.amount(resource),
        };
        let idle = before.devices.iter().filter(|device| !is_requested(**device));
        let idle_devices =
            idle.fold(0, |sum: u64, device| sum.saturating_add(before.amount(*device)));
        let left_over = |resource: usize| {
            let left = match resource {
                GPU => u128::from(after.free_gpu_millis()),
                _ => u128::from(after.free[resource]) * u128::from(MILLIS_PER_GPU),
            };
            (left / u128::from(after.capacity[resource].max(1))) as u64
        };
        Score {
            is_new,
            blocks_devices: idle_devices > 0,
            added_fragmentation: self.fragmentation(after) - self.fragmentation(before),
            idle_devices,
            left_over: (0..after.free.len()).filter(|r| is_requested(*r)).map(left_over).sum(),
            replicas: before.replicas,
            node,
        }
    }

    /// Subtracts `count` replicas that fit, and reports the shared GPU of each, if it has one.
    pub(super) fn add(
        &self,
        room: &mut Room,
        need: &Need,
        count: u32,
        mut on_gpu: impl FnMut(u16),
    ) {
        if need.gpu_share == 0 {
            return room.subtract(need, count);
        }
        for _ in 0..count {
            room.subtract(need, 1);
            if let Some(number) = self.best_gpu(room, need.gpu_share) {
                room.subtract_share(number, need.gpu_share);
                on_gpu(number);
            }
        }
    }

    fn best_gpu(&self, room: &Room, share: u64) -> Option<u16> {
        let mut gpus: Vec<_> = room.gpus_for(share).collect();
        gpus.sort_by_key(|gpu| gpu.left);
        gpus.dedup_by_key(|gpu| gpu.left);
        if let [only] = gpus[..] {
            return Some(only.number);
        }
        gpus.iter().map(|gpu| gpu.number).min_by_key(|number| {
            let mut after = room.clone();
            after.subtract_share(*number, share);
            self.fragmentation(&after)
        })
    }

    /// Sums, over the typical replicas, the free thousandths of GPUs that each could not use.
    fn fragmentation(&self, room: &Room) -> i128 {
        let free = room.free_gpu_millis();
        if free == 0 {
            return 0;
        }
        let weighted = |typical: &Typical| typical.unusable(room, free) * typical.count as f64;
        self.typical.iter().map(weighted).sum::<f64>() as i128
    }
}

impl Typical {
    fn new((request, count): (&Request, &u64)) -> Self {
        let per = |amount: u64| (amount > 0).then(|| request.gpu_millis as f64 / amount as f64);
        let gpu_per_cpu = per(request.cpu);
        let gpu_per_byte = per(request.memory);
        Self { request: *request, count: *count, gpu_per_cpu, gpu_per_byte }
    }

    /// Returns how many of the `free` thousandths of GPUs are of no use to such replicas.
    fn unusable(&self, room: &Room, free: u64) -> f64 {
        let request = &self.request;
        let cpu = room.amount(CPU);
        let memory = room.amount(MEMORY);
        if request.gpu_millis > room.largest_gpu_block
            || request.cpu > cpu
            || request.memory > memory
        {
            return free as f64;
        }
        let rests = room.shared.iter().map(|gpu| gpu.left);
        let too_small: u64 = rests.filter(|left| *left < request.gpu_millis).sum();
        let usable = (free - too_small) as f64;
        let fed_by =
            |amount: u64, ratio: Option<f64>| ratio.map_or(usable, |ratio| ratio * amount as f64);
        let fed = usable.min(fed_by(cpu, self.gpu_per_cpu)).min(fed_by(memory, self.gpu_per_byte));
        too_small as f64 + STRANDED_WEIGHT * (usable - fed)
    }
}
