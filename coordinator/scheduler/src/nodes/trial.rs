//! A tentative placement of one gang, which leaves the nodes unchanged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use muster_model::{NodeId, Slot, Timestamp};

use super::Nodes;
use super::eligibility::{Access, AccessTable};
use super::gpu_models::{GpuModel, uses_gpus};
use super::index::RoomIndex;
use super::room::{Headroom, Room};
use super::score::Score;
use super::shape::Shape;

/// The resources from which a trial starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Basis {
    /// What is free on the open nodes for a gang that runs until then.
    Now(Timestamp),
    /// The capacity of the open nodes.
    EmptyOpen,
    /// The capacity of all nodes.
    EmptyAll,
}

/// A node with room for a role.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) id: NodeId,
    pub(super) row: usize,
    /// How many replicas fit.
    pub(super) count: u32,
    pub(super) is_avoided: bool,
}

/// The rows that a search is limited to, if any.
pub(super) type Scope<'a> = Option<&'a [usize]>;

#[derive(Debug)]
pub(super) struct Trial<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) shape: &'a Shape,
    pub(super) basis: Basis,
    pub(super) headroom: Headroom,
    pub(super) ignores_topology: bool,
    pub(super) skips_avoided: bool,
    /// Whether each role may use only its preferred node.
    pub(super) only_preferred: bool,
    /// The only model that the roles with GPUs may use.
    pub(super) only_model: Option<&'a GpuModel>,
    /// The number of replicas to place of each role.
    pub(super) replicas: Vec<u32>,
    /// The rooms of the rows on which the gang has replicas.
    pub(super) changed: BTreeMap<usize, Room>,
    access: Vec<&'a AccessTable>,
}

impl<'a> Trial<'a> {
    /// Starts a trial of a shape for which the nodes have been prepared.
    pub(super) fn new(nodes: &'a Nodes, shape: &'a Shape, basis: Basis) -> Self {
        let roles = shape.roles().iter();
        Self {
            nodes,
            shape,
            basis,
            headroom: nodes.headroom,
            ignores_topology: false,
            skips_avoided: false,
            only_preferred: false,
            only_model: None,
            replicas: roles.clone().map(|role| role.replicas).collect(),
            changed: BTreeMap::new(),
            access: roles.map(|role| nodes.eligibility.table(&role.rules)).collect(),
        }
    }

