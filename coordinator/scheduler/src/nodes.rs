//! The nodes of the cluster and what is free on them. This module decides where a gang goes; it
//! knows nothing of jobs, queues or the order in which gangs are tried.
//!
//! Taking and releasing a slot only updates one node. The indexes catch up at the next query, so a
//! trial that releases many jobs and is then undone costs little.

mod domains;
mod eligibility;
mod explain;
mod fit;
mod gpu_models;
mod index;
mod repair;
mod room;
mod row;
mod score;
mod shape;
mod tally;
#[cfg(test)]
mod tests;
mod trial;

use std::collections::BTreeMap;

use muster_model::{
    NodeId, NodeRules, NodeView, ResourceName, Resources, RoleIndex, RoleView, Slot, Timestamp,
    TopologyRequest,
};

use self::domains::DomainCache;
use self::eligibility::Eligibility;
use self::gpu_models::GpuModels;
use self::index::RoomIndex;
pub use self::repair::Repair;
use self::room::{Headroom, Hold};
use self::row::Row;
use self::score::Workload;
use self::shape::Interner;
pub use self::shape::Shape;
use self::tally::Tally;
use self::trial::{Basis, Trial};
use crate::id_map::IdMap;

/// The end of a job without a time limit. Every hold applies to such a job.
pub const FOREVER: Timestamp = Timestamp(u64::MAX);

/// Limit for the cached answers of [`Nodes::could_fit_empty`].
const MAX_CACHED_SHAPES: usize = 65_536;

/// All nodes, with their free resources.
///
/// Queries take the time `until` which the gang would run. A hold applies if it is due earlier.
#[derive(Debug, Default)]
pub struct Nodes {
    rows: Vec<Row>,
    row_of: IdMap<NodeId, usize>,
    unused_rows: Vec<usize>,
    /// The open nodes by their free resources, except for the changes in `unindexed`.
    by_free: RoomIndex,
    unindexed: Vec<usize>,
    /// The open nodes by their capacity.
    by_capacity: RoomIndex,
    headroom: Headroom,
    interner: Interner,
    workload: Workload,
    eligibility: Eligibility,
    domains: DomainCache,
    gpu_models: GpuModels,
    tally: Option<Tally>,
    fits_empty: IdMap<u64, bool>,
    /// The changes since the first open mark.
    journal: Vec<Change>,
    open_marks: usize,
}

/// A state to which [`Nodes::undo`] returns. Marks are closed in the reverse order of their
/// creation.
#[derive(Debug)]
#[must_use]
pub struct Mark {
    changes: usize,
    outer_marks: usize,
}

#[derive(Debug)]
enum Change {
    Replica { row: usize, shape: Shape, role: RoleIndex, shared_gpu: Option<u16>, step: Occupancy },
    Hold { row: usize },
}

/// Whether a replica comes or goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Occupancy {
    Take,
    Release,
}

impl Occupancy {
    fn apply(self, total: u64, amount: u64) -> u64 {
        match self {
            Self::Take => total.saturating_add(amount),
            Self::Release => total.saturating_sub(amount),
        }
    }

    fn reversed(self) -> Self {
        match self {
            Self::Take => Self::Release,
            Self::Release => Self::Take,
        }
    }
}

impl Nodes {
    /// Adds or updates a node.
    pub fn set_node(&mut self, node: NodeView) {
        let row = self.row_for(node.id);
        if self.rows[row].view.as_ref() != Some(&node) {
            self.set_view(row, Some(node));
        }
    }

    /// Whether [`Self::set_node`] would change nothing.
    pub(crate) fn has_node(&self, node: &NodeView) -> bool {
        self.row_of.get(&node.id).is_some_and(|row| self.rows[*row].view.as_ref() == Some(node))
    }

    /// Removes a node. Slots on it can still be released.
    pub fn remove_node(&mut self, id: NodeId) {
        if let Some(row) = self.row_of.get(&id).copied() {
            self.set_view(row, None);
            self.recycle(row);
        }
    }

    /// Sets the CPU and memory that are kept for each free GPU.
    pub fn set_headroom(&mut self, per_gpu: &Resources) {
        let headroom = Headroom {
            cpu: per_gpu.get(&ResourceName::cpu()),
            memory: per_gpu.get(&ResourceName::memory()),
        };
        if self.headroom != headroom {
            self.headroom = headroom;
            self.tally = None;
            self.fits_empty.clear();
        }
    }

    /// Returns the shape of a gang. `topology` is a request that all roles share.
    pub fn shape(&mut self, roles: &[RoleView], topology: Option<&TopologyRequest>) -> Shape {
        self.interner.shape(roles.to_vec(), topology.cloned(), Vec::new(), &self.rows)
    }

