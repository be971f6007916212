//! Selects the victims of a job from the offers of a search.
//!
//! Whether a holding gives way depends on the other victims: a borrower gives up only what it
//! borrows, and victims in the job's own queue can entitle it to reclaim. Greedy passes find the
//! victims in almost all cases. If they fail only because a holding did not give way, the sets of
//! offers are enumerated.

mod room;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use muster_model::{NodeId, PreemptionCause, Slot};

use super::Round;
use super::failures::Obstacle;
use super::grounds::Grounds;
use super::preempt::Search;
use super::search::{Offer, Price, RELEASE_WORK, least_gpu_millis};
use crate::holdings::HoldingId;
use crate::nodes::Nodes;

/// All sets of up to this many offers are tried. The problem contains subset sum, so a limit is
/// needed.
const MAX_OFFERS_FOR_ALL_SETS: usize = 12;
/// Among more offers, the enumeration ends after this much work.
const MAX_WORK_FOR_SETS: usize = 1024;
/// With more offers, the first step of the enumeration would use up that work.
const MAX_OFFERS_FOR_SETS: usize = MAX_WORK_FOR_SETS / RELEASE_WORK;

/// The slots that a job gets once the victims have left.
pub(super) struct Clearance {
    pub(super) slots: Vec<Slot>,
    pub(super) victims: Vec<(HoldingId, PreemptionCause)>,
    pub(super) price: Price,
    /// Whether several queues pay by their shares, which a lower price must not undo.
    is_balanced: bool,
}

struct Selection<'r, 'q, 'c> {
    round: &'r mut Round<'c>,
    search: Search<'q, 'c>,
    /// The offers that are released.
    victims: Vec<Offer>,
    /// Whether a rule has stood in the way of a pass. Otherwise no other set of victims would do.
    has_refusals: bool,
    /// The work of the round at which the enumeration ends.
    work_limit: usize,
}

impl<'c> Round<'c> {
    /// Finds the cheapest victims among offers that are listed node by node. Changes nothing.
    pub(super) fn cheapest_clearance(
        &mut self,
        search: Search<'_, 'c>,
        mut offers: Vec<Offer>,
    ) -> Option<Clearance> {
        let mark = self.nodes.mark();
        offers.retain(|offer| {
            let is_leaving = self.is_leaving(&offer.holding);
            if is_leaving {
                self.change_slots(offer.holding.id, Nodes::release);
            }
            !is_leaving
        });

        let victims = Vec::new();
        let mut selection =
            Selection { round: self, search, victims, has_refusals: false, work_limit: 0 };
        let mut best = selection.select(&offers);
        // Refusals can make a pass miss victims of a lower rank.
        while let Some(found) = best.as_ref().filter(|found| !found.is_balanced)
            && !found.victims.is_empty()
            && selection.round.quotas.config().has_queues()
        {
            offers.retain(|offer| offer.price.rank < found.price.rank);
            let Some(cheaper) = selection.select(&offers) else { break };
            best = Some(cheaper);
        }

        self.nodes.undo(mark);
        best
    }
}

