//! Chooses the victims that make room for a job and lose the least.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    Action, JobId, Millis, NodeId, Nomination, PreemptionCause, Slot, Timestamp, Victim,
};

use super::grounds::{Grounds, Targets};
use super::search::{Offer, Price, Pricing, WIDENING};
use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, HoldingId, Members, Part};
use crate::job::{flavored_shape, gpu_millis};
use crate::nodes::{FOREVER, Nodes};
use crate::order::Turn;
use crate::policy::RESTART_COST;

/// A round starts no search for victims after this much work. The rest waits for the next round.
pub(super) const MAX_WORK: usize = 20_000;
const OUT_OF_WORK_DELAY: Millis = Millis(10);

/// A failed search that took more work than this is not repeated at once for the same class of
/// jobs.
const CHEAP_WORK: usize = 256;
/// The first delay is one millisecond for this much work. It doubles with each further failure.
const WORK_PER_DELAY: usize = 100;
const MIN_DELAY: Millis = Millis(50);
const MAX_DELAY: Millis = Millis(60_000);

/// Up to this many possible victims, a search looks only at their nodes.
const FEW_TARGETS: usize = 512;

/// How many nodes a search compares at first. Jobs that take turns search often, and lose little.
const SAMPLE: usize = 256;
const SAMPLE_FOR_PREEMPTIBLE: usize = 32;

#[derive(Debug, Clone, Copy)]
pub(super) struct Backoff {
    until: Timestamp,
    delay: Millis,
}

impl Backoff {
    pub(super) fn is_obsolete(self, now: Timestamp) -> bool {
        now > self.until.plus(MAX_DELAY)
    }
}

/// The slots that a job gets once the victims have left.
struct Clearance {
    slots: Vec<Slot>,
    victims: Vec<(HoldingId, PreemptionCause)>,
    price: Price,
}

/// One search for victims.
#[derive(Clone, Copy)]
struct Search<'q, 'c> {
    candidate: Candidate<'c>,
    targets: &'q Targets<'c>,
    until: Timestamp,
}

impl<'c> Round<'c> {
    /// Stops the jobs of queues that are being drained.
    pub(super) fn drain(&mut self) {
        let records = self.records;
        if records.forbids_preemption {
            return;
        }
        for job in &records.draining {
            let job = &records.jobs[job];
            self.victims.extend(job.holdings().map(|holding| holding.id));
            self.actions.push(Action::Evict { job: job.view.id, attempt: job.view.attempt });
        }
    }

    /// Tries to make room for a job. Returns whether room is now held for it.
    pub(super) fn preempt(&mut self, candidate: Candidate<'c>, turn: &Turn) -> bool {
        let class = *candidate.waiter.class();
        let backoff = self.memory.backoffs.get(&class).copied();
        if let Some(Backoff { until, .. }) = backoff.filter(|backoff| backoff.until > self.now) {
            self.wake_at(until);
            return false;
        }

        if self.work > MAX_WORK {
            self.wake_at(self.now.plus(OUT_OF_WORK_DELAY));
            return false;
        }

        // An array that has started in this round has another admission by the time of a
        // nomination.
        if self.served.contains_key(&candidate.id()) {
            return false;
        }

        let work = self.work;
        let Some(Clearance { slots, victims, .. }) = self.clearance(candidate, turn) else {
            let work = self.work - work;
            let is_last_choice = candidate.choice + 1 == candidate.waiter.claims.len();
            // Many queues can use up a round with cheap searches alone.
            let is_crowded = class.queue.is_some() && work > 0 && self.work > MAX_WORK / 2;
            if (work > CHEAP_WORK || is_crowded) && is_last_choice {
                // Preemptible jobs are in no hurry.
                let least = if class.is_preemptible { MAX_DELAY.0 } else { MIN_DELAY.0 };
                let doubled = backoff.map_or(least, |backoff| 2 * backoff.delay.0);
                let delay = Millis(doubled.max((work / WORK_PER_DELAY) as u64)).min(MAX_DELAY);
                self.memory.backoffs.insert(class, Backoff { until: self.now.plus(delay), delay });
            }
            return false;
        };

        self.memory.backoffs.remove(&class);
        self.grant(candidate, &slots, false);
        // Room that needs no victims is found again in the next round, which saves a commit. Among
        // preemptible jobs that is too common to repeat.
        if !victims.is_empty() || class.is_preemptible {
            let victims = self.evict(&victims);
            let admission = self.quotas.admission(candidate.claim());
            let nomination = Nomination { slots, admission, since: self.now };
            let job = candidate.id();
            let attempt = candidate.job.view.attempt;
            self.actions.push(Action::Preempt { job, attempt, victims, nomination });
        }

        true
    }