    pub(super) fn room(&self, row: usize) -> Cow<'_, Room> {
        match (self.changed.get(&row), self.basis) {
            (Some(room), _) => Cow::Borrowed(room),
            (None, Basis::Now(until)) => self.nodes.rows[row].room.until(until),
            (None, _) => Cow::Borrowed(&self.nodes.rows[row].empty),
        }
    }

    /// What a node allows a role, regardless of free resources.
    pub(super) fn access(&self, role: usize, row: usize) -> Access {
        let node = &self.nodes.rows[row];
        let rules = &self.shape.roles()[role].rules;
        if self.only_preferred
            && node.view.as_ref().map(|view| view.name.as_str()) != rules.preferred_node.as_deref()
        {
            return Access::Forbidden;
        }
        if self.only_model.is_some()
            && node.gpu_model.as_ref() != self.only_model
            && uses_gpus(&self.shape.roles()[role])
        {
            return Access::Forbidden;
        }
        match self.access[role].get(row, || Access::of(rules, node.view.as_ref())) {
            _ if !node.is_open && self.basis != Basis::EmptyAll => Access::Forbidden,
            Access::Avoided if self.skips_avoided => Access::Forbidden,
            access => access,
        }
    }

    pub(super) fn candidate(&self, role: usize, row: usize) -> Option<Candidate> {
        let count = self.room(row).count(self.shape.need(role), self.headroom);
        self.allowed(role, row, count)
    }

    fn allowed(&self, role: usize, row: usize, count: u32) -> Option<Candidate> {
        let access = if count > 0 { self.access(role, row) } else { Access::Forbidden };
        let id = self.nodes.rows[row].id;
        let is_avoided = access == Access::Avoided;
        (access != Access::Forbidden).then_some(Candidate { id, row, count, is_avoided })
    }

    pub(super) fn index(&self) -> Option<&'a RoomIndex> {
        match self.basis {
            Basis::Now(_) => Some(&self.nodes.by_free),
            Basis::EmptyOpen => Some(&self.nodes.by_capacity),
            Basis::EmptyAll => None,
        }
    }

    /// Applies the holds to a room of the index.
    pub(super) fn indexed_room(&self, room: &'a Room) -> Cow<'a, Room> {
        match self.basis {
            Basis::Now(until) => room.until(until),
            Basis::EmptyOpen | Basis::EmptyAll => Cow::Borrowed(room),
        }
    }

    /// Lists the nodes with room for a role. Of nodes with equal rooms, `limit` are enough.
    pub(super) fn candidates(&self, role: usize, scope: Scope<'_>, limit: u32) -> Vec<Candidate> {
        let candidate = |row: &usize| self.candidate(role, *row);
        let index = match (scope, self.index()) {
            (Some(rows), _) => return rows.iter().filter_map(candidate).collect(),
            (None, None) => return self.nodes.row_of.values().filter_map(candidate).collect(),
            (None, Some(index)) => index,
        };
        let need = self.shape.need(role);
        let mut candidates: Vec<Candidate> = self.changed.keys().filter_map(candidate).collect();
        for (room, members) in index.search(need) {
            let count = self.indexed_room(room).count(need, self.headroom);
            let mut missing = if count > 0 { limit } else { 0 };
            for row in members.values() {
                if missing == 0 {
                    break;
                }
                if !self.changed.contains_key(row)
                    && let Some(candidate) = self.allowed(role, *row, count)
                {
                    missing -= u32::from(!candidate.is_avoided);
                    candidates.push(candidate);
                }
            }
        }
        candidates
    }

    pub(super) fn score(&self, role: usize, row: usize, count: u32) -> Score {
        let before = self.room(row);
        let mut after = Room::clone(&before);
        let workload = &self.nodes.workload;
        workload.add(&mut after, self.shape.need(role), count, |_| ());
        workload.score(self.nodes.rows[row].id, &before, &after, !self.changed.contains_key(&row))
    }

    /// Places replicas that fit on a node, and appends their slots.
    pub(super) fn place(&mut self, role: usize, row: usize, count: u32, slots: &mut Vec<Slot>) {
        let node = self.nodes.rows[row].id;
        let need = self.shape.need(role);
        let workload = &self.nodes.workload;
        workload.add(self.room_mut(row), need, count, |number| {
            slots.push(Slot { node, shared_gpu: Some(number) });
        });
        if need.gpu_share == 0 {
            slots.extend(std::iter::repeat_n(Slot::from(node), count as usize));
        }
    }

    /// Places one replica on a given slot, if that is allowed and free.
    pub(super) fn try_slot(&mut self, role: usize, slot: Slot) -> bool {
        let row = self.nodes.row_of.get(&slot.node).copied();
        let Some(row) = row.filter(|row| self.candidate(role, *row).is_some()) else {
            return false;
        };
        let need = self.shape.need(role);
        let room = self.room_mut(row);
        room.subtract(need, 1);
        need.gpu_share == 0
            || slot.shared_gpu.is_some_and(|number| room.subtract_share(number, need.gpu_share))
    }

    /// Whether the slots of all ranks lie in one domain wherever that is required.
    pub(super) fn keeps_required_domains(&self, slots: &[Slot]) -> bool {
        let shares_domain = |level: Option<&[String]>, role: Option<usize>| {
            let Some(level) = level else { return true };
            let domains = self.nodes.domains.get(level);
            let mut found = (slots.iter().enumerate())
                .filter(|(rank, _)| role.is_none_or(|role| self.shape.role_of(*rank).0 == role))
                .map(|(_, slot)| domains.of(*self.nodes.row_of.get(&slot.node)?));
            found.next().is_none_or(|first| first.is_some() && found.all(|other| other == first))
        };
        shares_domain(self.shape.layout().required(), None)
            && (0..self.replicas.len())
                .all(|role| shares_domain(self.shape.role_layout(role).required(), Some(role)))
    }

    fn room_mut(&mut self, row: usize) -> &mut Room {
        let unchanged = (!self.changed.contains_key(&row)).then(|| self.room(row).into_owned());
        self.changed.entry(row).or_insert_with(|| unchanged.unwrap_or_default())
    }
}
