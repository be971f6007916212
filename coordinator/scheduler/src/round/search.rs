//! Finds the holdings that a job has to wait for or preempt.
//!
//! Reservations and preemptions ask the same question with different prices: which holdings are the
//! cheapest to release so that the job fits? A search ranks the nodes by the price of making room
//! for one replica, and releases holdings of the best nodes until the job fits. It takes in more
//! nodes only if that fails.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Millis, NodeId, RoleIndex, Slot, Timestamp};

use super::Round;
use crate::holdings::{Grip, Holding, HoldingId, Part, Resident, Tier, settle_in};
use crate::nodes::{FOREVER, Nodes, Shape};
use crate::quotas::QuotaClaim;

/// A search starts with at least this many nodes.
const MIN_SEARCHED_NODES: usize = 16;

/// By what factor a search that has failed takes in more nodes.
pub(super) const WIDENING: usize = 8;

/// How many looks at a holding cost as much as releasing one.
pub(super) const RELEASE_WORK: usize = 16;

/// The price of several holdings has the highest of their ranks, and the sum of their losses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Price {
    pub(super) rank: u64,
    pub(super) loss: u64,
}

impl Price {
    pub(super) fn plus(self, other: Self) -> Self {
        Self { rank: self.rank.max(other.rank), loss: self.loss.saturating_add(other.loss) }
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Offer {
    pub(super) price: Price,
    pub(super) holding: Holding,
}

impl Offer {
    /// Among equals, the latest job and its highest rank go first.
    pub(super) fn key(&self) -> (Price, Reverse<HoldingId>) {
        (self.price, Reverse(self.holding.id))
    }
}

/// The price of a holding, or `None` if it cannot be released.
pub(super) type Pricing<'p, 'c> = &'p dyn Fn(&Round<'c>, &Holding) -> Option<Price>;

impl<'c> Round<'c> {
    /// Returns those of `nodes` on which releases can make room for a replica, the cheapest first.
    /// If the gang requires one domain, the nodes of each domain stay together. Also returns the
    /// thousandths of GPUs that releases can free on these nodes.
    pub(super) fn rank_nodes(
        &mut self,
        shape: &Shape,
        nodes: Option<&BTreeSet<NodeId>>,
        pricing: Pricing<'_, 'c>,
    ) -> (Vec<NodeId>, u64) {
        let need = least_gpu_millis(shape);
        let has_role_without_gpus = gpu_millis_of_roles(shape).any(|need| need == 0);
        let by_node = &self.records.holdings.by_node;
        let mut ranked: Vec<(Price, NodeId)> = Vec::new();
        let mut offers: Vec<(Price, u64)> = Vec::new();
        let mut work = 0;

        let mut releasable = 0u64;
        let mut rank = |node: NodeId, residents: &[Resident]| {
            work += residents.len();
            offers.clear();
            let residents = residents.iter().chain(self.granted.get(&node).into_iter().flatten());
            offers.extend(residents.filter_map(|resident| {
                Some((pricing(self, &resident.holding)?, resident.gpu_millis))
            }));
            if !offers.is_empty() {
                let missing = need.saturating_sub(self.nodes.free_gpu_millis(node));
                let last_resort =
                    has_role_without_gpus.then_some(Price { rank: u64::MAX, loss: 0 });
                if let Some(price) = price_of_room(&mut offers, missing).or(last_resort) {
                    ranked.push((price, node));
                    releasable =
                        offers.iter().fold(releasable, |sum, (_, gpus)| sum.saturating_add(*gpus));
                }
            }
        };

        match nodes {
            Some(nodes) => nodes
                .iter()
                .for_each(|node| rank(*node, by_node.get(node).map_or(&[], Vec::as_slice))),
            None => by_node.iter().for_each(|(node, residents)| rank(*node, residents)),
        }

        self.work += work;
        ranked.sort_unstable();
        if shape.requires_domain() {
            self.group_by_domain(shape, &mut ranked);
        }

        (ranked.into_iter().map(|(_, node)| node).collect(), releasable)
    }

    /// Orders the domains by the price of as many of their cheapest nodes as the gang has replicas.
    fn group_by_domain(&mut self, shape: &Shape, ranked: &mut Vec<(Price, NodeId)>) {
        let mut domains: BTreeMap<Option<u32>, Vec<(Price, NodeId)>> = BTreeMap::new();
        for (price, node) in ranked.drain(..) {
            domains.entry(self.nodes.required_domain(shape, node)).or_default().push((price, node));
        }
        let mut domains: Vec<Vec<(Price, NodeId)>> = domains.into_values().collect();
        domains.sort_by_cached_key(|nodes| {
            let cheapest = nodes.iter().take(shape.size() as usize);
            cheapest.fold(Price::default(), |sum, (price, _)| sum.plus(*price))
        });
        ranked.extend(domains.into_iter().flatten());
    }

    /// The number of nodes with which a search starts.
    pub(super) fn first_width(shape: &Shape) -> usize {
        MIN_SEARCHED_NODES.max(shape.size() as usize * 5 / 4)
    }

    /// Lists the offers of the first `width` usable nodes, node by node and the cheapest of each
    /// first. Also returns whether further nodes are left.
    pub(super) fn offers_on(
        &mut self,
        shape: &Shape,
        ranked: &[NodeId],
        width: usize,
        pricing: Pricing<'_, 'c>,
    ) -> (Vec<Offer>, bool) {
        let mut offers = Vec::new();
        let mut seen = BTreeSet::new();
        let mut used = 0;
        for node in ranked {
            if used == width {
                return (offers, true);
            }
            if !self.nodes.can_use(shape, *node) {
                continue;
            }

            used += 1;
            let start = offers.len();
            let residents = [self.records.holdings.by_node.get(node), self.granted.get(node)];
            for &Resident { holding, .. } in residents.into_iter().flatten().flatten() {
                if let Some(price) = pricing(self, &holding)
                    && seen.insert(holding.id)
                {
                    offers.push(Offer { price, holding });
                }
            }

            offers[start..].sort_unstable_by_key(Offer::key);
        }

        (offers, false)
    }

