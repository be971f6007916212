//! Queues, their quotas, priority classes and the limits of users.
//!
//! [`Quotas::claims`] turns a waiting job into one [`QuotaClaim`] for each choice of flavors. A
//! claim depends only on the job and the configuration, so it can be kept until either changes.
//! Usage is the sum of the claims that were charged. This module knows nothing of nodes.

mod claims;
mod flavors;
mod long_jobs;
mod preemption;
mod shares;
#[cfg(test)]
mod tests;
mod tree;
mod usage;

use std::collections::BTreeMap;

use muster_model::queues::{
    ClusterQueue, Limits, Preemption, QueueName, QueueWait, SchedulerConfig,
};
use muster_model::{
    Millis, ResourceName, Resources, RoleIndex, RoleView, Timestamp, UsageRate, UserName, Wait,
};

pub use claims::HeldClaims;
use flavors::Flavors;
pub use shares::{Precedence, ShareBasis};
pub use tree::QueueId;
use tree::{Amount, Forest, Pool, UNIT};
pub use usage::PoolUsage;

/// The configuration, and what the charged claims use of it.
#[derive(Debug, Default)]
pub struct Quotas {
    config: SchedulerConfig,
    /// The queues of `config`, indexed by [`QueueId`].
    queues: Vec<(QueueName, ClusterQueue)>,
    forest: Forest,
    /// What each user holds in each scope that has limits. `None` is the whole cluster.
    users: BTreeMap<Option<QueueId>, BTreeMap<UserName, Held>>,
    /// The thousandths of GPUs that long jobs hold.
    long_milli_gpus: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Held {
    milli_gpus: u64,
    jobs: u64,
}

/// What a job's names resolve to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueAssignment {
    pub queue: Option<QueueId>,
    /// The root of the queue's tree. Only jobs with the same root compete for quota.
    pub root: Option<QueueId>,
    pub priority: i32,
    /// Whether [`Quotas::may_preempt`] can allow the job any victim.
    pub can_preempt: bool,
    /// See [`muster_model::JobView::was_preempted`].
    pub was_preempted: bool,
    /// Whether the job, while it waits, holds back the later jobs of its queue.
    pub is_strict_fifo: bool,
    /// Whether the job holds resources in a queue that is being drained, and must be evicted.
    pub is_draining: bool,
    /// The limit of the running time that the queue or the cluster imposes.
    pub time_limit: Option<Millis>,
    /// Whether the job counts toward the cluster's limit of long jobs.
    pub is_long: bool,
    pub user: UserName,
    pub submitted: Timestamp,
}

/// The requests of some replicas of a job, summed by role.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Request(Vec<(RoleIndex, RoleRequest)>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct RoleRequest {
    resources: Resources,
    /// Thousandths of shared GPUs.
    gpu_share: u64,
    /// Thousandths of GPUs of all kinds, which the limits of users count.
    milli_gpus: u64,
    replicas: u64,
}

/// What a job would take, or takes, from its queue and from its user's limits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaClaim {
    pub assignment: QueueAssignment,
    flavors: Flavors,
    amounts: Vec<(Pool, Amount)>,
    held: Held,
    /// Whether the job's claim in another queue counts it toward the cluster's limit of jobs.
    is_in_further_queue: bool,
}

/// Whether a claim can be charged now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    /// It fits within the nominal quota of its queue, or has no queue.
    Nominal,
    Borrowing,
    /// It fits once other jobs of its tree end or are preempted.
    QuotaInUse,
    /// It fits once other jobs of its user end, or other long jobs.
    UserLimit,
}

impl Fit {
    pub fn fits(self) -> bool {
        self <= Self::Borrowing
    }
}

impl QuotaClaim {
    /// What the claim takes from its user's limits in a queue, or with `None` in the cluster.
    fn held_in(&self, scope: Option<QueueId>) -> Held {
        let is_counted = scope.is_none() && self.is_in_further_queue;
        Held { jobs: if is_counted { 0 } else { self.held.jobs }, ..self.held }
    }
}

impl Request {
    /// The minimum of a gang.
    pub fn of_roles(roles: &[RoleView]) -> Self {
        let add = |request: Self, (index, role): (usize, &RoleView)| {
            request.with(RoleIndex(index), role, role.replicas)
        };
        roles.iter().enumerate().fold(Self::default(), add)
    }

