//! Searches for the victims that make room for a job, and stops them.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{Action, JobId, Millis, NodeId, Nomination, PreemptionCause, Timestamp, Victim};

use super::failures::{Findings, Obstacle, Searcher};
use super::grounds::{Target, Targets};
use super::search::{Offer, Price, Pricing, WIDENING};
use super::selection::Clearance;
use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, HoldingId, Members, Part};
use crate::job::{flavored_shape, gpu_millis};
use crate::nodes::{FOREVER, Nodes};
use crate::order::Turn;
use crate::quotas::Fit;

/// A round starts no search for victims after this much work. The rest waits for the next round.
pub(super) const MAX_WORK: usize = 20_000;
const OUT_OF_WORK_DELAY: Millis = Millis(10);

/// Up to this many possible victims, a search looks only at their nodes.
const FEW_TARGETS: usize = 512;

/// How many nodes a search compares at first. Jobs that take turns search often, and lose little.
const SAMPLE: usize = 256;
const SAMPLE_FOR_PREEMPTIBLE: usize = 32;

/// One search for victims. The quota of all that is leaving is released while it runs.
#[derive(Clone, Copy)]
pub(super) struct Search<'q, 'c> {
    pub(super) candidate: Candidate<'c>,
    pub(super) targets: &'q Targets<'c>,
    pub(super) until: Timestamp,
    pub(super) findings: &'q Findings,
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
        if self.quotas.exceeds_long_job_limit(candidate.claim()) || !self.has_any_target(candidate)
        {
            return false;
        }