    /// Makes the grants so far visible to searches.
    pub(super) fn list_grants(&mut self) {
        for (index, grant) in self.grants.iter().enumerate().skip(self.listed_grants) {
            let view = &grant.job.view;
            let assignment = &grant.claim.assignment;
            let grip =
                if view.settings.policy.preemptible { Grip::Preemptible } else { Grip::Firm };
            let holding = Holding {
                id: HoldingId { job: view.id, part: Part::Granted(index as u32) },
                tier: Tier { grip, queue: assignment.queue, priority: assignment.priority },
                since: self.now,
                end: grant.job.end(assignment, self.now),
                is_service: view.service_set().is_some(),
                saved: self.now,
                saves: false,
                waited: Millis(0),
                weight: 0,
            };
            for (role, slot) in &grant.replicas {
                let residents = self.granted.entry(slot.node).or_default();
                settle_in(residents, holding, grant.shape.gpu_millis(*role));
            }
        }
        self.listed_grants = self.grants.len();
    }

    /// The holdings that end at a known time, in that order.
    pub(crate) fn ends(&mut self) -> Vec<(Timestamp, HoldingId)> {
        self.list_grants();
        let residents = self.records.holdings.by_node.values().chain(self.granted.values());
        let ends = residents.flatten().map(|Resident { holding, .. }| {
            if self.is_leaving(holding) {
                (self.now, holding.id)
            } else {
                (holding.end.max(self.now), holding.id)
            }
        });
        let mut ends: Vec<_> = ends.filter(|(end, _)| *end < FOREVER).collect();
        ends.sort_unstable();
        ends.dedup();
        ends
    }

    /// What a holding takes from the quotas.
    pub(super) fn claim_of(&self, id: HoldingId) -> Option<Cow<'c, QuotaClaim>> {
        let records = self.records;
        let job = &records.jobs[&id.job];
        if let Part::Granted(index) = id.part {
            return Some(Cow::Owned(self.grants[index as usize].claim.clone()));
        }
        let held = job.held_by(id.part)?;
        let replicas = job.replicas(id.part);
        if replicas.len() == job.view.placed.len() {
            return Some(Cow::Borrowed(held));
        }
        let request = job.request(replicas.iter().map(|replica| replica.role));
        Some(Cow::Owned(match id.part {
            Part::Core => self.quotas.resized(held, &request),
            _ => self.quotas.part(held, &request),
        }))
    }

    /// Releases the slots and the quota of a holding. Undoing a mark restores only the slots;
    /// [`Self::charge`] restores the quota.
    pub(crate) fn vacate(&mut self, id: HoldingId) {
        self.change_slots(id, Nodes::release);
        self.discharge(id);
    }

    /// Reverses [`Self::vacate`].
    pub(super) fn occupy(&mut self, id: HoldingId) {
        self.change_slots(id, Nodes::take);
        self.charge(id);
    }

    pub(crate) fn charge(&mut self, id: HoldingId) {
        if let Some(claim) = self.claim_of(id) {
            self.quotas.charge(&claim);
        }
    }

    pub(super) fn discharge(&mut self, id: HoldingId) {
        self.work += RELEASE_WORK / 2;
        if let Some(claim) = self.claim_of(id) {
            self.quotas.release(&claim);
        }
    }

    pub(super) fn change_slots(
        &mut self,
        id: HoldingId,
        change: fn(&mut Nodes, &Shape, RoleIndex, Slot),
    ) {
        self.work += RELEASE_WORK / 2;
        if let Part::Granted(index) = id.part {
            let grant = &self.grants[index as usize];
            grant
                .replicas
                .iter()
                .for_each(|(role, slot)| change(self.nodes, grant.shape, *role, *slot));
        } else {
            let job = &self.records.jobs[&id.job];
            for replica in job.replicas(id.part) {
                change(self.nodes, &job.shape, replica.role, replica.slot);
            }
        }
    }
}

/// The thousandths of GPUs that the smallest replica with GPUs needs, or 0.
pub(super) fn least_gpu_millis(shape: &Shape) -> u64 {
    gpu_millis_of_roles(shape).filter(|need| *need > 0).min().unwrap_or(0)
}

fn gpu_millis_of_roles(shape: &Shape) -> impl Iterator<Item = u64> {
    let roles = (0..shape.roles().len()).filter(|role| shape.roles()[*role].replicas > 0);
    roles.map(|role| shape.gpu_millis(RoleIndex(role)))
}

/// The price of the cheapest offers that free the missing thousandths of GPUs. If none are missing,
/// something else is, and the cheapest offer stands for it.
fn price_of_room(offers: &mut [(Price, u64)], mut missing: u64) -> Option<Price> {
    if missing == 0 {
        return offers.iter().map(|(price, _)| *price).min();
    }
    offers.sort_unstable();
    let single =
        offers.iter().find(|(_, gpu_millis)| *gpu_millis >= missing).map(|(price, _)| *price);
    let mut sum = Price::default();
    for (price, gpu_millis) in offers.iter().filter(|(_, gpu_millis)| *gpu_millis > 0) {
        sum = sum.plus(*price);
        missing = missing.saturating_sub(*gpu_millis);
        if missing == 0 {
            return Some(single.map_or(sum, |single| single.min(sum)));
        }
    }
    None
}
