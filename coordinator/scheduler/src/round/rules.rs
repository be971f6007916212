//! Names the rule that keeps a waiting job from preempting.

use muster_model::{PreemptionRule, Wait};

use super::grounds::{Grounds, yields_to};
use super::{Candidate, Round};
use crate::holdings::{Grip, Members, Tier};
use crate::job::Job;
use crate::line::Class;
use crate::quotas::Fit;
use crate::users::UserId;

/// If several rules apply, the first is named: those that concern the job itself, and then those
/// that protect the nearest jobs.
const BY_RELEVANCE: [PreemptionRule; 10] = [
    PreemptionRule::Upgrade,
    PreemptionRule::PriorityClass,
    PreemptionRule::WasPreempted,
    PreemptionRule::MinRunTime,
    PreemptionRule::WithinQueue,
    PreemptionRule::Reclaim,
    PreemptionRule::Borrowing,
    PreemptionRule::FairShare,
    PreemptionRule::OtherQueue,
    PreemptionRule::NoQueue,
];

/// The jobs to which the same rule applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standing {
    class: Class,
    fit: Fit,
    would_borrow: bool,
    /// Only set for a job that waits for its user's limit.
    user: Option<UserId>,
}

impl<'c> Round<'c> {
    /// Adds the rule to the cause of a wait, if one protects jobs that could be expected to give
    /// way: those of a lower priority, preemptible ones, and those that use the job's quota.
    pub(crate) fn with_preemption_rule(
        &mut self,
        job: &'c Job,
        choice: usize,
        cause: Wait,
    ) -> Wait {
        let Some(waiter) = job.waiter() else { return cause };
        let candidate = Candidate { job, waiter, choice };
        if self.quotas.exceeds_long_job_limit(candidate.claim()) {
            return cause;
        }

        let fit = self.quotas.fit(candidate.claim());
        let standing = Standing {
            class: Class { shape: 0, ..*waiter.class() },
            fit,
            would_borrow: self.quotas.would_borrow(candidate.claim()),
            user: (fit == Fit::UserLimit).then_some(job.user),
        };

        if !self.rules.contains_key(&standing) {
            let rule = self.most_relevant_rule(candidate, fit);
            self.rules.insert(standing, rule);
        }
        match self.rules[&standing] {
            Some(rule) => Wait::MayNotPreempt { rule, cause: Box::new(cause) },
            None => cause,
        }
    }

    fn most_relevant_rule(&mut self, candidate: Candidate<'c>, fit: Fit) -> Option<PreemptionRule> {
        let holdings = &self.records.holdings;
        let queue = candidate.waiter.assignment().queue;
        let grips = [Grip::Surplus, Grip::Preemptible, Grip::Firm];
        let mut rules = Vec::new();
        for (tier, members) in grips.into_iter().flat_map(|grip| holdings.tiers(grip)) {
            let is_in_the_way = match fit {
                Fit::UserLimit => holdings.of_user(candidate.job.user, *tier).next().is_some(),
                Fit::QuotaInUse => self.quotas.is_in_tree(queue, tier.queue),
                Fit::Nominal | Fit::Borrowing => true,
            };
            if is_in_the_way && self.is_expected_victim(candidate, tier) {
                rules.extend(self.rule_for_tier(candidate, tier, members));
            }
        }
        BY_RELEVANCE.into_iter().find(|rule| rules.contains(rule))
    }

    fn is_expected_victim(&self, candidate: Candidate<'_>, tier: &Tier) -> bool {
        let assignment = candidate.waiter.assignment();
        let borrows_from_job = || {
            assignment.queue.is_some()
                && tier.queue != assignment.queue
                && self.quotas.is_borrower(assignment.queue, tier.queue)
                && !self.quotas.would_borrow(candidate.claim())
        };
        tier.priority < assignment.priority || yields_to(tier, candidate) || borrows_from_job()
    }

    /// The rule that protects the latest holding of a tier.
    fn rule_for_tier(
        &mut self,
        candidate: Candidate<'c>,
        tier: &Tier,
        members: &Members,
    ) -> Option<PreemptionRule> {
        let (_, id) = members.iter().rfind(|(_, id)| id.job != candidate.id())?;
        let holding = self.records.jobs[&id.job].holding(id.part)?;
        if self.records.forbids_preemption {
            return Some(PreemptionRule::Upgrade);
        }
        if candidate.waiter.class().never_preempts {
            return Some(PreemptionRule::PriorityClass);
        }

        let grounds = self.grounds(candidate, tier);
        if let Some(grounds) = grounds
            && self.cause(candidate, &holding, grounds).is_some()
        {
            if grounds == Grounds::Policy && !self.quotas.may_have_victims(candidate.claim()) {
                return Some(PreemptionRule::WasPreempted);
            }
            let is_too_young = holding.since.plus(self.min_run_time) > self.now;
            return is_too_young.then_some(PreemptionRule::MinRunTime);
        }

        let queue = candidate.waiter.assignment().queue;
        Some(if queue.is_none() {
            PreemptionRule::NoQueue
        } else if tier.queue == queue {
            PreemptionRule::WithinQueue
        } else if !self.quotas.is_borrower(queue, tier.queue) {
            PreemptionRule::OtherQueue
        } else if grounds.is_none() {
            PreemptionRule::Reclaim
        } else if !self.quotas.would_borrow(candidate.claim()) {
            PreemptionRule::OtherQueue
        } else if tier.queue.is_some() && self.quotas.shares_fairly(queue) {
            PreemptionRule::FairShare
        } else {
            PreemptionRule::Borrowing
        })
    }
}