        let fit = self.quotas.fit(candidate.claim());
        let searcher = Searcher::new(candidate, fit);
        if self.has_failed(searcher, candidate.id()) {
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

        // This is the most common obstacle in a busy queue, and cheaper to find than the targets.
        if class.queue.is_some() && self.is_held_back(candidate, turn) {
            return false;
        }

        let work = self.work;
        let targets = self.targets(candidate, fit);
        let movable = if fit.fits() { self.movable(candidate) } else { Targets::new() };
        if targets.is_empty() && movable.is_empty() {
            return false;
        }

        if class.queue.is_none() && self.is_held_back(candidate, turn) {
            return false;
        }

        let until = self.until(candidate);
        let findings = &Findings::default();
        let search = Search { candidate, targets: &targets, until, findings };
        let Some(Clearance { slots, victims, .. }) = self.clearance(search, &movable, fit) else {
            self.note_failure(searcher, candidate, findings, self.work - work);
            return false;
        };

        self.memory.failures.remove(&searcher);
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

    /// Whether the quota that the job needs is kept for a job ahead of it.
    fn is_held_back(&mut self, candidate: Candidate<'c>, turn: &Turn) -> bool {
        self.reserve_for_blocked(Some(turn.turn_priority));
        let until = self.until(candidate);
        self.quota_holder(candidate, until).is_some()
    }

    fn clearance(
        &mut self,
        search: Search<'_, 'c>,
        movable: &Targets<'c>,
        fit: Fit,
    ) -> Option<Clearance> {
        let Search { candidate, findings, .. } = search;

        // What is leaving must not make its queue look like a borrower.
        let mut leaving = BTreeSet::new();
        if self.quotas.config().has_queues() || fit == Fit::UserLimit {
            let tiers = self.records.holdings.tiers(Grip::Leaving);
            leaving.extend(tiers.flat_map(|(_, members)| members).map(|(_, id)| *id));
            leaving.extend(&self.victims);
        }
        let leaving: Vec<_> = leaving.into_iter().filter_map(|id| self.claim_of(id)).collect();
        self.work += leaving.len();
        for claim in &leaving {
            self.quotas.release(claim);
        }

        let clearance = self.without_victims(search).or_else(|| {
            let moved = self.search(Search { targets: movable, ..search });
            let moved = moved.filter(|moved| self.victims_fit_elsewhere(candidate, moved));
            let stopped = self.search(search);
            // At the same price, victims that continue elsewhere are better off.
            moved.into_iter().chain(stopped).min_by_key(|clearance| clearance.price)
        });

        for claim in &leaving {
            self.quotas.charge(claim);
        }
        if findings.obstacle() == Obstacle::Nodes && self.nodes.has_holds() {
            findings.note_obstacle(Obstacle::Reservation);
        }
        clearance
    }

    fn search(&mut self, search: Search<'_, 'c>) -> Option<Clearance> {
        let Search { candidate, findings, .. } = search;
        if search.targets.is_empty() {
            return None;
        }

        let mut targets = search.targets.clone();
        for (tier, target) in &mut targets {
            target.rank = self.rank_of_tier(candidate, tier);
        }
        let search = Search { targets: &targets, ..search };

        let is_fair = self.quotas.shares_fairly(candidate.waiter.assignment().queue);
        let pricing: Pricing<'_, 'c> = &|round, holding| {
            if round.is_leaving(holding) {
                return Some(Price::default());
            }
            let &Target { grounds, rank, .. } = targets.get(&holding.tier)?;
            let from = round.exposed_from(candidate, holding, grounds)?;
            if matches!(holding.id.part, Part::Granted(_)) {
                return None;
            }
            if from > round.now {
                findings.note_exposure(from);
                return None;
            }
            if is_fair && let Some(end) = round.keeps_share_until(holding) {
                findings.note_exposure(end);
            }
            Some(round.price_of_victim(holding, grounds, rank))
        };

        match self.nodes_of_few(&targets) {
            Some(few) => self.search_among(search, Some(&few), pricing),
            None => (self.sample(search))
                .and_then(|sample| self.search_among(search, Some(&sample), pricing))
                .or_else(|| self.search_among(search, None, pricing)),
        }
    }

    fn search_among(
        &mut self,
        search: Search<'_, 'c>,
        nodes: Option<&BTreeSet<NodeId>>,
        pricing: Pricing<'_, 'c>,
    ) -> Option<Clearance> {
        let shape = search.candidate.shape();
        let (mut ranked, releasable) = self.rank_nodes(shape, nodes, pricing);
        if releasable.saturating_add(self.nodes.total_free_gpu_millis()) < gpu_millis(shape) {
            search.findings.note_obstacle(Obstacle::Nodes);
            return None;
        }
        ranked.retain(|node| !self.is_reserved(*node, search.until));
        let mut width = Self::first_width(shape);
        loop {
            let (mut offers, has_more_nodes) = self.offers_on(shape, &ranked, width, pricing);
            let on_nodes = offers.len();
            let has_more_quota =
                self.add_quota_offers(search, width * WIDENING, pricing, &mut offers);

            // Further victims would only free quota, and there can be thousands of them.
            if has_more_quota
                && !has_more_nodes
                && !self.could_make_room(search, &offers[..on_nodes])
            {
                search.findings.note_obstacle(Obstacle::Nodes);
                return None;
            }

            let clearance = self.cheapest_clearance(search, offers);
            if clearance.is_some() || !has_more_nodes && !has_more_quota {
                return clearance;
            }
            width *= WIDENING;
        }
    }

    /// Whether the nodes would have room for the job if all of these offers were released.
    fn could_make_room(&mut self, search: Search<'_, 'c>, offers: &[Offer]) -> bool {
        let shape = search.candidate.shape();
        let mark = self.nodes.mark();
        let has_room = self.nodes.fits(shape, search.until)
            || offers.iter().any(|offer| {
                self.change_slots(offer.holding.id, Nodes::release);
                self.nodes.fits(shape, search.until)
            });
        self.nodes.undo(mark);
        has_room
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
        let cheapest = targets.values().min_by_key(|target| target.rank)?.members;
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
    fn without_victims(&mut self, search: Search<'_, 'c>) -> Option<Clearance> {
        let targets = &Targets::new();
        let nodes = self.nodes_of_few(targets).filter(|nodes| !nodes.is_empty())?;
        let pricing: Pricing<'_, 'c> =
            &|round, holding| round.is_leaving(holding).then(Price::default);
        self.search_among(Search { targets, ..search }, Some(&nodes), pricing)
    }

    pub(super) fn is_leaving(&self, holding: &Holding) -> bool {
        holding.tier.grip == Grip::Leaving || self.victims.contains(&holding.id)
    }

    /// The nodes of the targets and of what is leaving, if those are few.
    fn nodes_of_few(&mut self, targets: &Targets<'c>) -> Option<BTreeSet<NodeId>> {
        let records = self.records;
        let leaving = records.holdings.tiers(Grip::Leaving).map(|(_, members)| members);
        let members = targets.values().map(|target| target.members).chain(leaving);
        let members: Vec<&Members> = members.collect();
        let count = members.iter().map(|members| members.len()).sum::<usize>() + self.victims.len();
        if count > FEW_TARGETS || !targets.is_empty() && count >= records.holdings.by_node.len() {
            return None;
        }
        let ids = members.into_iter().flatten().map(|(_, id)| id).chain(&self.victims);
        let replicas = ids.flat_map(|id| records.jobs[&id.job].replicas(id.part));
        Some(replicas.map(|replica| replica.slot.node).collect())
    }

    /// Adds up to `limit` holdings of each tier that help on whichever nodes they are: they free
    /// quota or the user's limit, or entitle the job to more distant victims. Returns whether there
    /// are more.
    fn add_quota_offers(
        &mut self,
        search: Search<'_, 'c>,
        limit: usize,
        pricing: Pricing<'_, 'c>,
        offers: &mut Vec<Offer>,
    ) -> bool {
        let records = self.records;
        let claim = search.candidate.claim();
        let queue = claim.assignment.queue;
        let fit = self.quotas.fit(claim);
        if fit == Fit::Nominal {
            return false;
        }

        let lacks_quota = self.quotas.lacks_quota(claim);
        let distances = search.targets.keys().map(|tier| self.quotas.distance(queue, tier.queue));
        let farthest = distances.max().unwrap_or(0);
        let mut seen: BTreeSet<HoldingId> = offers.iter().map(|offer| offer.holding.id).collect();
        let start = offers.len();
        let mut has_more = false;
        for (tier, target) in search.targets {
            let mut ids = Vec::new();
            if self.quotas.is_in_tree(queue, tier.queue)
                && (lacks_quota || self.quotas.distance(queue, tier.queue) < farthest)
            {
                ids.extend(target.members.iter().rev().take(limit).map(|(_, id)| *id));
                has_more |= target.members.len() > limit;
            }
            if fit == Fit::UserLimit {
                let mut of_user = records.holdings.of_user(search.candidate.job.user, *tier).rev();
                ids.extend(of_user.by_ref().take(limit));
                has_more |= of_user.next().is_some();
            }

            self.work += ids.len();
            let ids = ids.into_iter().filter(|id| seen.insert(*id));
            for holding in ids.filter_map(|id| records.jobs[&id.job].holding(id.part)) {
                offers.extend(pricing(self, &holding).map(|price| Offer { price, holding }));
            }
        }
        offers[start..].sort_unstable_by_key(Offer::key);
        has_more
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
