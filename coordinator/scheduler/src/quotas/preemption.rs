//! Whether the policies of queues and classes allow one job to preempt another.

use muster_model::PreemptionCause;
use muster_model::queues::PreemptionPolicy;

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

    fn within_tree(
        &self,
        preemptor: &QuotaClaim,
        queue: QueueId,
        victim: &QuotaClaim,
        other_queue: QueueId,
    ) -> Option<PreemptionCause> {
        let forest = &self.forest;
        // The members from a queue up to, but without, the first cohort that has both queues.
        let branch = |from: QueueId, to: QueueId| {
            forest
                .path(from)
                .take_while(move |&member| forest.path(to).all(|other| other != member))
        };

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