    /// Returns `shape` with the node selector and the tolerations of a flavor, and with the levels
    /// of its topology from the top down. Both shapes take and release the same resources.
    pub fn with_flavor(&mut self, shape: &Shape, rules: &NodeRules, levels: &[String]) -> Shape {
        if levels.is_empty() && *rules == NodeRules::default() {
            return shape.clone();
        }
        let mut roles = shape.roles().to_vec();
        for role in &mut roles {
            role.rules.tolerations.extend(rules.tolerations.iter().cloned());
            for (key, value) in &rules.selector {
                if role.rules.selector.entry(key.clone()).or_insert_with(|| value.clone()) != value
                {
                    // No node has two values of one label, and no node matches an empty affinity.
                    role.rules.affinity = Some(Vec::new());
                }
            }
        }
        self.interner.shape(roles, shape.topology().cloned(), levels.to_vec(), &self.rows)
    }

    /// Counts a replica on a node, even if the node is unknown or has no room for it.
    pub fn take(&mut self, shape: &Shape, role: RoleIndex, slot: Slot) {
        self.change(shape, role, slot, Occupancy::Take);
    }

    /// Reverses [`Self::take`].
    pub fn release(&mut self, shape: &Shape, role: RoleIndex, slot: Slot) {
        self.change(shape, role, slot, Occupancy::Release);
    }

    /// Takes the slots of all ranks of a gang.
    pub fn take_gang(&mut self, shape: &Shape, slots: &[Slot]) {
        for (rank, slot) in slots.iter().enumerate() {
            self.take(shape, shape.role_of(rank), *slot);
        }
    }

    /// Keeps resources of a node from gangs that would run beyond `due`, until the enclosing mark
    /// is undone. Such gangs do not join the node's shared GPUs either.
    pub fn withhold(&mut self, node: NodeId, amounts: &Resources, due: Timestamp) {
        debug_assert!(self.open_marks > 0, "only undo ends a hold");
        let row = self.row_for(node);
        let amounts = self.interner.dense(amounts);
        self.rows[row].room.holds.push(Hold { due, amounts });
        self.journal.push(Change::Hold { row });
        self.touch(row);
    }

    /// Whether any resources are withheld.
    pub fn has_holds(&self) -> bool {
        self.journal.iter().any(|change| matches!(change, Change::Hold { .. }))
    }

    /// Starts to record changes.
    pub fn mark(&mut self) -> Mark {
        self.open_marks += 1;
        Mark { changes: self.journal.len(), outer_marks: self.open_marks - 1 }
    }

    /// Reverts every take, release and hold since the mark.
    pub fn undo(&mut self, mark: Mark) {
        self.open_marks = mark.outer_marks;
        while self.journal.len() > mark.changes
            && let Some(change) = self.journal.pop()
        {
            let row = match change {
                Change::Replica { row, shape, role, shared_gpu, step } => {
                    self.rows[row].change(shape.need(role.0), shared_gpu, step.reversed());
                    row
                }
                Change::Hold { row } => {
                    self.rows[row].room.holds.pop();
                    row
                }
            };
            self.touch(row);
        }
    }

    /// Closes a mark and keeps the changes. An enclosing mark can still revert them.
    pub fn keep(&mut self, mark: Mark) {
        self.open_marks = mark.outer_marks;
        if self.open_marks == 0 {
            for change in self.journal.drain(..) {
                if let Change::Replica { shape, role, step, .. } = change {
                    self.workload.count(shape.need(role.0), step);
                }
            }
        }
    }

    /// All known nodes.
    pub fn views(&self) -> impl Iterator<Item = &NodeView> {
        self.rows.iter().filter_map(|row| row.view.as_ref())
    }

    /// The labels of a node, if it is known.
    pub fn labels(&self, node: NodeId) -> Option<&BTreeMap<String, String>> {
        Some(&self.rows[*self.row_of.get(&node)?].view.as_ref()?.labels)
    }

    /// The free resources of a node, including those that are withheld.
    pub fn free(&self, node: NodeId) -> Resources {
        let free = self.row_of.get(&node).map(|row| self.rows[*row].room.free.as_slice());
        self.interner.named(free.unwrap_or_default())
    }

    /// The free thousandths of a node's GPUs.
    pub fn free_gpu_millis(&self, node: NodeId) -> u64 {
        self.row_of.get(&node).map_or(0, |row| self.rows[*row].room.free_gpu_millis())
    }

    /// The free thousandths of GPUs on all open nodes.
    pub fn total_free_gpu_millis(&mut self) -> u64 {
        self.reindex();
        self.by_free.gpu_millis()
    }

    /// The sum of the capacities of all open nodes.
    pub fn capacity(&self) -> Resources {
        self.interner.named(&self.by_capacity.capacity())
    }

    /// Returns the slot of each rank, with as many of the `optional` replicas as fit. Takes
    /// nothing.
    pub fn fit(&mut self, shape: &Shape, optional: u32, until: Timestamp) -> Option<Vec<Slot>> {
        let slots = self.fit_any_model(shape, optional, until)?;
        Some(self.on_one_model(shape, &slots, until).unwrap_or(slots))
    }

    fn fit_any_model(
        &mut self,
        shape: &Shape,
        optional: u32,
        until: Timestamp,
    ) -> Option<Vec<Slot>> {
        self.prepare(shape);
        self.reindex();
        Trial::new(self, shape, Basis::Now(until)).fit_most(optional)
    }