    fn clearance(&mut self, candidate: Candidate<'c>, turn: &Turn) -> Option<Clearance> {
        let targets = self.targets(candidate);
        let need = gpu_millis(candidate.shape());
        let is_fragmented = need > 0
            && self.nodes.total_free_gpu_millis() >= need
            && self.quotas.fit(candidate.claim()).fits();
        let movable = if is_fragmented { self.movable(candidate) } else { Targets::new() };
        if targets.is_empty() && movable.is_empty() {
            return None;
        }
        self.reserve_for_blocked(Some(turn.turn_priority));
        let until = self.until(candidate);
        if self.quota_holder(candidate, until).is_some() {
            return None;
        }
        if let Some(clearance) = self.without_victims(candidate, until) {
            return Some(clearance);
        }
        let moved = self.search(Search { candidate, targets: &movable, until });
        let moved = moved.filter(|moved| self.victims_fit_elsewhere(candidate, moved));
        let stopped = self.search(Search { candidate, targets: &targets, until });
        // At the same price, victims that continue elsewhere are better off.
        moved.into_iter().chain(stopped).min_by_key(|clearance| clearance.price)
    }

    fn search(&mut self, search: Search<'_, 'c>) -> Option<Clearance> {
        let Search { candidate, targets, .. } = search;
        if targets.is_empty() {
            return None;
        }

        let next_exposure = Cell::new(FOREVER);
        let pricing: Pricing<'_, 'c> = &|round, holding| {
            if round.is_leaving(holding) {
                return Some(Price::default());
            }
            let (grounds, _) = targets.get(&holding.tier)?;
            let is_granted = matches!(holding.id.part, Part::Granted(_));
            let from = round.exposed_from(candidate, holding, *grounds)?;
            if is_granted {
                return None;
            }
            if from > round.now {
                next_exposure.set(next_exposure.get().min(from));
                return None;
            }
            Some(round.price_of_victim(candidate, holding, *grounds))
        };

        let clearance = match self.nodes_of_few(targets) {
            Some(few) => self.search_among(search, Some(&few), pricing),
            None => (self.sample(search))
                .and_then(|sample| self.search_among(search, Some(&sample), pricing))
                .or_else(|| self.search_among(search, None, pricing)),
        };
        if clearance.is_none() && next_exposure.get() < FOREVER {
            self.wake_at(next_exposure.get());
        }

        clearance
    }

    fn search_among(
        &mut self,
        search: Search<'_, 'c>,
        nodes: Option<&BTreeSet<NodeId>>,
        pricing: Pricing<'_, 'c>,
    ) -> Option<Clearance> {
        let shape = search.candidate.shape();
        let claim = search.candidate.claim();
        let (mut ranked, releasable) = self.rank_nodes(shape, nodes, pricing);
        if releasable.saturating_add(self.nodes.total_free_gpu_millis()) < gpu_millis(shape) {
            return None;
        }
        ranked.retain(|node| !self.is_reserved(*node, search.until));
        let lacks_quota = !self.quotas.fit(claim).fits();
        let mut width = Self::first_width(shape);
        loop {
            let (mut by_node, mut has_more) = self.offers_on(shape, &ranked, width, pricing);
            if lacks_quota {
                has_more |= self.add_quota_offers(search, width * WIDENING, pricing, &mut by_node);
            }
            let clearance = self.cheapest_clearance(search, by_node);
            if clearance.is_some() || !has_more {
                return clearance;
            }
            width *= WIDENING;
        }
    }

    /// On a large cluster, a search first looks at the nodes that follow those of the previous
    /// search, and at those of the latest holdings that give way most readily.
    fn sample(&mut self, search: Search<'_, 'c>) -> Option<BTreeSet<NodeId>> {
        let Search { candidate, targets, .. } = search;
        let is_preemptible = candidate.waiter.class().is_preemptible;
        let least = if is_preemptible { SAMPLE_FOR_PREEMPTIBLE } else { SAMPLE };
        let size = least.max(WIDENING * candidate.shape().size() as usize);
        let by_node = &self.records.holdings.by_node;
        let start = self.memory.next_sample;
        if by_node.len() <= size {
            return None;
        }
        let mut nodes = by_node.range(start..).chain(by_node.range(..start)).map(|(node, _)| *node);
        let mut sample: BTreeSet<NodeId> = nodes.by_ref().take(size).collect();
        self.memory.next_sample = nodes.next()?;
        let (_, (_, cheapest)) =
            targets.iter().min_by_key(|(tier, _)| (tier.grip, tier.priority))?;
        if targets.len() == 1 {
            return Some(sample);
        }
        for (_, id) in cheapest.iter().rev().take(size / 4) {
            let replicas = self.records.jobs[&id.job].replicas(id.part);
            sample.extend(replicas.iter().map(|replica| replica.slot.node));
        }
        Some(sample)
    }

