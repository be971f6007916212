//! Who may take whose resources.
//!
//! No rule lets a victim take its resources back from its preemptor, so preemptions form no cycles.
//! Preemptible jobs do take turns, but a job claims a turn only when it is new, or when it has
//! waited twice as long as its victim.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::queues::PreemptionPolicy;
use muster_model::{PreemptionCause, Timestamp};

use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, HoldingId, Members, Tier};
use crate::job::gpu_millis;
use crate::line::Seniority;
use crate::policy::{MAX_WAIT_FOR_TURNS, OVERDUE_AFTER, TIME_SLICE};
use crate::quotas::{Fit, QueueId};

/// Why the holdings of a tier might give way to a job. [`Round::cause`] decides for each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grounds {
    /// Priorities or the policy of the job's queue allow it.
    Policy,
    /// They are preemptible, or optional replicas.
    Yield,
    /// They and the job are preemptible, and take turns.
    Turn,
    /// They are preemptible, and may be moved to other nodes.
    Move,
}

/// A tier in which a job can look for victims.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target<'c> {
    pub(super) grounds: Grounds,
    pub(super) members: &'c Members,
    /// The rank of its holdings' prices, which a search fills in.
    pub(super) rank: u64,
}

pub(super) type Targets<'c> = BTreeMap<Tier, Target<'c>>;

/// The queues of each tree that borrow and have firm holdings.
#[derive(Debug, Default)]
pub(super) struct Borrowers {
    /// How many grants the round had made when the shares were read.
    grants: usize,
    /// By the share of their branch of the tree, the largest first.
    by_root: BTreeMap<QueueId, Vec<(Reverse<u64>, QueueId)>>,
}

impl<'c> Round<'c> {
    fn can_preempt(&self, candidate: Candidate<'_>) -> bool {
        !self.records.forbids_preemption && !candidate.waiter.class().never_preempts
    }

    /// A quick test that rules out most jobs of a cluster without preemptible ones.
    pub(super) fn has_any_target(&mut self, candidate: Candidate<'c>) -> bool {
        let holdings = &self.records.holdings;
        let assignment = candidate.waiter.assignment();
        if !self.can_preempt(candidate) {
            return false;
        }
        if holdings.has_yielding_tiers() {
            return true;
        }

        let own = holdings.tiers_of(Grip::Firm, assignment.root, assignment.queue);
        let outside = assignment.root.into_iter().flat_map(|_| holdings.tiers_in(Grip::Firm, None));
        own.chain(outside).any(|(tier, _)| self.policy_may_allow(candidate, tier))
            || self.rivals(candidate, false).next().is_some()
    }