    /// Whether these very slots, in rank order, are allowed and free.
    pub fn slots_fit(&mut self, shape: &Shape, slots: &[Slot], until: Timestamp) -> bool {
        self.prepare(shape);
        let mut trial = Trial::new(self, shape, Basis::Now(until));
        trial.keeps_required_domains(slots)
            && slots
                .iter()
                .enumerate()
                .all(|(rank, slot)| trial.try_slot(shape.role_of(rank).0, *slot))
    }

    /// Whether the gang would fit into the open nodes if nothing ran on them.
    pub fn could_fit_empty(&mut self, shape: &Shape) -> bool {
        if let Some(fits) = self.fits_empty.get(&shape.id()) {
            return *fits;
        }
        self.prepare(shape);
        let fits = Trial::new(self, shape, Basis::EmptyOpen).has_room();
        if self.fits_empty.len() >= MAX_CACHED_SHAPES {
            self.fits_empty.clear();
        }
        self.fits_empty.insert(shape.id(), fits);
        fits
    }

    /// Whether some replica of the gang could run on a node if nothing else did.
    pub fn can_use(&mut self, shape: &Shape, node: NodeId) -> bool {
        let Some(row) = self.row_of.get(&node).map(|row| &self.rows[*row]) else { return false };
        let Some(view) = row.view.as_ref() else { return false };
        if !row.is_open {
            return false;
        }
        shape.roles().iter().enumerate().any(|(index, role)| {
            row.empty.count(shape.need(index), self.headroom) > 0
                && role.rules.obstacle(view.facts()).is_none()
        })
    }

    /// Identifies the domain of a node at the level that the gang, or else its largest role,
    /// requires.
    pub fn required_domain(&mut self, shape: &Shape, node: NodeId) -> Option<u32> {
        let labels = shape.roles_by_size().iter().find_map(|role| shape.outer_bound(*role))?;
        self.domains.prepare(labels, &self.rows);
        self.domains.get(labels).of(*self.row_of.get(&node)?)
    }

    fn change(&mut self, shape: &Shape, role: RoleIndex, slot: Slot, step: Occupancy) {
        let row = self.row_for(slot.node);
        let shared_gpu = slot.shared_gpu;
        self.rows[row].change(shape.need(role.0), shared_gpu, step);
        self.touch(row);
        if self.open_marks > 0 {
            let shape = shape.clone();
            self.journal.push(Change::Replica { row, shape, role, shared_gpu, step });
        } else {
            self.workload.count(shape.need(role.0), step);
            self.recycle(row);
        }
    }

    fn row_for(&mut self, id: NodeId) -> usize {
        *self.row_of.get_or_insert_with(id, || match self.unused_rows.pop() {
            Some(row) => {
                self.rows[row].id = id;
                row
            }
            None => {
                self.rows.push(Row::new(id));
                self.rows.len() - 1
            }
        })
    }

    /// Frees the row of a removed node once nothing refers to it.
    fn recycle(&mut self, row: usize) {
        if self.open_marks == 0 && self.rows[row].is_unused() {
            self.row_of.remove(&self.rows[row].id);
            self.unused_rows.push(row);
        }
    }

    fn set_view(&mut self, index: usize, view: Option<NodeView>) {
        let row = &mut self.rows[index];
        if row.view.as_ref().map(|old| &old.labels) != view.as_ref().map(|new| &new.labels) {
            self.domains.clear();
        }
        if let Some(room) = row.indexed.take() {
            self.by_free.remove(&room, row.id);
        }
        if row.is_open {
            self.by_capacity.remove(&row.empty, row.id);
        }
        let no_capacity = Resources::new();
        let capacity = view.as_ref().map_or(&no_capacity, |view| &view.capacity);
        let capacity = self.interner.dense(capacity);
        row.gpu_model = self.gpu_models.replace(row.gpu_model.take(), view.as_ref());
        row.set_view(view, capacity, &self.interner);
        if row.is_open {
            self.by_capacity.insert(&row.empty, row.id, index);
        }
        self.eligibility.forget(index);
        self.tally = None;
        self.fits_empty.clear();
        self.touch(index);
    }

    fn touch(&mut self, row: usize) {
        if !std::mem::replace(&mut self.rows[row].is_unindexed, true) {
            self.unindexed.push(row);
        }
        if self.tally.as_mut().is_some_and(|tally| !tally.note_change(row)) {
            self.tally = None;
        }
    }

    fn reindex(&mut self) {
        for index in self.unindexed.drain(..) {
            let row = &mut self.rows[index];
            row.is_unindexed = false;
            if !row.is_open || row.indexed.as_deref() == Some(&row.room) {
                continue;
            }
            if let Some(room) = row.indexed.take() {
                self.by_free.remove(&room, row.id);
            }
            row.indexed = Some(self.by_free.insert(&row.room, row.id, index));
        }
    }

    /// Fills the caches that a [`Trial`] of the shape reads.
    fn prepare(&mut self, shape: &Shape) {
        self.workload.refresh();
        self.eligibility.prepare(shape.roles(), self.rows.len());
        self.domains.trim();
        for levels in shape.hierarchies() {
            for depth in 1..=levels.len() {
                self.domains.prepare(&levels[..depth], &self.rows);
            }
        }
    }
}
