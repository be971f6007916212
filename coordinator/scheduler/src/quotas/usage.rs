//! The usage of queues and cohorts by name, for statuses.

use muster_model::ResourceName;
use muster_model::queues::{CohortName, FlavorName};

use super::{QueueId, QuotaClaim, Quotas};

/// An amount of one resource in one flavor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolUsage<'a> {
    pub flavor: &'a FlavorName,
    pub resource: &'a ResourceName,
    /// In thousandths of the resource's base unit.
    pub amount: u128,
}

impl Quotas {
    pub fn cohort_id(&self, name: &CohortName) -> Option<QueueId> {
        self.forest.cohorts.get(name).copied()
    }

    /// What a queue uses of a resource in a flavor, in thousandths of the resource's base unit.
    pub fn usage(&self, queue: QueueId, flavor: &FlavorName, resource: &ResourceName) -> u128 {
        self.forest.pool(resource, flavor).map_or(0, |pool| self.forest.account(queue, pool).usage)
    }

    /// What a claim takes from its queue.
    pub fn amounts<'a>(&'a self, claim: &'a QuotaClaim) -> impl Iterator<Item = PoolUsage<'a>> {
        claim.amounts.iter().map(|&(pool, amount)| PoolUsage {
            flavor: &self.forest.flavors[pool.flavor],
            resource: &self.forest.resources[pool.resource],
            amount,
        })
    }
}
