//! Holds quota and limits for jobs that do not fit yet, so that later jobs cannot delay them.
//!
//! A hold keeps nothing from the nodes. It stops a later job only if both jobs do not fit together,
//! and if the later one would still run when the first is due.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Timestamp};

use super::preempt::MAX_WORK;
use super::reserve::{Booking, Due, RENEWAL_INTERVAL, has_lost_patience};
use super::search::Offer;
use super::{Candidate, Round};
use crate::holdings::{Grip, HoldingId};
use crate::nodes::FOREVER;
use crate::order::{GroupSummary, Lane, Turn};
use crate::policy::{OVERDUE_AFTER, PATIENCE};
use crate::quotas::{Fit, QueueId, QuotaClaim, Quotas};
use crate::users::UserId;

/// Limit for the holdings of one tier that are considered for the time at which a hold is due.
const MAX_HOLDINGS_OF_TIER: usize = 512;

/// The first jobs of a round that did not start.
#[derive(Default)]
pub(super) struct Holds<'c> {
    of_queue: BTreeMap<QueueId, Hold<'c>>,
    /// Those of `of_queue` that also stop the borrowers of other queues, by the root of their tree.
    against_borrowers: BTreeMap<QueueId, Vec<Hold<'c>>>,
    /// For the limits of each queue, and with `None` for those of the cluster.
    of_user: BTreeMap<(UserId, Option<QueueId>), Hold<'c>>,
    of_long_jobs: Option<Hold<'c>>,
    /// The holders for which the round has found no end of their wait, with what it assumes.
    without_end: BTreeMap<JobId, Due>,
}

#[derive(Clone, Copy)]
struct Hold<'c> {
    holder: Candidate<'c>,
    /// Whether the job waits for a limit, for quota, or only for nodes.
    fit: Fit,
}

impl<'c> Holds<'c> {
    /// The first job of a queue that did not start, unless it waits for a limit.
    pub(super) fn first_of(&self, queue: QueueId) -> Option<Candidate<'c>> {
        self.of_queue.get(&queue).map(|hold| hold.holder)
    }
}

impl<'c> Round<'c> {
    /// Holds what a job needs from its queue and from its limits. A job that waits for a limit
    /// holds no quota, because it must not hold back the jobs to which that limit does not apply.
    pub(super) fn hold_for(&mut self, holder: Candidate<'c>, turn: &Turn, fit: Fit) {
        if fit == Fit::QuotaInUse && self.is_overdue(holder) {
            self.drop_endless_hold(holder.waiter.assignment().queue);
        }
        if self.must_pin(holder, turn, fit) {
            self.memory.turns.pinned.insert(holder.id());
        }
        let hold = Hold { holder, fit };
        let claim = holder.claim();
        let assignment = holder.waiter.assignment();

        if self.quotas.limits_users(assignment.queue) {
            for scope in [assignment.queue, None] {
                self.holds.of_user.entry((holder.job.user, scope)).or_insert(hold);
            }
        }
        if assignment.is_long && !self.quotas.exceeds_user_limit(claim) {
            self.holds.of_long_jobs.get_or_insert(hold);
        }

        let Some((queue, root)) = assignment.queue.zip(assignment.root) else { return };
        if fit != Fit::UserLimit
            && let Entry::Vacant(first) = self.holds.of_queue.entry(queue)
        {
            first.insert(hold);
            if self.stops_borrowers(hold) {
                self.holds.against_borrowers.entry(root).or_default().push(hold);
            }
        }
    }

    /// A job that services may keep waiting for ever stops nobody, so its hold would leave the
    /// later jobs of its queue without one.
    fn drop_endless_hold(&mut self, queue: Option<QueueId>) {
        if let Some(queue) = queue
            && self.records.holdings.has_services()
            && let Some(&hold) = self.holds.of_queue.get(&queue)
            && !hold.fit.fits()
            && self.due_of(hold).time == FOREVER
        {
            self.holds.of_queue.remove(&queue);
        }
    }

    pub(super) fn is_overdue(&self, candidate: Candidate<'_>) -> bool {
        candidate.waiter.waited(self.now) >= OVERDUE_AFTER
    }

