//! Repairs gangs, and gives elastic gangs the room that no waiting job can use.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Action, Demand, PlacedReplica, Placement, Rank, RoleIndex, Slot, Timestamp};

use super::{Grant, Round, by_role};
use crate::holdings::{HoldingId, Part};
use crate::job::{Job, Need, Resize};
use crate::nodes::Repair;
use crate::quotas::{QuotaClaim, Request};

/// A placed gang with the slots of all its ranks.
pub(super) struct Resized<'c> {
    job: &'c Job,
    resize: &'c Resize,
    slots: Vec<Slot>,
    max_size: u32,
}

impl<'c> Round<'c> {
    /// Replaces the slots that gangs have lost, ahead of all waiting jobs. These gangs were
    /// admitted at that size, so the quotas are not asked again.
    pub(super) fn repair(&mut self) -> Vec<Resized<'c>> {
        let mut repaired = Vec::new();
        for (job, resize) in self.resizing() {
            let Demand::Repair { min_size, max_size, replaceable } = job.view.demand else {
                continue;
            };
            let kept = &job.view.placed;
            let former_size = replaceable.max(kept.len() as u32).max(min_size).min(max_size);
            let repair = Repair { kept, min_size, max_size: former_size, replaceable };
            let slots = self.nodes.repair(&resize.shape, &repair, Timestamp(0));
            match slots {
                Some(slots) if !resize.claim.assignment.is_draining => {
                    let kept = kept.iter().map(|replica| (replica.role, replica.slot));
                    self.grant_difference(job, resize, kept, &slots);
                    repaired.push(Resized { job, resize, slots, max_size });
                }
                _ => self
                    .actions
                    .push(Action::Requeue { job: job.view.id, attempt: job.view.attempt }),
            }
        }
        repaired
    }

    /// Returns what the gangs under repair will take from the quotas besides the slots that they
    /// keep.
    pub(super) fn claims_of_lost_slots(&self) -> Vec<QuotaClaim> {
        let mut claims = Vec::new();
        for (job, resize) in self.resizing() {
            let Demand::Repair { replaceable, .. } = job.view.demand else { continue };
            let kept: BTreeSet<Rank> = job.view.placed.iter().map(|replica| replica.rank).collect();
            let lost = (0..replaceable).filter(|rank| !kept.contains(&Rank(*rank)));
            let request = job.request(lost.map(|rank| resize.shape.role_of(rank as usize)));
            claims.push(self.quotas.part(&resize.claim, &request));
        }
        claims
    }

    fn resizing(&self) -> impl Iterator<Item = (&'c Job, &'c Resize)> + use<'c> {
        let records = self.records;
        records.resizing.iter().filter_map(|id| {
            let job: &Job = &records.jobs[id];
            if let Need::Resize(resize) = &job.need { Some((job, &**resize)) } else { None }
        })
    }

    /// Takes the slots that a gang does not have yet.
    fn grant_difference(
        &mut self,
        job: &'c Job,
        resize: &'c Resize,
        taken: impl Iterator<Item = (RoleIndex, Slot)>,
        slots: &[Slot],
    ) {
        let mut counts: BTreeMap<(RoleIndex, Slot), u32> = BTreeMap::new();
        taken.for_each(|replica| *counts.entry(replica).or_default() += 1);
        let mut replicas = by_role(&resize.shape, slots);
        replicas.retain(|replica| match counts.get_mut(replica) {
            Some(count @ 1..) => {
                *count -= 1;
                false
            }
            _ => true,
        });
        let request = job.request(replicas.iter().map(|(role, _)| *role));
        let claim = self.quotas.part(&resize.claim, &request);
        self.push_grant(Grant { job, shape: &resize.shape, claim, replicas, is_start: false });
    }

    /// Adds optional replicas, if every waiting job has had its turn, and completes the repairs.
    pub(super) fn enlarge(&mut self, repairs: Vec<Resized<'c>>, is_line_served: bool) {
        self.memory.growing.retain(|id| self.records.jobs.contains_key(id));
        for mut gang in repairs {
            if is_line_served {
                self.enlarge_placed(&mut gang);
            }
            let view = &gang.job.view;
            self.memory.growing.remove(&view.id);
            let admission = view.settings.admission.clone();
            self.actions.push(Action::Rebind(Placement {
                job: view.id,
                attempt: view.attempt,
                slots: gang.slots,
                admission: admission.unwrap_or_else(|| self.quotas.admission(&gang.resize.claim)),
            }));
        }

        if !is_line_served {
            return;
        }
        for index in 0..self.grants.len() {
            let Grant { job, is_start, .. } = self.grants[index];
            if is_start && job.view.optional > 0 && !job.is_array {
                self.enlarge_start(index);
            }
        }

        for (job, resize) in self.resizing() {
            let view = &job.view;
            let first_part = HoldingId { job: view.id, part: Part::Core };
            let is_victim =
                self.victims.range(first_part..).next().is_some_and(|id| id.job == view.id);
            if view.demand != Demand::Growth || is_victim || resize.claim.assignment.is_draining {
                continue;
            }
            let slots = view.placed.iter().map(|replica| replica.slot).collect();
            let max_size = job.shape.size().saturating_add(view.optional);
            if self.enlarge_placed(&mut Resized { job, resize, slots, max_size }) {
                self.memory.growing.insert(view.id);
                self.actions.push(Action::Grow { job: view.id, attempt: view.attempt });
            }
        }
    }

    /// Returns whether the gang has got further slots.
    fn enlarge_placed(&mut self, gang: &mut Resized<'c>) -> bool {
        let Resized { job, resize, .. } = *gang;
        let size = gang.slots.len() as u32;
        let extra = self.affordable(job, &resize.claim, gang.max_size.saturating_sub(size));
        if extra == 0 {
            return false;
        }
        self.reserve_for_blocked(None);
        let taken = by_role(&resize.shape, &gang.slots);
        let replica = |(rank, &(role, slot))| PlacedReplica {
            rank: Rank(rank),
            role,
            slot,
            since: self.now,
            is_releasing: false,
        };
        let kept: Vec<PlacedReplica> = (0..).zip(&taken).map(replica).collect();
        let repair = Repair { kept: &kept, min_size: size, max_size: size + extra, replaceable: 0 };
        // A gang that has stopped in order to grow has passed the reservations already. They now
        // count on none of its replicas, and refusing it would only make it stop again.
        let has_stopped_to_grow =
            job.view.demand != Demand::Growth && self.memory.growing.contains(&job.view.id);
        let end = job.end(&resize.claim.assignment, self.now);
        let until = if has_stopped_to_grow { Timestamp(0) } else { end };
        let larger = self.nodes.repair(&resize.shape, &repair, until);
        let Some(slots) = larger.filter(|slots| slots.len() > kept.len()) else { return false };
        self.grant_difference(job, resize, taken.into_iter(), &slots);
        gang.slots = slots;
        true
    }

    /// Places a gang that is starting again, with as many optional replicas as fit.
    fn enlarge_start(&mut self, index: usize) {
        let Grant { job, shape, ref claim, .. } = self.grants[index];
        let until = job.end(&claim.assignment, self.now);
        let extra = self.affordable(job, claim, job.view.optional);
        if extra == 0 {
            return;
        }
        self.reserve_for_blocked(None);
        let grant = &mut self.grants[index];
        grant.replicas.iter().for_each(|(role, slot)| self.nodes.release(shape, *role, *slot));
        let larger = self.nodes.fit(shape, extra, until);
        if let Some(slots) = larger.filter(|slots| slots.len() > grant.replicas.len()) {
            grant.replicas = by_role(shape, &slots);
            self.quotas.release(&grant.claim);
            let request = job.request(grant.replicas.iter().map(|(role, _)| *role));
            grant.claim = self.quotas.resized(&grant.claim, &request);
            self.quotas.charge(&grant.claim);
        }
        grant.replicas.iter().for_each(|(role, slot)| self.nodes.take(shape, *role, *slot));
    }

    /// How many of the wanted replicas of the last role the quotas allow beside the charged claim.
    fn affordable(&self, job: &Job, claim: &QuotaClaim, wanted: u32) -> u32 {
        let Some(role) = job.shape.roles().last() else { return 0 };
        let index = RoleIndex(job.shape.roles().len() - 1);
        let mut low = 0;
        let mut high = wanted;
        while low < high {
            let count = low + (high - low).div_ceil(2);
            let part = self.quotas.part(claim, &Request::default().with(index, role, count));
            if self.quotas.fit(&part).fits() {
                low = count;
            } else {
                high = count - 1;
            }
        }
        low
    }
}
