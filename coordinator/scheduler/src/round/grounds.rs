//! Who may take whose resources.
//!
//! No rule lets a victim take its resources back from its preemptor, so preemptions form no cycles.
//! Preemptible jobs do take turns, but a job claims a turn only when it is new, or when it has
//! waited twice as long as its victim.

use std::collections::BTreeMap;

use muster_model::queues::PreemptionPolicy;
use muster_model::{PreemptionCause, Timestamp};

use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, Members, Tier};
use crate::line::Seniority;
use crate::policy::{MAX_WAIT_FOR_TURNS, OVERDUE_AFTER, TIME_SLICE};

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

/// Tiers with their members, and the grounds on which they might give way.
pub(super) type Targets<'c> = BTreeMap<Tier, (Grounds, &'c Members)>;

impl<'c> Round<'c> {
    fn can_preempt(&self, candidate: Candidate<'_>) -> bool {
        !self.records.forbids_preemption && !candidate.waiter.class().never_preempts
    }

    /// The tiers in which a job can look for victims.
    pub(super) fn targets(&mut self, candidate: Candidate<'c>) -> Targets<'c> {
        let holdings = &self.records.holdings;
        let assignment = candidate.waiter.assignment();
        if !self.can_preempt(candidate) {
            return Targets::new();
        }
        let roots = if assignment.can_preempt {
            [Some(assignment.root), assignment.root.map(|_| None)]
        } else {
            [None, None]
        };
        let roots = roots.into_iter().flatten();
        let firm = roots.flat_map(|root| holdings.tiers_in(Grip::Firm, root));
        let yielding = holdings.tiers(Grip::Surplus).chain(holdings.tiers(Grip::Preemptible));
        let mut targets = Targets::new();
        for (tier, members) in yielding.chain(firm) {
            self.work += 1;
            targets
                .extend(self.grounds(candidate, tier).map(|grounds| (*tier, (grounds, members))));
        }
        targets
    }

    /// The tiers whose holdings a job can move to other nodes.
    pub(super) fn movable(&self, candidate: Candidate<'c>) -> Targets<'c> {
        let tiers = self.records.holdings.tiers(Grip::Preemptible).filter(|(tier, _)| {
            self.can_preempt(candidate) && tier.priority <= candidate.waiter.assignment().priority
        });
        tiers.map(|(tier, members)| (*tier, (Grounds::Move, members))).collect()
    }

    fn grounds(&self, candidate: Candidate<'_>, tier: &Tier) -> Option<Grounds> {
        if yields_to(tier, candidate) {
            Some(Grounds::Yield)
        } else if self.policy_may_allow(candidate, tier) {
            Some(Grounds::Policy)
        } else {
            self.takes_turns(candidate, tier).then_some(Grounds::Turn)
        }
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

    /// Why a holding gives way, given the victims that have been released so far.
    pub(super) fn cause(
        &mut self,
        candidate: Candidate<'_>,
        holding: &Holding,
        grounds: Grounds,
    ) -> Option<PreemptionCause> {
        let claim = candidate.claim();
        let victim = self.claim_of(holding.id)?;
        let by_policy = || self.quotas.may_preempt(claim, &victim);
        match grounds {
            Grounds::Policy => by_policy(),
            Grounds::Turn => Some(PreemptionCause::FairShare),
            Grounds::Move => Some(PreemptionCause::Consolidation),
            Grounds::Yield => by_policy().or_else(|| {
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

fn yields_to(tier: &Tier, candidate: Candidate<'_>) -> bool {
    let class = candidate.waiter.class();
    tier.priority <= class.priority
        && (tier.grip == Grip::Surplus || tier.grip == Grip::Preemptible && !class.is_preemptible)
}

fn is_new(candidate: Candidate<'_>) -> bool {
    candidate.waiter.class().seniority == Seniority::New && candidate.job.view.placed.is_empty()
}
