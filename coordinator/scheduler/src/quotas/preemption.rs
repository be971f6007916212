//! Whether the policies of queues and classes allow one job to preempt another.

use muster_model::PreemptionCause;
use muster_model::queues::PreemptionPolicy;

use super::tree::Forest;
use super::{QueueAssignment, QueueId, QuotaClaim, Quotas};

impl Quotas {
    /// Why `preemptor`, which is not charged, may preempt `victim`, which is. The answer depends on
    /// the usage, so release each victim before asking about the next.
    pub fn may_preempt(
        &self,
        preemptor: &QuotaClaim,
        victim: &QuotaClaim,
    ) -> Option<PreemptionCause> {
        let assignment = &preemptor.assignment;
        let other = &victim.assignment;
        if !assignment.can_preempt {
            return None;
        }
        let outranks = assignment.priority > other.priority;
        let Some(queue) = assignment.queue else {
            // Quota is a promise, which a job outside the queues cannot break.
            return (outranks && other.queue.is_none()).then_some(PreemptionCause::Priority);
        };
        let policy = self.queue(queue).preemption;
        match other.queue {
            Some(same) if same == queue => {
                allows(policy.within_queue, assignment, other).then_some(PreemptionCause::Priority)
            }
            _ if !allows(policy.reclaim, assignment, other) => None,
            // A job outside the queues borrows all that it holds.
            None if !self.would_borrow(preemptor) => Some(PreemptionCause::Reclaim),
            None => outranks.then_some(PreemptionCause::Priority),
            Some(_) if other.root != assignment.root => None,
            Some(other_queue) => self.within_tree(preemptor, queue, victim, other_queue),
        }
    }

    /// The last check of a preemption, with all of its victims released. A preempted job preempts
    /// only within its queue's nominal quota. Otherwise a small job could reclaim quota, a large
    /// one of its queue could displace it and borrow, and two queues could do that to each other
    /// for ever.
    pub fn may_have_victims(&self, preemptor: &QuotaClaim) -> bool {
        !(preemptor.assignment.was_preempted && self.would_borrow(preemptor))
    }

    /// The share that a branch of the tree needs at least for [`Self::may_preempt`] to allow a
    /// victim in it, or `None` if no other queue can have one. `may_shrink` tells whether the
    /// preemptor's own queue can release anything first.
    pub(crate) fn least_share_of_rivals(
        &self,
        preemptor: &QuotaClaim,
        may_shrink: bool,
    ) -> Option<u64> {
        let assignment = &preemptor.assignment;
        let queue = assignment.queue?;
        let policy = self.queue(queue).preemption;
        if !assignment.can_preempt || policy.reclaim == PreemptionPolicy::Never {
            return None;
        }
        if may_shrink || !self.would_borrow(preemptor) {
            return Some(0);
        }
        if assignment.was_preempted {
            return None;
        }

        if self.forest.parent(queue) != assignment.root {
            // A cohort between the queue and the root may be within its quota.
            Some(0)
        } else if self.forest.shares_fairly(queue) {
            self.forest.share(queue, queue, &preemptor.amounts).checked_add(1)
        } else {
            policy.while_borrowing_up_to.map(|_| 0)
        }
    }

    /// The share of the member directly below the root that has the queue.
    pub(crate) fn share_of_branch(&self, queue: QueueId) -> u64 {
        self.branch(queue, self.forest.root(queue)).last().map_or(0, |member| self.share(member))
    }

    /// The share by which the jobs of `other` pay for those of `queue`. It is 0 without fair
    /// sharing. A job outside the queues borrows all that it holds.
    pub(crate) fn rival_share(&self, queue: Option<QueueId>, other: Option<QueueId>) -> u64 {
        match (queue, other) {
            _ if !self.shares_fairly(queue) => 0,
            (_, None) => u64::MAX,
            (Some(own), Some(rival)) if self.is_in_tree(queue, other) => {
                self.branch(rival, own).last().map_or(0, |member| self.share(member))
            }
            _ => 0,
        }
    }

    pub(crate) fn shares_fairly(&self, queue: Option<QueueId>) -> bool {
        queue.is_some_and(|queue| self.forest.shares_fairly(queue))
    }

    /// Whether both are queues, and compete for quota.
    pub(crate) fn is_in_tree(&self, queue: Option<QueueId>, other: Option<QueueId>) -> bool {
        let root = |queue| self.forest.root(queue);
        queue.is_some() && queue.map(root) == other.map(root)
    }

    /// Whether the jobs of `other` may hold what `queue` has lent.
    pub(crate) fn is_borrower(&self, queue: Option<QueueId>, other: Option<QueueId>) -> bool {
        other.is_none_or(|rival| self.is_in_tree(queue, other) && self.share(rival) > 0)
    }

    /// How many levels above `queue` its tree joins `other`. It is `usize::MAX` if it does not.
    pub(crate) fn distance(&self, queue: Option<QueueId>, other: Option<QueueId>) -> usize {
        match queue.zip(other) {
            _ if queue == other => 0,
            Some((own, rival)) if self.is_in_tree(queue, other) => self.branch(own, rival).count(),
            _ => usize::MAX,
        }
    }

    /// Whether the queue has too little quota left for a claim, whatever its user's limits say.
    pub(crate) fn lacks_quota(&self, claim: &QuotaClaim) -> bool {
        self.shortage(claim, Forest::available).is_some()
    }

    /// The members from a queue up to, but without, the first one that also has `to`.
    fn branch(&self, from: QueueId, to: QueueId) -> impl Iterator<Item = QueueId> {
        let has_target = move |member| self.forest.path(to).any(|other| other == member);
        self.forest.path(from).take_while(move |member| !has_target(*member))
    }

    fn within_tree(
        &self,
        preemptor: &QuotaClaim,
        queue: QueueId,
        victim: &QuotaClaim,
        other_queue: QueueId,
    ) -> Option<PreemptionCause> {
        let forest = &self.forest;
        let branch = |from, to| self.branch(from, to);
        let borrows_contested_pool = |member: QueueId| {
            victim.amounts.iter().any(|&(pool, _)| {
                preemptor.amounts.iter().any(|&(wanted, _)| wanted == pool)
                    && forest.would_borrow(member, member, &[(pool, 0)])
            })
        };
        if !branch(other_queue, queue).all(borrows_contested_pool) {
            return None;
        }

        let amounts = &preemptor.amounts;
        if branch(queue, other_queue).any(|member| !forest.would_borrow(member, queue, amounts)) {
            return Some(PreemptionCause::Reclaim);
        }

        if forest.shares_fairly(queue) {
            // The larger of the two shares falls, so the victim cannot strike back.
            let share = forest.share(branch(queue, other_queue).last()?, queue, amounts);
            let is_fairer = share < self.share(branch(other_queue, queue).last()?);
            return is_fairer.then_some(PreemptionCause::FairShare);
        }

        let threshold = self.queue(queue).preemption.while_borrowing_up_to?;
        let priority = victim.assignment.priority;
        (priority < preemptor.assignment.priority && priority <= threshold)
            .then_some(PreemptionCause::Priority)
    }
}

fn allows(policy: PreemptionPolicy, preemptor: &QueueAssignment, victim: &QueueAssignment) -> bool {
    match policy {
        PreemptionPolicy::Never => false,
        PreemptionPolicy::LowerPriority => victim.priority < preemptor.priority,
        PreemptionPolicy::LowerOrNewerEqualPriority => {
            (victim.priority, preemptor.submitted) < (preemptor.priority, victim.submitted)
        }
        PreemptionPolicy::Any => true,
    }
}
