//! Tracks the free resources of nodes during planning, and scores the nodes.

use std::cmp::Reverse;

use muster_model::{GangView, NodeId, NodeView, Resources, RoleView, View};

/// A node with its free resources.
#[derive(Debug, Clone)]
pub(crate) struct Candidate<'a> {
    pub(crate) node: &'a NodeView,
    pub(crate) free: Resources,
    pub(crate) replicas: u32,
}

/// How well a node suits a role; the lowest score is best.
pub(crate) type Score = (Reverse<bool>, u64, u64, u32, NodeId);

/// All schedulable nodes with their free resources.
pub(crate) fn schedulable(view: &View) -> Vec<Candidate<'_>> {
    let nodes = view.nodes.iter().filter(|node| node.closed().is_none());
    nodes.map(|node| Candidate { node, free: node.free.clone(), replicas: node.replicas }).collect()
}

/// All nodes as if nothing ran on them.
pub(crate) fn all_empty(view: &View) -> Vec<Candidate<'_>> {
    let nodes = view.nodes.iter();
    nodes.map(|node| Candidate { node, free: node.capacity.clone(), replicas: 0 }).collect()
}

impl Candidate<'_> {
    /// Whether the node's labels and taints allow the role.
    pub(crate) fn matches(&self, role: &RoleView) -> bool {
        role.rules.obstacle(self.node.facts()).is_none()
    }

    /// Whether any replica of a gang would fit if the node were empty.
    pub(crate) fn could_hold(&self, gang: &GangView) -> bool {
        let capacity = &self.node.capacity;
        let mut roles = gang.roles.iter().filter(|role| role.replicas > 0 && self.matches(role));
        roles.any(|role| role.request.iter().all(|(name, amount)| capacity.get(name) >= amount))
    }

    /// Whether to use the node only if nothing else fits (`PreferNoSchedule`).
    pub(crate) fn is_last_resort(&self, role: &RoleView) -> bool {
        role.rules.avoids(&self.node.taints)
    }

    /// Whether a request fits the free resources, regardless of labels and taints.
    pub(crate) fn fits(&self, request: &Resources) -> bool {
        request.iter().all(|(name, amount)| self.free.get(name) >= amount)
    }

    /// Returns how many replicas of a role fit now.
    pub(crate) fn count(&self, role: &RoleView) -> u32 {
        if !self.matches(role) {
            return 0;
        }
        let per_resource = role.request.iter().map(|(name, amount)| self.free.get(name) / amount);
        per_resource.min().map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Scores this node for `count` replicas of a role. A node where the gang already has replicas
    /// (`is_used`) is best. Next come nodes without devices that the role does not need, so that
    /// GPUs are not blocked by gangs that do not use them; then those with the least resources left
    /// over; then those with the fewest replicas.
    pub(crate) fn score(&self, role: &RoleView, count: u32, is_used: bool) -> Score {
        let mut left_permille = 0;
        let mut idle_devices = 0;
        for (name, free) in self.free.iter() {
            let requested = role.request.get(name);
            if requested == 0 {
                idle_devices += if name.is_extended() { free } else { 0 };
            } else {
                let remaining = free.saturating_sub(requested.saturating_mul(u64::from(count)));
                let capacity = self.node.capacity.get(name).max(1);
                left_permille += u64::try_from(u128::from(remaining) * 1000 / u128::from(capacity))
                    .unwrap_or(u64::MAX);
            }
        }
        (Reverse(is_used), idle_devices, left_permille, self.replicas, self.node.id)
    }

    /// Reserves resources for `count` replicas.
    pub(crate) fn reserve(&mut self, request: &Resources, count: u32) {
        for _ in 0..count {
            self.free = self.free.saturating_sub(request);
        }
        self.replicas = self.replicas.saturating_add(count);
    }
}