    /// Whether a job that did not start keeps its place at the front until it does.
    fn must_pin(&self, candidate: Candidate<'c>, turn: &Turn, fit: Fit) -> bool {
        if !self.is_overdue(candidate) {
            return false;
        }

        let assignment = candidate.waiter.assignment();
        let since = candidate.waiter.position.entry.waiting_since;
        let starts = self.grants.iter().filter(|grant| grant.is_start);
        let mut overtakers = starts.filter_map(|grant| grant.job.waiter()).filter(|other| {
            other.position.entry.waiting_since > since
                && other.assignment().priority <= assignment.priority
        });
        if fit == Fit::UserLimit {
            let competes_as_long_job =
                assignment.is_long && !self.quotas.exceeds_user_limit(candidate.claim());
            return overtakers.any(|other| {
                other.position.user == candidate.job.user
                    || competes_as_long_job && other.assignment().is_long
            });
        }

        let Some(queue) = assignment.queue else { return false };
        match self.holds.of_queue.get(&queue) {
            None if turn.lane == Lane::Overdue && !fit.fits() => true,
            Some(Hold { holder, .. })
                if self.memory.turns.pinned.contains(&holder.id())
                    && holder.waiter.position.entry.waiting_since <= since =>
            {
                false
            }
            // The overdue lane does not help a job that is overtaken because it borrows more.
            _ => overtakers.next().is_some() && self.quotas.would_borrow(candidate.claim()),
        }
    }

    /// Whether a job waits for quota that its queue has lent, or is overdue and has only borrowers
    /// in its way.
    fn stops_borrowers(&self, hold: Hold<'c>) -> bool {
        let claim = hold.holder.claim();
        if hold.holder.waiter.waited(self.now) < PATIENCE {
            false
        } else if self.quotas.would_borrow(claim) {
            self.is_overdue(hold.holder) && self.quotas.fits_without_borrowers(claim)
        } else {
            !hold.fit.fits()
        }
    }

    /// Returns a job ahead whose quota or limit this one would still use when that job is due.
    pub(super) fn quota_holder(
        &mut self,
        candidate: Candidate<'c>,
        until: Timestamp,
    ) -> Option<(JobId, Due)> {
        self.limit_holder(candidate).or_else(|| self.holder_in_tree(candidate, until))
    }

    /// Whether a job ahead holds the quota that each job of a class needs. A class still needs its
    /// turn if it might hold the quota of its queue, or a limit.
    pub(super) fn lacks_quota_for_all(&mut self, group: GroupSummary<'_>) -> bool {
        let class = group.key.class;
        let has_own_hold =
            class.queue.is_some_and(|queue| self.holds.of_queue.contains_key(&queue));
        let may_hold_limit = class.is_long || self.quotas.limits_users(class.queue);
        if class.is_preemptible || !has_own_hold || may_hold_limit {
            return false;
        }

        let job = &self.records.jobs[&group.job];
        let Some(waiter) = job.waiter() else { return false };
        let until = self.now.plus(group.front.shortest_time_limit);
        let mut choices = (0..waiter.claims.len()).map(|choice| Candidate { job, waiter, choice });
        choices.all(|candidate| self.holder_in_tree(candidate, until).is_some())
    }

    fn holder_in_tree(
        &mut self,
        candidate: Candidate<'c>,
        until: Timestamp,
    ) -> Option<(JobId, Due)> {
        let assignment = candidate.waiter.assignment();
        if let Some(&own) = self.holds.of_queue.get(&assignment.queue?)
            && !is_outranked(own, candidate)
            && let Some(holder) = self.enforce(own, candidate, Quotas::lacks_quota, until)
        {
            return Some(holder);
        }
        if !self.quotas.would_borrow(candidate.claim()) {
            return None;
        }

        let root = assignment.root?;
        for index in 0..self.holds.against_borrowers.get(&root)?.len() {
            let hold = self.holds.against_borrowers[&root][index];
            if hold.holder.waiter.assignment().queue != assignment.queue
                && (self.is_overdue(hold.holder) || !self.quotas.would_borrow(hold.holder.claim()))
                && let Some(holder) = self.enforce(hold, candidate, Quotas::lacks_quota, until)
            {
                return Some(holder);
            }
        }
        None
    }

    /// Like [`Self::quota_holder`], but only for the limits of users and of long jobs.
    pub(super) fn limit_holder(&mut self, candidate: Candidate<'c>) -> Option<(JobId, Due)> {
        let assignment = candidate.waiter.assignment();
        let of_user = [assignment.queue, None]
            .map(|scope| self.holds.of_user.get(&(candidate.job.user, scope)).copied());
        let of_long_jobs = if assignment.is_long { self.holds.of_long_jobs } else { None };
        let holds = of_user.into_iter().flatten().chain(of_long_jobs);
        let mut holds = holds.filter(|hold| !is_outranked(*hold, candidate));
        holds.find_map(|hold| {
            let end = candidate.job.end(assignment, self.now);
            self.enforce(hold, candidate, |quotas, claim| quotas.fit(claim) == Fit::UserLimit, end)
        })
    }