    /// Finds room among what is leaving anyway.
    fn without_victims(&mut self, candidate: Candidate<'c>, until: Timestamp) -> Option<Clearance> {
        let targets = &Targets::new();
        let nodes = self.nodes_of_few(targets).filter(|nodes| !nodes.is_empty())?;
        let pricing: Pricing<'_, 'c> =
            &|round, holding| round.is_leaving(holding).then(Price::default);
        self.search_among(Search { candidate, targets, until }, Some(&nodes), pricing)
    }

    pub(super) fn is_leaving(&self, holding: &Holding) -> bool {
        holding.tier.grip == Grip::Leaving || self.victims.contains(&holding.id)
    }

    /// Optional replicas go first, then preemptible jobs, then the jobs of other queues, each by
    /// priority. Within a rank, the work that is lost counts.
    fn price_of_victim(
        &self,
        candidate: Candidate<'_>,
        holding: &Holding,
        grounds: Grounds,
    ) -> Price {
        let tier = holding.tier;
        let is_own_and_firm =
            tier.grip == Grip::Firm && tier.queue == candidate.waiter.assignment().queue;
        let kind = tier.grip as u64 + u64::from(is_own_and_firm);
        let priority = u64::from(tier.priority.abs_diff(i32::MIN));
        let unsaved = self.now.since(holding.saved).0.saturating_mul(holding.weight);
        // Among jobs that take turns, those that have waited least go first, whatever their size.
        let delay = match grounds {
            Grounds::Turn => holding.waited.0.saturating_add(RESTART_COST.0).saturating_mul(1000),
            _ => RESTART_COST.0.saturating_mul(holding.weight),
        };
        let loss = unsaved.saturating_add(delay);
        Price { rank: kind << 32 | priority, loss }
    }

    /// The nodes of the targets and of what is leaving, if those are few.
    fn nodes_of_few(&mut self, targets: &Targets<'c>) -> Option<BTreeSet<NodeId>> {
        let records = self.records;
        let leaving = records.holdings.tiers(Grip::Leaving).map(|(_, members)| members);
        let members = targets.values().map(|(_, members)| *members).chain(leaving);
        let members: Vec<&Members> = members.collect();
        let count = members.iter().map(|members| members.len()).sum::<usize>() + self.victims.len();
        if count > FEW_TARGETS || !targets.is_empty() && count >= records.holdings.by_node.len() {
            return None;
        }
        let ids = members.into_iter().flatten().map(|(_, id)| id).chain(&self.victims);
        let replicas = ids.flat_map(|id| records.jobs[&id.job].replicas(id.part));
        Some(replicas.map(|replica| replica.slot.node).collect())
    }

    /// Adds up to `limit` holdings of each tier that would free quota, on whichever nodes they are.
    /// Returns whether there are more.
    fn add_quota_offers(
        &mut self,
        search: Search<'_, 'c>,
        limit: usize,
        pricing: Pricing<'_, 'c>,
        offers: &mut Vec<Offer>,
    ) -> bool {
        let records = self.records;
        let root = search.candidate.waiter.assignment().root;
        let seen: BTreeSet<HoldingId> = offers.iter().map(|offer| offer.holding.id).collect();
        let start = offers.len();
        let mut has_more = false;
        for (tier, members) in
            Grip::ALL.into_iter().flat_map(|grip| records.holdings.tiers_in(grip, root))
        {
            if tier.grip != Grip::Leaving && !search.targets.contains_key(tier) {
                continue;
            }
            has_more |= members.len() > limit;
            self.work += members.len().min(limit);
            let ids = members.iter().rev().take(limit).filter(|(_, id)| !seen.contains(id));
            for holding in ids.filter_map(|(_, id)| records.jobs[&id.job].holding(id.part)) {
                offers.extend(pricing(self, &holding).map(|price| Offer { price, holding }));
            }
        }
        offers[start..].sort_unstable_by_key(Offer::key);
        has_more
    }

    /// Tries the offers node by node and by price, because either can be better.
    fn cheapest_clearance(
        &mut self,
        search: Search<'_, 'c>,
        mut offers: Vec<Offer>,
    ) -> Option<Clearance> {
        offers.sort_by_key(|offer| offer.price != Price::default());
        let by_node = self.clear(search, &offers);
        if offers.is_sorted_by_key(Offer::key)
            || by_node.is_none() && !self.quotas.config().has_queues()
        {
            return by_node;
        }
        offers.sort_unstable_by_key(Offer::key);
        let by_price = self.clear(search, &offers);
        by_price.into_iter().chain(by_node).min_by_key(|clearance| clearance.price)
    }

