//! Holds the room that victims are freeing, and starts each preemptor once its room is free.

use muster_model::{Slot, Timestamp};

use super::{Candidate, Round};
use crate::holdings::{Grip, Holding};
use crate::job::Job;

/// No reservation is ahead of a nomination.
const IGNORING_HOLDS: Timestamp = Timestamp(0);

impl<'c> Round<'c> {
    pub(super) fn serve_nominees(&mut self) {
        if self.records.nominees.is_empty() {
            return;
        }
        let nominees = self.valid_nominees();
        for (candidate, slots) in nominees.iter() {
            self.hold(*candidate, slots);
        }
        for (candidate, slots) in nominees {
            let shape = candidate.shape();
            let claim = candidate.claim();
            for (rank, slot) in slots.iter().enumerate() {
                self.nodes.release(shape, shape.role_of(rank), *slot);
            }
            self.quotas.release(claim);
            let free_slots = if !self.quotas.fit(claim).fits() {
                None
            } else if self.nodes.slots_fit(shape, slots, IGNORING_HOLDS) {
                Some(slots.to_vec())
            } else {
                self.nodes.fit(shape, 0, IGNORING_HOLDS)
            };
            self.grant(candidate, free_slots.as_deref().unwrap_or(slots), free_slots.is_some());
        }
    }

    fn hold(&mut self, candidate: Candidate<'c>, slots: &[Slot]) {
        self.nodes.take_gang(candidate.shape(), slots);
        self.quotas.charge(candidate.claim());
    }

    /// Returns the nominations that come true once all that is leaving has left.
    fn valid_nominees(&mut self) -> Vec<(Candidate<'c>, &'c [Slot])> {
        let records = self.records;
        let leaving = records.holdings.tiers(Grip::Leaving).flat_map(|(_, members)| members);
        let leaving: Vec<Holding> =
            leaving.filter_map(|(_, id)| records.jobs[&id.job].holding(id.part)).collect();
        let mark = self.nodes.mark();
        for holding in leaving.iter() {
            self.vacate(holding.id);
        }
        let mut valid = Vec::new();
        for id in &records.nominees {
            match self.check_nomination(&records.jobs[id]) {
                Some((candidate, slots)) => {
                    self.hold(candidate, slots);
                    valid.push((candidate, slots));
                }
                None => self.abandoned.push(*id),
            }
        }
        for (candidate, _) in valid.iter() {
            self.quotas.release(candidate.claim());
        }
        for holding in leaving.iter() {
            self.charge(holding.id);
        }
        self.nodes.undo(mark);
        valid
    }

    fn check_nomination(&mut self, job: &'c Job) -> Option<(Candidate<'c>, &'c [Slot])> {
        let waiter = job.waiter()?;
        let nomination = job.view.nomination.as_ref()?;
        let choice = waiter
            .claims
            .iter()
            .position(|claim| self.quotas.admission(claim).has_same_quota(&nomination.admission))?;
        let candidate = Candidate { job, waiter, choice };
        let slots = nomination.slots.as_slice();
        let is_valid = slots.len() == candidate.shape().size() as usize
            && self.quotas.fit(candidate.claim()).fits()
            && self.nodes.slots_fit(candidate.shape(), slots, IGNORING_HOLDS);
        is_valid.then_some((candidate, slots))
    }
}
