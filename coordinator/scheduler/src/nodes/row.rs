//! The bookkeeping of one node.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_model::annotations::SPARE;
use muster_model::{NodeId, NodeView};

use super::Occupancy;
use super::gpu_models::GpuModel;
use super::room::{GPU, MILLIS_PER_GPU, Need, Room, SharedGpu};
use super::shape::Interner;

#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) id: NodeId,
    /// `None` if the node is unknown or removed. Replicas can still be counted on it.
    pub(super) view: Option<NodeView>,
    pub(super) is_open: bool,
    pub(super) is_spare: bool,
    pub(super) gpu_model: Option<GpuModel>,
    pub(super) room: Room,
    /// The room if nothing ran on the node.
    pub(super) empty: Room,
    /// The room under which the index lists the node.
    pub(super) indexed: Option<Arc<Room>>,
    pub(super) is_unindexed: bool,
    /// The sum of the requests, which may exceed the capacity. It is wide enough never to overflow.
    used: Vec<u128>,
    /// The used thousandths of each shared GPU.
    used_shares: BTreeMap<u16, u64>,
}

impl Row {
    pub(super) fn new(id: NodeId) -> Self {
        Self { id, ..Self::default() }
    }

    pub(super) fn is_unused(&self) -> bool {
        self.view.is_none() && self.room.replicas == 0
    }

    pub(super) fn set_view(
        &mut self,
        view: Option<NodeView>,
        capacity: Vec<u64>,
        names: &Interner,
    ) {
        self.is_open = view.as_ref().is_some_and(|view| view.closed().is_none());
        self.is_spare = view.iter().flat_map(|view| &view.taints).any(|taint| taint.key == SPARE);
        self.view = view;
        let is_device = |index: &usize| capacity[*index] > 0 && names.name(*index).is_extended();
        let devices = (0..capacity.len()).filter(is_device).collect();
        self.empty = Room { free: capacity.clone(), capacity, devices, ..Room::default() };
        self.empty.update_largest_block();
        let holds = std::mem::take(&mut self.room.holds);
        self.room = Room { replicas: self.room.replicas, holds, ..self.empty.clone() };
        (0..self.room.free.len()).for_each(|resource| self.update_free(resource));
        self.update_gpus();
    }

    /// Whether the node has or uses a resource.
    pub(super) fn refers_to(&self, resource: usize) -> bool {
        self.room.capacity.get(resource).is_some_and(|amount| *amount > 0)
            || self.used.get(resource).is_some_and(|amount| *amount > 0)
    }

    pub(super) fn change(&mut self, need: &Need, shared_gpu: Option<u16>, step: Occupancy) {
        self.room.replicas = step.apply(self.room.replicas, 1);
        for (resource, amount) in &need.amounts {
            self.change_used(*resource, *amount, step);
        }
        match shared_gpu {
            _ if need.gpu_share == 0 => {}
            Some(number) => {
                let used = self.used_shares.entry(number).or_default();
                *used = step.apply(*used, need.gpu_share);
                if *used == 0 {
                    self.used_shares.remove(&number);
                }
            }
            // Nobody can join a share whose GPU has no number.
            None => self.change_used(GPU, 1, step),
        }
        if need.gpu_millis > 0 {
            self.update_gpus();
        }
    }

    fn change_used(&mut self, resource: usize, amount: u64, step: Occupancy) {
        if self.used.len() <= resource {
            self.used.resize(resource + 1, 0);
        }
        let used = &mut self.used[resource];
        *used = match step {
            Occupancy::Take => *used + u128::from(amount),
            Occupancy::Release => used.saturating_sub(amount.into()),
        };
        self.update_free(resource);
    }

    fn update_free(&mut self, resource: usize) {
        if let Some(capacity) = self.room.capacity.get(resource) {
            let used = self.used.get(resource).copied().unwrap_or(0);
            self.room.free[resource] = u128::from(*capacity).saturating_sub(used) as u64;
        }
    }

    fn update_gpus(&mut self) {
        if self.room.free.len() <= GPU {
            return;
        }
        self.update_free(GPU);
        let whole_left = self.room.free[GPU].checked_sub(self.used_shares.len() as u64);
        self.room.free[GPU] = whole_left.unwrap_or(0);
        self.room.shared.clear();
        self.room.shared.extend(self.used_shares.iter().map(|(number, used)| SharedGpu {
            number: *number,
            // After the loss of a GPU, any of the shared ones may be the one that is gone.
            left: if whole_left.is_some() { MILLIS_PER_GPU.saturating_sub(*used) } else { 0 },
        }));
        self.room.update_largest_block();
    }
}
