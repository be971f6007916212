//! Compares the claims of different queues by what their queues borrow.

use super::{QueueId, QuotaClaim, Quotas};

/// How many levels of a tree [`Precedence`] tells apart. Deeper levels share the last.
const PRECEDENCE_LEVELS: usize = 4;

/// The order of claims of one tree before priorities count: the smaller goes first. It is the
/// default for a claim that does not borrow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Precedence([u64; PRECEDENCE_LEVELS]);

#[cfg(test)]
impl Precedence {
    pub(crate) fn of_share(share: u64) -> Self {
        Self([share; PRECEDENCE_LEVELS])
    }
}

/// Whether a job's own size counts toward the share by which it is ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareBasis {
    WithJob,
    /// For an overdue job that has been overtaken. Smaller jobs would overtake it without end if
    /// its size still counted.
    WithoutJob,
}

impl Quotas {
    /// The place of a claim that is not charged among the claims of other queues. Those that need
    /// not borrow go first. With fair sharing, those that end up with the lowest share go next.
    pub fn precedence(&self, claim: &QuotaClaim, basis: ShareBasis) -> Precedence {
        let mut levels = [0; PRECEDENCE_LEVELS];
        let Some(queue) = claim.assignment.queue else {
            return Precedence(levels);
        };
        if !self.would_borrow(claim) {
            return Precedence(levels);
        }
        let depth = self.forest.path(queue).count() - 1;
        let is_fair = self.forest.shares_fairly(queue);
        for (member, level) in self.forest.path(queue).zip((0..depth).rev()) {
            let borrows = || u64::from(self.forest.would_borrow(member, queue, &claim.amounts));
            let share = match basis {
                _ if !is_fair => borrows(),
                ShareBasis::WithJob => self.forest.share(member, queue, &claim.amounts),
                ShareBasis::WithoutJob => self.share(member).max(borrows()),
            };
            let slot = &mut levels[level.min(PRECEDENCE_LEVELS - 1)];
            *slot = share.max(*slot);
        }
        Precedence(levels)
    }

    /// Whether a claim that is not charged would get its quota if its queue were idle and no other
    /// queue of its tree borrowed.
    pub fn fits_without_borrowers(&self, claim: &QuotaClaim) -> bool {
        let Some(queue) = claim.assignment.queue else { return true };
        let room = |pool| self.forest.available_without_borrowers(queue, pool);
        claim.amounts.iter().all(|&(pool, needs)| needs <= room(pool))
    }

    /// The weighted share of a queue or cohort, in millionths. It is 0 within the nominal quota.
    pub fn share(&self, member: QueueId) -> u64 {
        self.forest.present_share(member)
    }
}