impl Selection<'_, '_, '_> {
    fn select(&mut self, offers: &[Offer]) -> Option<Clearance> {
        if self.fits() {
            return self.settle();
        }

        self.has_refusals = false;
        let greedy = self.select_greedily(offers);
        if greedy.is_some() || !self.has_refusals || !self.round.quotas.config().has_queues() {
            return greedy;
        }

        let offers = &self.possible_victims(offers);
        if !self.could_fit(offers) {
            return None;
        }
        self.select_within_quota(offers)
            .or_else(|| self.trial(|selection| selection.release_by_size(offers)))
            .or_else(|| self.trial(|selection| selection.release_by_room(offers)))
            .or_else(|| self.select_from_all_sets(offers))
    }

    /// The offers that give way in the best case: after all nearer ones, and before all others.
    fn possible_victims(&mut self, offers: &[Offer]) -> Vec<Offer> {
        let mut by_distance: BTreeMap<usize, Vec<Offer>> = BTreeMap::new();
        for offer in offers {
            by_distance.entry(self.distance(offer)).or_default().push(*offer);
        }

        let mut possible = BTreeSet::new();
        for mut group in by_distance.into_values() {
            group.retain(|offer| self.cause(offer).is_some());
            for offer in group {
                self.round.discharge(offer.holding.id);
                possible.insert(offer.holding.id);
            }
        }
        for id in &possible {
            self.round.charge(*id);
        }
        offers.iter().filter(|offer| possible.contains(&offer.holding.id)).copied().collect()
    }

    /// Tries the offers node by node and by price, because either can be better.
    fn select_greedily(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let by_node = self.trial(|selection| selection.release_by_node(offers));
        let has_queues = self.round.quotas.config().has_queues();
        let is_hopeless = by_node.is_none() && !self.has_refusals;
        if is_hopeless || !has_queues && offers.is_sorted_by_key(Offer::key) {
            return by_node;
        }

        let by_price = self.trial(|selection| selection.release_by_price(offers));
        if by_price.as_ref().is_some_and(|found| found.is_balanced) {
            return by_price;
        }
        let by_node = by_node.map(|found| Clearance { is_balanced: false, ..found });
        by_price.into_iter().chain(by_node).min_by_key(|found| found.price)
    }

    /// Starts with as many victims of the job's own queue as bring it within the nominal quota.
    fn select_within_quota(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let claim = self.search.candidate.claim();
        let (mut own, mut others): (Vec<Offer>, Vec<Offer>) =
            offers.iter().partition(|offer| self.distance(offer) == 0);
        if own.is_empty() || others.is_empty() || !self.round.quotas.would_borrow(claim) {
            return None;
        }

        own.sort_unstable_by_key(Offer::key);
        self.trial(|selection| {
            for offer in own {
                if selection.round.quotas.would_borrow(claim) {
                    selection.try_release(offer);
                } else {
                    others.push(offer);
                }
            }
            selection.select_greedily(&others)
        })
    }

    fn select_from_all_sets(&mut self, offers: &[Offer]) -> Option<Clearance> {
        if offers.len() > MAX_OFFERS_FOR_SETS {
            return None;
        }

        let mut offers = offers.to_vec();
        offers.sort_by_cached_key(|offer| (self.distance(offer), offer.key()));
        let is_small = offers.len() <= MAX_OFFERS_FOR_ALL_SETS;
        self.work_limit = if is_small { usize::MAX } else { self.round.work + MAX_WORK_FOR_SETS };
        self.enumerate(&offers)
    }

    /// Adds each allowed subset of `offers`, which are sorted by distance, to the victims.
    fn enumerate(&mut self, offers: &[Offer]) -> Option<Clearance> {
        if self.fits() {
            return self.settle_by_price();
        }

        // Only a nearer victim can make an offer acceptable that is not acceptable now.
        let nearest = self.distance(offers.first()?);
        let mut offers = offers.to_vec();
        if !self.victims.is_empty() {
            offers.retain(|offer| self.distance(offer) > nearest || self.may_add(*offer));
        }

        for (index, offer) in offers.iter().enumerate() {
            if self.round.work > self.work_limit || !self.could_fit(&offers[index..]) {
                break;
            }
            if !self.may_add(*offer) {
                continue;
            }
            let found = self.trial(|selection| {
                selection.release(*offer);
                selection.enumerate(&offers[index + 1..])
            });
            if found.is_some() {
                return found;
            }
        }
        None
    }

    /// Whether the victims would still be allowed with one more, in any order.
    fn may_add(&mut self, offer: Offer) -> bool {
        if self.cause(&offer).is_some() {
            return true;
        }
        self.round.discharge(offer.holding.id);
        self.victims.push(offer);
        let is_allowed = self.causes().is_some();
        self.victims.pop();
        self.round.charge(offer.holding.id);
        is_allowed
    }

    /// Whether the job would fit if all of these offers were released too.
    fn could_fit(&mut self, offers: &[Offer]) -> bool {
        self.trial(|selection| {
            for offer in offers {
                selection.release(*offer);
            }
            selection.fits()
        })
    }

    fn release_by_node(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let need = least_gpu_millis(self.search.candidate.shape());
        let records = self.round.records;
        let node_of = |offer: &Offer| -> Option<NodeId> {
            let HoldingId { job, part } = offer.holding.id;
            Some(records.jobs[&job].replicas(part).first()?.slot.node)
        };

        for on_node in offers.chunk_by(|first, second| node_of(first) == node_of(second)) {
            let earlier = self.victims.len();
            for offer in on_node {
                if self.try_release(*offer) && self.fits() {
                    return self.settle_by_price();
                }
            }

            // Victims that make no room would only use up what their queue has to give back.
            let is_refused = self.victims.len() - earlier < on_node.len();
            let free = node_of(&on_node[0]).map(|node| self.round.nodes.free_gpu_millis(node));
            if is_refused && free < Some(need) {
                for offer in self.victims.drain(earlier..) {
                    self.round.occupy(offer.holding.id);
                }
            }
        }
        None
    }

    /// Each victim lowers its queue's share, which makes the other offers of that queue dearer.
    fn release_by_price(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let mut sorted = offers.to_vec();
        sorted.sort_unstable_by_key(Offer::key);
        let mut by_queue: BTreeMap<_, VecDeque<Offer>> = BTreeMap::new();
        for offer in sorted {
            by_queue.entry(offer.holding.tier.queue).or_default().push_back(offer);
        }

        let heads = by_queue.iter().map(|(queue, offers)| Reverse((offers[0].key(), *queue)));
        let mut heads: BinaryHeap<_> = heads.collect();
        while let Some(Reverse((_, queue))) = heads.pop() {
            let offers = by_queue.get_mut(&queue)?;
            if self.try_release(offers.pop_front()?) && self.fits() {
                return self.settle();
            }
            if let Some(&Offer { holding, .. }) = offers.front() {
                let rank = self.round.rank_of_tier(self.search.candidate, &holding.tier);
                let grounds = self.search.targets[&holding.tier].grounds;
                let price = self.round.price_of_victim(&holding, grounds, rank);
                heads.push(Reverse((Offer { price, holding }.key(), queue)));
            }
        }
        None
    }

    /// Takes the most from each borrower: its smallest holdings for as long as it borrows, and
    /// each larger one in place of the last.
    fn release_by_size(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let mut offers = offers.to_vec();
        offers.sort_by_cached_key(|offer| {
            (self.distance(offer), offer.holding.tier.queue, offer.holding.weight)
        });

        for offer in offers {
            if !self.try_release(offer) {
                let is_of_queue =
                    |last: &mut Offer| last.holding.tier.queue == offer.holding.tier.queue;
                let Some(last) = self.victims.pop_if(is_of_queue) else { continue };
                self.round.occupy(last.holding.id);
                if !self.try_release(offer) {
                    self.release(last);
                    continue;
                }
            }
            if self.fits() {
                return self.settle_by_price();
            }
        }
        None
    }

    fn settle_by_price(&mut self) -> Option<Clearance> {
        let released = self.victims.clone();
        self.victims.sort_unstable_by_key(Offer::key);
        let clearance = self.settle();
        self.victims = released;
        clearance
    }

    /// Turns victims with which the job fits into a clearance, without those that are not needed.
    fn settle(&mut self) -> Option<Clearance> {
        let released = self.victims.clone();
        let mark = self.round.nodes.mark();
        let spared = self.spare();
        let clearance = self.clearance();
        self.has_refusals |= clearance.is_none();

        self.round.nodes.undo(mark);
        for id in spared {
            self.round.discharge(id);
        }
        self.victims = released;
        clearance
    }

    /// Takes back the victims that are not needed, the last one first, and returns them.
    ///
    /// A victim is also needed if the job may stop a more distant one only because of it. That
    /// does not hold for a job that was preempted: such a victim could start again at once, make
    /// its queue a borrower, and so expose the job to the same preemption.
    fn spare(&mut self) -> Vec<HoldingId> {
        let was_preempted = self.search.candidate.waiter.assignment().was_preempted;
        let mut spared = Vec::new();
        loop {
            let farthest = self.victims.iter().map(|offer| self.distance(offer)).max();
            let spared_before = spared.len();
            let mut has_entitling_victims = false;
            for index in (0..self.victims.len()).rev() {
                let offer = self.victims.remove(index);
                self.round.occupy(offer.holding.id);
                let fits = self.fits();
                let entitles = fits
                    && !was_preempted
                    && Some(self.distance(&offer)) < farthest
                    && self.causes().is_none();
                has_entitling_victims |= entitles;
                if fits && !entitles {
                    spared.push(offer.holding.id);
                } else {
                    self.round.vacate(offer.holding.id);
                    self.victims.insert(index, offer);
                }
            }
            if !has_entitling_victims || spared.len() == spared_before {
                return spared;
            }
        }
    }

    fn clearance(&mut self) -> Option<Clearance> {
        let Search { candidate, targets, until, .. } = self.search;
        let is_by_policy = |offer: &Offer| targets[&offer.holding.tier].grounds == Grounds::Policy;
        if self.victims.iter().any(is_by_policy)
            && !self.round.quotas.may_have_victims(candidate.claim())
        {
            return None;
        }

        let victims = self.causes()?;
        let slots = self.round.nodes.fit(candidate.shape(), 0, until)?;
        if slots.iter().any(|slot| self.round.is_reserved(slot.node, until)) {
            return None;
        }

        let queue = candidate.waiter.assignment().queue;
        let queues = self.victims.iter().filter_map(|offer| offer.holding.tier.queue);
        let rivals: BTreeSet<_> = queues.filter(|other| Some(*other) != queue).collect();
        let is_balanced = rivals.len() > 1 && self.round.quotas.shares_fairly(queue);
        let price = self.victims.iter().fold(Price::default(), |sum, offer| sum.plus(offer.price));
        Some(Clearance { slots, victims, price, is_balanced })
    }

    /// Why each victim gives way, if there is an order in which all of them do.
    ///
    /// A victim can only entitle the job to more distant ones, and can only protect those at its
    /// own distance. So the nearest go first, and any that can be the last of its distance may be.
    fn causes(&mut self) -> Option<Vec<(HoldingId, PreemptionCause)>> {
        let mut open: Vec<(usize, Offer)> =
            self.victims.iter().map(|offer| (self.distance(offer), *offer)).collect();
        open.sort_by_key(|(distance, _)| *distance);

        let mut causes = Vec::new();
        let mut index = open.len();
        while index > 0 && open[index - 1].0 == open[open.len() - 1].0 {
            index -= 1;
            let (_, offer) = open[index];
            self.round.charge(offer.holding.id);
            if let Some(cause) = self.cause(&offer) {
                causes.push((offer.holding.id, cause));
                open.remove(index);
                index = open.len();
            } else {
                self.round.discharge(offer.holding.id);
            }
        }

        for (id, _) in &causes {
            self.round.discharge(*id);
        }
        open.is_empty().then_some(causes)
    }

    /// Runs `attempt`, and takes back the victims that it has added.
    fn trial<T>(&mut self, attempt: impl FnOnce(&mut Self) -> T) -> T {
        let earlier = self.victims.len();
        let mark = self.round.nodes.mark();
        let result = attempt(self);
        self.round.nodes.undo(mark);
        for offer in self.victims.drain(earlier..) {
            self.round.charge(offer.holding.id);
        }
        result
    }

    fn try_release(&mut self, offer: Offer) -> bool {
        let gives_way = self.cause(&offer).is_some();
        if gives_way {
            self.release(offer);
        }
        self.has_refusals |= !gives_way;
        gives_way
    }

    fn release(&mut self, offer: Offer) {
        self.round.vacate(offer.holding.id);
        self.victims.push(offer);
    }

    fn fits(&mut self) -> bool {
        let Search { candidate, until, findings, .. } = self.search;
        if !self.round.quotas.fit(candidate.claim()).fits() {
            return false;
        }
        findings.note_obstacle(Obstacle::Nodes);
        self.round.nodes.fits(candidate.shape(), until)
    }

    fn cause(&mut self, offer: &Offer) -> Option<PreemptionCause> {
        let grounds = self.search.targets[&offer.holding.tier].grounds;
        self.round.cause(self.search.candidate, &offer.holding, grounds)
    }

    fn distance(&self, offer: &Offer) -> usize {
        let queue = self.search.candidate.waiter.assignment().queue;
        self.round.quotas.distance(queue, offer.holding.tier.queue)
    }
}