    /// Releases offers in their order until the job fits, and then spares the victims that it does
    /// not need. Changes nothing in the end.
    fn clear(&mut self, search: Search<'_, 'c>, offers: &[Offer]) -> Option<Clearance> {
        let Search { candidate, targets, until } = search;
        let shape = candidate.shape();
        let claim = candidate.claim();
        let fits =
            |round: &mut Self| round.quotas.fit(claim).fits() && round.nodes.fits(shape, until);
        let mark = self.nodes.mark();
        let mut leaving = Vec::new();
        let mut victims = Vec::new();

        let mut is_enough = false;
        for offer in offers {
            let holding = &offer.holding;
            if self.is_leaving(holding) {
                leaving.push(holding.id);
            } else if self.cause(candidate, holding, targets[&holding.tier].0).is_some() {
                victims.push(offer);
            } else {
                continue;
            }
            self.vacate(holding.id);
            is_enough = fits(self);
            if is_enough {
                break;
            }
        }

        let mut slots = None;
        if is_enough {
            victims.sort_unstable_by_key(|offer| Reverse(offer.key()));
            victims.retain(|offer| {
                self.occupy(offer.holding.id);
                let is_needed = !fits(self);
                if is_needed {
                    self.vacate(offer.holding.id);
                }
                is_needed
            });
            slots = self.nodes.fit(shape, 0, until);
        }

        self.nodes.undo(mark);
        for offer in victims.iter() {
            self.charge(offer.holding.id);
        }
        let slots =
            slots.filter(|slots| !slots.iter().any(|slot| self.is_reserved(slot.node, until)));
        let causes = slots.as_ref().and_then(|_| self.causes(search, &victims));
        for id in leaving {
            self.charge(id);
        }
        let price = victims.iter().fold(Price::default(), |sum, offer| sum.plus(offer.price));
        Some(Clearance { slots: slots?, victims: causes?, price })
    }

    /// Checks the final victims. A spared job of the preemptor's own queue may have made it a
    /// borrower again, which must not reclaim.
    fn causes(
        &mut self,
        search: Search<'_, 'c>,
        victims: &[&Offer],
    ) -> Option<Vec<(HoldingId, PreemptionCause)>> {
        let queue = search.candidate.waiter.assignment().queue;
        let mut holdings: Vec<&Holding> =
            victims.iter().rev().map(|offer| &offer.holding).collect();
        holdings.sort_by_key(|holding| holding.tier.queue != queue);
        let mut causes = Vec::new();
        for holding in holdings {
            let grounds = search.targets[&holding.tier].0;
            let Some(cause) = self.cause(search.candidate, holding, grounds) else { break };
            self.discharge(holding.id);
            causes.push((holding.id, cause));
        }
        let is_by_policy =
            |offer: &&Offer| search.targets[&offer.holding.tier].0 == Grounds::Policy;
        let is_allowed = !victims.iter().any(is_by_policy)
            || self.quotas.may_have_victims(search.candidate.claim());
        for (id, _) in causes.iter() {
            self.charge(*id);
        }
        (is_allowed && causes.len() == victims.len()).then_some(causes)
    }

    fn victims_fit_elsewhere(&mut self, candidate: Candidate<'c>, clearance: &Clearance) -> bool {
        let records = self.records;
        let mark = self.nodes.mark();
        for (id, _) in &clearance.victims {
            self.change_slots(*id, Nodes::release);
        }
        self.nodes.take_gang(candidate.shape(), &clearance.slots);
        let all_fit = clearance.victims.iter().all(|(id, _)| {
            let job = &records.jobs[&id.job];
            let Some(held) = job.held_by(id.part) else { return false };
            let shape = flavored_shape(&job.shape, held, self.nodes, self.quotas);
            let slots = self.nodes.fit(&shape, 0, FOREVER);
            slots.inspect(|slots| self.nodes.take_gang(&shape, slots)).is_some()
        });
        self.nodes.undo(mark);
        all_fit
    }

    /// Marks holdings as leaving, and returns them by job.
    fn evict(&mut self, holdings: &[(HoldingId, PreemptionCause)]) -> Vec<Victim> {
        let mut victims: BTreeMap<JobId, Victim> = BTreeMap::new();
        let mut holdings = holdings.to_vec();
        // The core of a gang comes after its optional replicas, which it takes along.
        holdings.sort_unstable_by_key(|(id, _)| (id.part == Part::Core, *id));
        for (id, cause) in holdings {
            let job = &self.records.jobs[&id.job];
            let whole = Victim { job: id.job, attempt: job.view.attempt, ranks: Vec::new(), cause };
            if id.part == Part::Core {
                self.victims.extend(job.holdings().map(|holding| holding.id));
                victims.insert(id.job, whole);
            } else {
                self.victims.insert(id);
                let ranks = job.replicas(id.part).iter().map(|replica| replica.rank);
                victims.entry(id.job).or_insert(whole).ranks.extend(ranks);
            }
        }
        victims.into_values().collect()
    }
}
