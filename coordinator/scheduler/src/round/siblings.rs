//! Spreads the replicas of a service over nodes, so that it survives the loss of one.

use muster_model::{NodeId, Slot, Timestamp};

use super::{Candidate, Round};
use crate::job::{Job, gpu_millis};

/// How many nodes with siblings a replica passes over before it joins one.
const MAX_SKIPPED_NODES: usize = 8;

impl<'c> Round<'c> {
    /// Returns other slots for a replica of a service if `slots` are on a node that has one of its
    /// set. A replica with GPUs does not take an empty node for this, because gangs need whole
    /// nodes.
    pub(super) fn avoid_siblings(
        &mut self,
        candidate: Candidate<'c>,
        slots: Vec<Slot>,
    ) -> Vec<Slot> {
        let Some(set) = candidate.job.view.service_set() else { return slots };
        self.list_grants();
        let shape = candidate.shape();
        let until = self.until(candidate);
        let mark = self.nodes.mark();
        let mut tried = Some(slots.clone());
        let mut found = None;
        for _ in 0..=MAX_SKIPPED_NODES {
            let Some(node) = tried.iter().flatten().next().map(|slot| slot.node) else { break };
            if !self.jobs_on(node).any(|job| job.view.service_set() == Some(set)) {
                let is_acceptable = gpu_millis(shape) == 0 || self.jobs_on(node).next().is_some();
                found = if is_acceptable { tried } else { None };
                break;
            }
            let free = self.nodes.free(node);
            self.nodes.withhold(node, &free, Timestamp(0));
            tried = self.nodes.fit(shape, 0, until);
        }
        self.nodes.undo(mark);
        found.unwrap_or(slots)
    }

    fn jobs_on(&self, node: NodeId) -> impl Iterator<Item = &Job> {
        let residents = [self.records.holdings.by_node.get(&node), self.granted.get(&node)];
        let residents = residents.into_iter().flatten().flatten();
        residents.map(|resident| &*self.records.jobs[&resident.holding.id.job])
    }
}