    /// Returns the holder if it stops a job that would run `until` then. They compete if the job
    /// is in `conflict` with the quotas once the holder is charged.
    fn enforce(
        &mut self,
        hold: Hold<'c>,
        candidate: Candidate<'c>,
        conflict: fn(&Quotas, &QuotaClaim) -> bool,
        until: Timestamp,
    ) -> Option<(JobId, Due)> {
        let Hold { holder, fit, .. } = hold;
        if holder.id() == candidate.id() || holder.waiter.waited(self.now) < PATIENCE {
            return None;
        }
        // Without room now, the job has none beside the holder either.
        let mut competes = conflict(self.quotas, candidate.claim());
        if !competes {
            self.quotas.charge(holder.claim());
            competes = conflict(self.quotas, candidate.claim());
            self.quotas.release(holder.claim());
        }
        if !competes {
            return None;
        }

        let due = if fit.fits() { self.due_on_nodes(holder.id())? } else { self.due_of(hold) };
        let is_binding = !due.is_guess || has_lost_patience(holder, due, self.now);
        (is_binding && due.time < until).then_some((holder.id(), due))
    }

    /// When enough jobs have ended for a job to get the quota or the limit that it lacks.
    fn due_of(&mut self, hold: Hold<'c>) -> Due {
        let candidate = hold.holder;
        if let Some(due) = self.holds.without_end.get(&candidate.id()) {
            return *due;
        }

        let booking =
            self.memory.bookings.get(&candidate.id()).filter(|booking| booking.nodes.is_empty());
        let is_busy = self.work > MAX_WORK;
        if let Some(booking) = booking.filter(|booking| is_busy || booking.renew_at > self.now) {
            return booking.due;
        }

        let mut due = Due { time: self.now, is_guess: false };
        if is_busy {
            return due;
        }

        let mut has_services = false;
        let mut offers = Vec::new();
        for id in self.holdings_in_the_way(hold) {
            let Some(holding) = self.records.jobs[&id.job].holding(id.part) else { continue };
            match self.price_of_wait(candidate, &holding) {
                Some(price) => offers.push(Offer { price, holding }),
                None => has_services = true,
            }
        }
        offers.sort_unstable_by_key(Offer::key);
        let last = offers.iter().position(|offer| {
            self.discharge(offer.holding.id);
            self.quotas.fit(candidate.claim()) < hold.fit
        });
        let released = &offers[..last.map_or(offers.len(), |last| last + 1)];
        for offer in released.iter() {
            self.charge(offer.holding.id);
        }
        self.work += offers.len();

        let Some(last) = last else {
            // With services, the quota may never be free, so the job must not hold back the others.
            // Otherwise, jobs that start in this round hold it, and the next round knows more.
            if has_services {
                due = Due { time: FOREVER, is_guess: true };
            }
            self.holds.without_end.insert(candidate.id(), due);
            return due;
        };

        let price = offers[last].price;
        // A job that could not use the quota would only drain its queue again and again.
        due = if self.can_get_nodes(candidate) {
            Due { time: Timestamp(price.rank), is_guess: price.loss > 0 }
        } else {
            Due { time: FOREVER, is_guess: true }
        };
        let renew_at = self.now.plus(RENEWAL_INTERVAL);
        let booking = Booking { due, nodes: BTreeSet::new(), renew_at };
        self.memory.bookings.insert(candidate.id(), booking);
        due
    }

    /// The holdings that count toward the quota or the limit that a job lacks.
    fn holdings_in_the_way(&self, hold: Hold<'c>) -> Vec<HoldingId> {
        let holdings = &self.records.holdings;
        let assignment = hold.holder.waiter.assignment();
        if hold.fit != Fit::UserLimit {
            let grips = Grip::ALL.into_iter();
            let tiers = grips.flat_map(|grip| holdings.tiers_in(grip, assignment.root));
            let ids = tiers.flat_map(|(_, ids)| ids.iter().rev().take(MAX_HOLDINGS_OF_TIER));
            return ids.map(|(_, id)| *id).collect();
        }

        let user = hold.holder.job.user;
        let of_tier = |tier| holdings.of_user(user, tier).rev().take(MAX_HOLDINGS_OF_TIER);
        let mut ids: BTreeSet<HoldingId> = holdings.tiers_of_user(user).flat_map(of_tier).collect();
        if assignment.is_long {
            let jobs = self.records.long_jobs.iter().map(|id| &self.records.jobs[id]);
            ids.extend(jobs.flat_map(|job| job.holdings()).map(|holding| holding.id));
        }
        ids.into_iter().collect()
    }
}

/// A job with a higher priority can come later in a round, because it borrows more.
fn is_outranked(hold: Hold<'_>, candidate: Candidate<'_>) -> bool {
    hold.holder.waiter.assignment().priority < candidate.waiter.assignment().priority
}