    /// Adds replicas of a role.
    pub fn with(mut self, index: RoleIndex, role: &RoleView, replicas: u32) -> Self {
        match self.0.iter_mut().find(|(other, _)| *other == index) {
            Some((_, sum)) => *sum = std::mem::take(sum).with(role, replicas),
            None => self.0.push((index, RoleRequest::default().with(role, replicas))),
        }
        self
    }
}

impl RoleRequest {
    fn with(mut self, role: &RoleView, replicas: u32) -> Self {
        let plus = |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(replicas.into()));
        for (name, amount) in role.request.iter() {
            self.resources.set(name.clone(), plus(self.resources.get(name), amount));
        }
        self.gpu_share = plus(self.gpu_share, role.gpu_share.into());
        self.milli_gpus =
            plus(self.milli_gpus, UsageRate::of(&role.request, role.gpu_share).milli_gpus);
        self.replicas = plus(self.replicas, 1);
        self
    }

    fn amount(&self, resource: &ResourceName) -> Amount {
        let whole = Amount::from(self.resources.get(resource)) * UNIT;
        match resource.0.as_str() {
            "pods" => Amount::from(self.replicas) * UNIT,
            "nvidia.com/gpu" => whole + Amount::from(self.gpu_share),
            _ => whole,
        }
    }
}

impl Quotas {
    /// Creates quotas of which nothing is used. Claims of an earlier configuration are not valid
    /// for it.
    pub fn new(config: SchedulerConfig) -> Self {
        let queues = config.queues.clone().into_iter().collect();
        Self { forest: Forest::new(&config), queues, config, ..Self::default() }
    }

    pub fn config(&self) -> &SchedulerConfig {
        &self.config
    }

    pub fn queue_id(&self, name: &QueueName) -> Option<QueueId> {
        self.queues.binary_search_by(|(other, _)| other.cmp(name)).ok().map(QueueId)
    }

    /// The name of the queue of [`QueueAssignment::queue`].
    pub fn queue_name(&self, id: QueueId) -> &QueueName {
        &self.queues[id.0].0
    }

    /// Whom the jobs of a queue may preempt.
    pub fn preemption(&self, id: QueueId) -> Preemption {
        self.queue(id).preemption
    }

    fn queue(&self, id: QueueId) -> &ClusterQueue {
        &self.queues[id.0].1
    }

    /// Adds a claim to the usage, whether or not it fits.
    pub fn charge(&mut self, claim: &QuotaClaim) {
        self.change(claim, Amount::saturating_add, u64::wrapping_add);
    }

    /// Undoes [`Self::charge`].
    pub fn release(&mut self, claim: &QuotaClaim) {
        self.change(claim, Amount::saturating_sub, u64::wrapping_sub);
    }

    fn change(
        &mut self,
        claim: &QuotaClaim,
        apply_to_queue: fn(Amount, Amount) -> Amount,
        apply_to_user: fn(u64, u64) -> u64,
    ) {
        if let Some(queue) = claim.assignment.queue {
            for &(pool, amount) in &claim.amounts {
                self.forest.change(queue, pool, amount, apply_to_queue);
            }
        }
        if claim.assignment.is_long {
            self.long_milli_gpus = apply_to_user(self.long_milli_gpus, claim.held.milli_gpus);
        }
        for (scope, _) in self.user_limits(claim.assignment.queue) {
            let users = self.users.entry(scope).or_default();
            let held = users.entry(claim.assignment.user.clone()).or_default();
            held.milli_gpus = apply_to_user(held.milli_gpus, claim.held.milli_gpus);
            held.jobs = apply_to_user(held.jobs, claim.held_in(scope).jobs);
            if *held == Held::default() {
                users.remove(&claim.assignment.user);
            }
        }
    }

    /// Whether a queue or the cluster limits what each user may hold.
    pub fn limits_users(&self, queue: Option<QueueId>) -> bool {
        self.user_limits(queue).next().is_some()
    }

    /// Whether a claim that is not charged would take its user above a limit.
    pub fn exceeds_user_limit(&self, claim: &QuotaClaim) -> bool {
        self.user_excess(claim, true).is_some()
    }