    /// The tiers in which a job can look for victims. There are none if they could not free the
    /// quota or the limit that the job lacks.
    pub(super) fn targets(&mut self, candidate: Candidate<'c>, fit: Fit) -> Targets<'c> {
        let holdings = &self.records.holdings;
        let assignment = candidate.waiter.assignment();
        let root = assignment.root;
        let mut targets = Targets::new();
        let frees_limit = |tier: Tier| match tier.grip {
            Grip::Leaving => true,
            Grip::Changing => false,
            _ => self.grounds(candidate, &tier).is_some_and(|grounds| grounds != Grounds::Turn),
        };
        if fit == Fit::UserLimit && !holdings.tiers_of_user(candidate.job.user).any(frees_limit) {
            return targets;
        }

        for grip in [Grip::Surplus, Grip::Preemptible, Grip::Firm] {
            let own = holdings.tiers_of(grip, root, assignment.queue);
            self.add_targets(candidate, own, &mut targets);
        }
        let rivals: Vec<QueueId> = self.rivals(candidate, !targets.is_empty()).collect();
        for queue in rivals {
            let tiers = holdings.tiers_of(Grip::Firm, root, Some(queue));
            self.add_targets(candidate, tiers, &mut targets);
        }
        for grip in [Grip::Surplus, Grip::Preemptible] {
            let tiers = holdings.tiers_in(grip, root);
            let others = tiers.filter(|(tier, _)| tier.queue != assignment.queue);
            self.add_targets(candidate, others, &mut targets);
        }
        if fit == Fit::QuotaInUse && targets.is_empty() && !self.has_leaving_in(root) {
            return targets;
        }

        for grip in [Grip::Surplus, Grip::Preemptible] {
            self.add_targets(candidate, holdings.tiers_outside(grip, root), &mut targets);
        }
        if root.is_some() {
            self.add_targets(candidate, holdings.tiers_in(Grip::Firm, None), &mut targets);
        }
        if fit == Fit::UserLimit {
            // The jobs of one user would do nothing but take turns.
            targets.retain(|_, target| target.grounds != Grounds::Turn);
        }
        targets
    }

    fn add_targets(
        &mut self,
        candidate: Candidate<'c>,
        tiers: impl Iterator<Item = (&'c Tier, &'c Members)>,
        targets: &mut Targets<'c>,
    ) {
        for (tier, members) in tiers {
            self.work += 1;
            if let Some(grounds) = self.grounds(candidate, tier) {
                targets.insert(*tier, Target { grounds, members, rank: 0 });
            }
        }
    }

    /// The other queues of a job's tree whose shares may allow it to preempt their jobs.
    fn rivals(
        &mut self,
        candidate: Candidate<'c>,
        has_own_targets: bool,
    ) -> impl Iterator<Item = QueueId> {
        let own = candidate.waiter.assignment().queue;
        let borrowers = self.larger_borrowers(candidate, has_own_targets).iter();
        borrowers.map(|(_, queue)| *queue).filter(move |queue| Some(*queue) != own)
    }

    fn larger_borrowers(
        &mut self,
        candidate: Candidate<'c>,
        has_own_targets: bool,
    ) -> &[(Reverse<u64>, QueueId)] {
        let Some(root) = candidate.waiter.assignment().root else { return &[] };
        let Some(least) = self.least_share_of_rivals(candidate, has_own_targets) else {
            return &[];
        };

        if self.borrowers.grants != self.grants.len() {
            self.borrowers = Borrowers { grants: self.grants.len(), by_root: BTreeMap::new() };
        }
        let borrowers = self.borrowers.by_root.entry(root).or_insert_with(|| {
            let tiers = self.records.holdings.tiers_in(Grip::Firm, Some(root));
            let queues = tiers.filter_map(|(tier, _)| tier.queue);
            let queues = queues.filter(|queue| self.quotas.share(*queue) > 0);
            let mut borrowers: Vec<_> =
                queues.map(|queue| (Reverse(self.quotas.share_of_branch(queue)), queue)).collect();
            borrowers.sort_unstable();
            borrowers.dedup();
            borrowers
        });

        &borrowers[..borrowers.partition_point(|(Reverse(share), _)| *share >= least)]
    }

    /// The share that a rival needs at least. As in a search, what is leaving the job's queue does
    /// not count toward its own share.
    fn least_share_of_rivals(
        &mut self,
        candidate: Candidate<'c>,
        has_own_targets: bool,
    ) -> Option<u64> {
        let records = self.records;
        let assignment = candidate.waiter.assignment();
        let is_in_queue = |id: &&HoldingId| {
            let held = records.jobs[&id.job].held_by(id.part);
            held.is_some_and(|held| held.assignment.queue == assignment.queue)
        };
        let tiers = records.holdings.tiers_of(Grip::Leaving, assignment.root, assignment.queue);
        let mut leaving: BTreeSet<HoldingId> =
            tiers.flat_map(|(_, members)| members).map(|(_, id)| *id).collect();
        leaving.extend(self.victims.iter().filter(is_in_queue));
        let claims: Vec<_> = leaving.into_iter().filter_map(|id| self.claim_of(id)).collect();

        for claim in &claims {
            self.quotas.release(claim);
        }
        let least = self.quotas.least_share_of_rivals(candidate.claim(), has_own_targets);
        for claim in &claims {
            self.quotas.charge(claim);
        }
        least
    }

    /// Whether something may be leaving a tree.
    fn has_leaving_in(&self, root: Option<QueueId>) -> bool {
        !self.victims.is_empty()
            || self.records.holdings.tiers_in(Grip::Leaving, root).next().is_some()
    }

    /// The tiers whose holdings a job can move to other nodes, if enough GPUs are free in all.
    pub(super) fn movable(&mut self, candidate: Candidate<'c>) -> Targets<'c> {
        let need = gpu_millis(candidate.shape());
        if need == 0 || self.nodes.total_free_gpu_millis() < need {
            return Targets::new();
        }
        let tiers = self.records.holdings.tiers(Grip::Preemptible);
        let tiers = tiers.filter(|(tier, _)| tier.priority <= candidate.waiter.class().priority);
        let grounds = Grounds::Move;
        tiers.map(|(tier, members)| (*tier, Target { grounds, members, rank: 0 })).collect()
    }

    pub(super) fn grounds(&self, candidate: Candidate<'_>, tier: &Tier) -> Option<Grounds> {
        if yields_to(tier, candidate) {
            Some(Grounds::Yield)
        } else if self.policy_may_allow(candidate, tier) {
            Some(Grounds::Policy)
        } else {
            self.takes_turns(candidate, tier).then_some(Grounds::Turn)
        }
    }

    /// Whether a search of the job could look for victims in the tier.
    pub(super) fn may_give_way(&self, candidate: Candidate<'_>, tier: &Tier) -> bool {
        let queue = candidate.waiter.assignment().queue;
        let is_within_reach = tier.grip < Grip::Firm
            || tier.queue.is_none()
            || self.quotas.is_in_tree(queue, tier.queue);
        self.can_preempt(candidate) && is_within_reach && self.grounds(candidate, tier).is_some()
    }

    /// Whether a job can claim a turn from some holdings of the tier.
    pub(super) fn takes_turns(&self, candidate: Candidate<'_>, tier: &Tier) -> bool {
        let class = candidate.waiter.class();
        class.is_preemptible
            && *tier
                == Tier { grip: Grip::Preemptible, queue: class.queue, priority: class.priority }
            && (is_new(candidate) || candidate.waiter.waited(self.now) >= OVERDUE_AFTER)
            && self.can_preempt(candidate)
    }

    /// Whether `Quotas::may_preempt` can allow any holding of the tier.
    fn policy_may_allow(&self, candidate: Candidate<'_>, tier: &Tier) -> bool {
        let assignment = candidate.waiter.assignment();
        let class = candidate.waiter.class();
        let outranks = assignment.priority > tier.priority;
        let Some(queue) = assignment.queue else {
            return assignment.can_preempt && outranks && tier.queue.is_none();
        };
        let policies = self.quotas.preemption(queue);
        let is_own = tier.queue == assignment.queue;
        let is_allowed = match if is_own { policies.within_queue } else { policies.reclaim } {
            PreemptionPolicy::Never => false,
            PreemptionPolicy::LowerPriority => outranks,
            // An equal that does not give way in general would take its resources back.
            PreemptionPolicy::LowerOrNewerEqualPriority => {
                outranks
                    || assignment.priority == tier.priority
                        && !(is_own && class.is_preemptible && tier.grip == Grip::Firm)
            }
            PreemptionPolicy::Any => true,
        };
        let may_borrow = |other| self.quotas.share(other) > 0;
        assignment.can_preempt && is_allowed && (is_own || tier.queue.is_none_or(may_borrow))
    }

    /// Whether every holding of the tier gives way to a job, once it has run for the minimum time.
    pub(super) fn surely_gives_way(&self, candidate: Candidate<'_>, tier: &Tier) -> bool {
        let assignment = candidate.waiter.assignment();
        let is_own = tier.queue == assignment.queue;
        let is_entitled =
            || assignment.queue.is_some() && !self.quotas.would_borrow(candidate.claim());
        let is_outranked = || {
            tier.grip <= Grip::Firm
                && assignment.priority > tier.priority
                && self.policy_may_allow(candidate, tier)
        };
        self.can_preempt(candidate)
            && (yields_to(tier, candidate) && (is_own || is_entitled()) || is_own && is_outranked())
    }

    /// From when a holding can be a victim on these grounds, if at all.
    pub(super) fn exposed_from(
        &self,
        candidate: Candidate<'_>,
        holding: &Holding,
        grounds: Grounds,
    ) -> Option<Timestamp> {
        if holding.id.job == candidate.id() {
            return None;
        }
        if grounds != Grounds::Turn {
            return Some(holding.since.plus(self.min_run_time));
        }
        let waited = candidate.waiter.waited(self.now);
        let gives_turn = is_new(candidate) && holding.waited < MAX_WAIT_FOR_TURNS
            || waited >= OVERDUE_AFTER && holding.waited.0 < waited.0 / 2;
        (holding.saves && gives_turn).then(|| holding.since.plus(TIME_SLICE.max(self.min_run_time)))
    }

    /// Until when a holding does not count toward the share for which it would be preempted. A
    /// large job that was overdue would otherwise lose its place to the next small one at once.
    pub(super) fn keeps_share_until(&self, holding: &Holding) -> Option<Timestamp> {
        let end = holding.since.plus(holding.waited);
        (holding.waited >= OVERDUE_AFTER && end > self.now).then_some(end)
    }

    /// Why a holding gives way, given the victims that have been released so far.
    pub(super) fn cause(
        &mut self,
        candidate: Candidate<'_>,
        holding: &Holding,
        grounds: Grounds,
    ) -> Option<PreemptionCause> {
        let claim = candidate.claim();
        let victim = self.claim_of(holding.id)?;
        let mut by_policy = self.quotas.may_preempt(claim, &victim);
        if by_policy == Some(PreemptionCause::FairShare)
            && self.keeps_share_until(holding).is_some()
        {
            self.quotas.release(&victim);
            by_policy = self.quotas.may_preempt(claim, &victim);
            self.quotas.charge(&victim);
        }

        match grounds {
            Grounds::Policy => by_policy,
            Grounds::Turn => Some(PreemptionCause::FairShare),
            Grounds::Move => Some(PreemptionCause::Consolidation),
            Grounds::Yield => by_policy.or_else(|| {
                if victim.assignment.queue == claim.assignment.queue {
                    return Some(PreemptionCause::Opportunistic);
                }

                // A borrower takes nothing from a queue that is within its quota.
                if self.quotas.would_borrow(claim)
                    && victim.assignment.queue.is_some()
                    && !self.quotas.is_borrowing(&victim)
                {
                    return None;
                }

                self.quotas.release(&victim);
                self.quotas.charge(claim);
                let strikes_back = self.quotas.may_preempt(&victim, claim).is_some();
                self.quotas.release(claim);
                self.quotas.charge(&victim);
                (!strikes_back).then_some(PreemptionCause::Opportunistic)
            }),
        }
    }
}

pub(super) fn yields_to(tier: &Tier, candidate: Candidate<'_>) -> bool {
    let class = candidate.waiter.class();
    tier.priority <= class.priority
        && (tier.grip == Grip::Surplus || tier.grip == Grip::Preemptible && !class.is_preemptible)
}

fn is_new(candidate: Candidate<'_>) -> bool {
    candidate.waiter.class().seniority == Seniority::New && candidate.job.view.placed.is_empty()
}
