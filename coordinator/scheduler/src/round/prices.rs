//! The order in which holdings become victims.

use super::grounds::Grounds;
use super::search::Price;
use super::{Candidate, Round};
use crate::holdings::{Grip, Holding, Tier};
use crate::policy::RESTART_COST;

/// From the highest bit down, a rank has the kind of the victim, its queue's share, its priority,
/// and whether a service goes down with it.
const KIND_SHIFT: u32 = 61;
const SHARE_SHIFT: u32 = 33;
const PRIORITY_SHIFT: u32 = 1;
const MAX_SHARE: u64 = (1 << (KIND_SHIFT - SHARE_SHIFT)) - 1;

/// The loss of a service that goes down. It exceeds the lost work of any batch job.
const OUTAGE_LOSS: u64 = 1 << 54;

impl Round<'_> {
    /// Optional replicas go first, then preemptible jobs, then the jobs of other queues. Within
    /// each kind, the largest share pays first, and then the lowest priority.
    pub(super) fn rank_of_tier(&self, candidate: Candidate<'_>, tier: &Tier) -> u64 {
        let queue = candidate.waiter.assignment().queue;
        let is_own_and_firm = tier.grip == Grip::Firm && tier.queue == queue;
        let kind = tier.grip as u64 + u64::from(is_own_and_firm);
        let share = self.quotas.rival_share(queue, tier.queue).min(MAX_SHARE);
        let priority = u64::from(tier.priority.abs_diff(i32::MIN));
        kind << KIND_SHIFT | (MAX_SHARE - share) << SHARE_SHIFT | priority << PRIORITY_SHIFT
    }

    /// Within a tier, the last replica of a service goes last. Otherwise the lost work counts.
    pub(super) fn price_of_victim(&self, holding: &Holding, grounds: Grounds, rank: u64) -> Price {
        let unsaved = self.now.since(holding.saved).0.saturating_mul(holding.weight);
        // Among jobs that take turns, those that have waited least go first, whatever their size.
        let delay = match grounds {
            Grounds::Turn => holding.waited.0.saturating_add(RESTART_COST.0).saturating_mul(1000),
            _ => RESTART_COST.0.saturating_mul(holding.weight),
        };
        let loss = unsaved.saturating_add(delay);
        if holding.is_service && self.is_last_replica(holding) {
            return Price { rank: rank | 1, loss: loss.saturating_add(OUTAGE_LOSS) };
        }
        Price { rank, loss }
    }

    /// The oldest replica of a service that stays counts as its last. A notebook has only one.
    fn is_last_replica(&self, holding: &Holding) -> bool {
        let job = &self.records.jobs[&holding.id.job];
        let mut replicas = self.records.holdings.replicas_of_service(job);
        replicas.find(|id| !self.victims.contains(id)) == Some(holding.id)
    }
}