    /// The scopes that limit the users of a queue.
    fn user_limits(
        &self,
        queue: Option<QueueId>,
    ) -> impl Iterator<Item = (Option<QueueId>, Limits)> + use<> {
        let of_queue = queue.map(|id| (queue, self.queue(id).limits));
        of_queue.into_iter().chain([(None, self.config.limits)]).filter(|(_, limits)| {
            limits.gpus_per_user.is_some() || limits.running_jobs_per_user.is_some()
        })
    }

    /// Whether a claim that is not charged could be charged now.
    pub fn fit(&self, claim: &QuotaClaim) -> Fit {
        if self.limit_excess(claim, true).is_some() {
            Fit::UserLimit
        } else if self.shortage(claim, Forest::available).is_some() {
            Fit::QuotaInUse
        } else if self.would_borrow(claim) {
            Fit::Borrowing
        } else {
            Fit::Nominal
        }
    }

    /// Why a claim cannot be charged now.
    pub fn explain(&self, claim: &QuotaClaim) -> Option<Wait> {
        let quota_in_use = || {
            let (pool, needs, available) = self.shortage(claim, Forest::available)?;
            Some(QueueWait::QuotaInUse {
                queue: self.queue_name(claim.assignment.queue?).clone(),
                flavor: self.forest.flavors[pool.flavor].clone(),
                resource: self.forest.resources[pool.resource].clone(),
                needs,
                available,
            })
        };
        self.limit_excess(claim, true).or_else(quota_in_use).map(Wait::from)
    }

    /// Why a claim could not be charged even if nothing else were.
    fn excess(&self, claim: &QuotaClaim) -> Option<QueueWait> {
        self.limit_excess(claim, false).or_else(|| {
            let (pool, needs, max) = self.shortage(claim, Forest::capacity)?;
            Some(QueueWait::ExceedsQuota {
                queue: self.queue_name(claim.assignment.queue?).clone(),
                flavor: self.forest.flavors[pool.flavor].clone(),
                resource: self.forest.resources[pool.resource].clone(),
                needs,
                max,
            })
        })
    }

    /// The first pool of which a claim needs more than there is room for, with both amounts.
    fn shortage(
        &self,
        claim: &QuotaClaim,
        room: fn(&Forest, QueueId, Pool) -> Amount,
    ) -> Option<(Pool, Amount, Amount)> {
        let queue = claim.assignment.queue?;
        let rooms = claim
            .amounts
            .iter()
            .map(|&(pool, needs)| (pool, needs, room(&self.forest, queue, pool)));
        rooms.into_iter().find(|(_, needs, room)| needs > room)
    }

    fn limit_excess(&self, claim: &QuotaClaim, counts_usage: bool) -> Option<QueueWait> {
        self.user_excess(claim, counts_usage).or_else(|| self.long_job_excess(claim, counts_usage))
    }

    fn user_excess(&self, claim: &QuotaClaim, counts_usage: bool) -> Option<QueueWait> {
        self.user_limits(claim.assignment.queue).find_map(|(scope, limits)| {
            let users = if counts_usage { self.users.get(&scope) } else { None };
            let held = users.and_then(|users| users.get(&claim.assignment.user));
            let Held { milli_gpus: used, jobs } = held.copied().unwrap_or_default();
            let queue = || scope.map(|id| self.queue_name(id).clone());
            let needs = claim.held.milli_gpus;
            if let Some(max) = limits.gpus_per_user
                && needs > (u64::from(max) * 1000).saturating_sub(used)
            {
                return Some(QueueWait::UserGpus { queue: queue(), needs, used, max });
            }
            let max = limits.running_jobs_per_user?;
            (claim.held_in(scope).jobs > u64::from(max).saturating_sub(jobs))
                .then(|| QueueWait::UserJobs { queue: queue(), max })
        })
    }

    /// Whether a claim that is not charged would take its queue above the nominal quota.
    pub fn would_borrow(&self, claim: &QuotaClaim) -> bool {
        claim.assignment.queue.is_some_and(|id| self.forest.would_borrow(id, id, &claim.amounts))
    }

    /// Whether the queue of a charged claim is above its nominal quota in a pool that the claim
    /// uses.
    pub fn is_borrowing(&self, claim: &QuotaClaim) -> bool {
        claim.assignment.queue.is_some_and(|id| {
            claim.amounts.iter().any(|&(pool, _)| self.forest.would_borrow(id, id, &[(pool, 0)]))
        })
    }
}
