//! Groups nodes with equal rooms, in an order that lets a search skip those that are too full.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound;
use std::sync::Arc;

use muster_model::NodeId;

use super::room::{CPU, Need, Room};

/// The rows of the nodes that have one room.
pub(super) type Members = BTreeMap<NodeId, usize>;

#[derive(Debug, Default)]
pub(super) struct RoomIndex {
    groups: BTreeMap<Arc<Room>, Members>,
    gpu_millis: u128,
}

impl RoomIndex {
    /// Adds a node, and returns the index's copy of its room.
    pub(super) fn insert(&mut self, room: &Room, id: NodeId, row: usize) -> Arc<Room> {
        let known = self.groups.get_key_value(room).map(|(key, _)| Arc::clone(key));
        let key = known.unwrap_or_else(|| Arc::new(room.clone()));
        self.groups.entry(Arc::clone(&key)).or_default().insert(id, row);
        self.gpu_millis += u128::from(room.free_gpu_millis());
        key
    }

    pub(super) fn remove(&mut self, room: &Room, id: NodeId) {
        let Some(members) = self.groups.get_mut(room) else { return };
        if members.remove(&id).is_some() {
            self.gpu_millis -= u128::from(room.free_gpu_millis());
        }
        if members.is_empty() {
            self.groups.remove(room);
        }
    }

    pub(super) fn gpu_millis(&self) -> u64 {
        self.gpu_millis.try_into().unwrap_or(u64::MAX)
    }

    pub(super) fn capacity(&self) -> Vec<u64> {
        let mut sum: Vec<u64> = Vec::new();
        for (room, members) in &self.groups {
            sum.resize(sum.len().max(room.capacity.len()), 0);
            for (total, amount) in sum.iter_mut().zip(&room.capacity) {
                *total = total.saturating_add(amount.saturating_mul(members.len() as u64));
            }
        }
        sum
    }

    /// Lists the groups with enough GPUs and CPU for one replica, those with the fewest GPUs first.
    pub(super) fn search(&self, need: &Need) -> impl Iterator<Item = (&Room, &Members)> {
        let cpu = need.cpu;
        let mut lowest =
            Room { largest_gpu_block: need.gpu_millis, free: vec![cpu], ..Room::default() };
        let mut rest = self.starting_at(&lowest);
        std::iter::from_fn(move || {
            loop {
                let (room, members) = rest.next()?;
                if room.amount(CPU) >= cpu {
                    return Some((&**room, members));
                }
                lowest.largest_gpu_block = room.largest_gpu_block;
                rest = self.starting_at(&lowest);
            }
        })
    }

    fn starting_at(&self, lowest: &Room) -> Range<'_, Arc<Room>, Members> {
        self.groups.range::<Room, _>((Bound::Included(lowest), Bound::Unbounded))
    }
}
