//! The trees of cohorts and queues, with the quota and usage of each member.
//!
//! A member keeps the part of its quota that it does not lend. The rest of its quota, and the usage
//! above what it keeps, count toward its parent.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use muster_model::ResourceName;
use muster_model::queues::{CohortName, FlavorName, Member, SchedulerConfig};

/// Thousandths of a resource's base unit, so that shared GPUs count exactly and no sum overflows.
pub(super) type Amount = u128;

/// The amount of one base unit, and the default weight.
pub(super) const UNIT: Amount = 1000;

/// The index of the flavor of running jobs whose nodes have none. Nobody has quota in it.
pub(super) const UNKNOWN_FLAVOR: usize = 0;

/// The share of a member that borrows all that its cohort has, at the default weight.
const FULL_SHARE: Amount = 1_000_000;

/// A ClusterQueue or a cohort. It is valid until the configuration changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId(pub(super) usize);

#[cfg(test)]
impl QueueId {
    pub(crate) fn of_index(index: usize) -> Self {
        Self(index)
    }

    pub(crate) fn index(self) -> usize {
        self.0
    }
}

/// One resource in one flavor, by their indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pool {
    pub(super) resource: usize,
    pub(super) flavor: usize,
}

/// What a member has of one pool.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Account {
    /// Its nominal quota, plus what its children lend.
    pub(super) quota: Amount,
    /// The part of `quota` that it does not lend.
    kept: Amount,
    borrowing_limit: Option<Amount>,
    lending_limit: Option<Amount>,
    pub(super) usage: Amount,
    /// The sum of what its queues use above their nominal quotas.
    borrowed: Amount,
}

static EMPTY_ACCOUNT: Account = Account {
    quota: 0,
    kept: 0,
    borrowing_limit: None,
    lending_limit: None,
    usage: 0,
    borrowed: 0,
};

#[derive(Debug, Default)]
struct QuotaNode {
    parent: Option<QueueId>,
    weight: Option<u64>,
    /// There are only a few, and a search for victims reads them very often.
    accounts: Vec<(Pool, Account)>,
    /// The most that its parent could give it of each resource, over all flavors.
    lendable: Vec<(usize, Amount)>,
    /// For a root: whether any member of its tree has a weight.
    shares_fairly: bool,
    /// Its weighted share, if that has been read since its usage last changed.
    share: OnceLock<u64>,
}

impl QuotaNode {
    fn position(&self, pool: Pool) -> Option<usize> {
        self.accounts.iter().position(|(other, _)| *other == pool)
    }

    fn open_account(&mut self, pool: Pool) -> &mut Account {
        let index = self.position(pool).unwrap_or_else(|| {
            self.accounts.push((pool, Account::default()));
            self.accounts.len() - 1
        });
        &mut self.accounts[index].1
    }
}

/// All trees. The queues come first, in the order of their names.
#[derive(Debug, Default)]
pub(super) struct Forest {
    nodes: Vec<QuotaNode>,
    pub(super) cohorts: BTreeMap<CohortName, QueueId>,
    pub(super) resources: Vec<ResourceName>,
    pub(super) flavors: Vec<FlavorName>,
}

impl Forest {
    pub(super) fn new(config: &SchedulerConfig) -> Self {
        // No object can have this name.
        let mut forest = Self { flavors: vec![FlavorName("(unknown)".into())], ..Self::default() };
        let queues = || config.queues.values().map(|queue| &queue.member);
        let members = || queues().chain(config.cohorts.values());
        let parents = members().filter_map(|member| member.parent.as_ref());
        for name in config.cohorts.keys().chain(parents) {
            let id = QueueId(config.queues.len() + forest.cohorts.len());
            forest.cohorts.entry(name.clone()).or_insert(id);
        }
        for member in members() {
            let node = forest.node_of(member, config);
            forest.nodes.push(node);
        }
        for name in config.flavors.keys() {
            intern(&mut forest.flavors, name);
        }
        forest.nodes.resize_with(config.queues.len() + forest.cohorts.len(), QuotaNode::default);

        let mut deepest_first: Vec<_> = (0..forest.nodes.len()).map(QueueId).collect();
        deepest_first.sort_by_cached_key(|&id| std::cmp::Reverse(forest.path(id).count()));
        for &id in &deepest_first {
            forest.lend_to_parent(id);
        }
        for id in deepest_first {
            let Some(parent) = forest.parent(id) else { continue };
            let mut lendable = BTreeMap::new();
            for &(pool, _) in &forest.nodes[forest.root(id).0].accounts {
                *lendable.entry(pool.resource).or_default() += forest.capacity(parent, pool);
            }
            forest.nodes[id.0].lendable = lendable.into_iter().collect();
        }
        forest
    }

    fn node_of(&mut self, member: &Member, config: &SchedulerConfig) -> QuotaNode {
        // Members of a cycle, and those below it, stand alone. Their queues admit nothing.
        let parent = member.parent.as_ref().filter(|name| config.cycle_above(name).is_none());
        let mut node = QuotaNode {
            parent: parent.and_then(|name| self.cohorts.get(name).copied()),
            weight: member.weight,
            shares_fairly: member.weight.is_some(),
            ..QuotaNode::default()
        };
        let scaled = |amount: u64| Amount::from(amount) * UNIT;
        for quotas in member.groups.iter().flat_map(|group| &group.flavors) {
            let flavor = intern(&mut self.flavors, &quotas.flavor);
            for (resource, quota) in &quotas.quotas {
                let pool = Pool { resource: intern(&mut self.resources, resource), flavor };
                let account = Account {
                    quota: scaled(quota.nominal),
                    borrowing_limit: quota.borrowing_limit.map(scaled),
                    lending_limit: quota.lending_limit.map(scaled),
                    ..Account::default()
                };
                *node.open_account(pool) = account;
            }
        }
        node
    }

    fn lend_to_parent(&mut self, id: QueueId) {
        let Some(parent) = self.parent(id) else { return };
        let mut accounts = std::mem::take(&mut self.nodes[id.0].accounts);
        for (pool, account) in &mut accounts {
            let lent = account.lending_limit.unwrap_or(Amount::MAX).min(account.quota);
            account.kept = account.quota - lent;
            self.nodes[parent.0].open_account(*pool).quota += lent;
        }
        self.nodes[id.0].accounts = accounts;
        self.nodes[parent.0].shares_fairly |= self.nodes[id.0].shares_fairly;
    }

    pub(super) fn pool(&self, resource: &ResourceName, flavor: &FlavorName) -> Option<Pool> {
        Some(Pool {
            resource: self.resources.iter().position(|name| name == resource)?,
            flavor: self.flavors.iter().position(|name| name == flavor)?,
        })
    }

    pub(super) fn parent(&self, id: QueueId) -> Option<QueueId> {
        self.nodes[id.0].parent
    }

    /// A member and its ancestors, from the bottom up.
    pub(super) fn path(&self, id: QueueId) -> impl Iterator<Item = QueueId> + '_ {
        std::iter::successors(Some(id), |&id| self.parent(id))
    }

    pub(super) fn root(&self, id: QueueId) -> QueueId {
        self.path(id).last().unwrap_or(id)
    }

    pub(super) fn shares_fairly(&self, id: QueueId) -> bool {
        self.nodes[self.root(id).0].shares_fairly
    }

    pub(super) fn account(&self, id: QueueId, pool: Pool) -> &Account {
        let node = &self.nodes[id.0];
        node.position(pool).map_or(&EMPTY_ACCOUNT, |index| &node.accounts[index].1)
    }

    /// Changes a queue's usage, and that of its ancestors by the part that it does not keep.
    pub(super) fn change(
        &mut self,
        queue: QueueId,
        pool: Pool,
        mut amount: Amount,
        apply: fn(Amount, Amount) -> Amount,
    ) {
        // A job may still run in a flavor that its queue no longer lists, but it may not grow.
        let node = &mut self.nodes[queue.0];
        if node.position(pool).is_none() {
            node.open_account(pool).borrowing_limit = Some(0);
        }

        let own = self.account(queue, pool);
        let borrowed = apply(own.usage, amount).saturating_sub(own.quota).abs_diff(own.borrowed);
        let mut next = Some(queue);
        while let Some(node) = next.map(|id| &mut self.nodes[id.0]) {
            let account = node.open_account(pool);
            let before = account.usage.saturating_sub(account.kept);
            account.usage = apply(account.usage, amount);
            account.borrowed = apply(account.borrowed, borrowed);
            amount = account.usage.saturating_sub(account.kept).abs_diff(before);
            node.share.take();
            next = node.parent;
        }
    }

    /// How much more a member can use now.
    pub(super) fn available(&self, id: QueueId, pool: Pool) -> Amount {
        self.room(id, pool, |account| account.usage)
    }

    /// How much a queue could use if it were idle and no other queue of its tree borrowed.
    pub(super) fn available_without_borrowers(&self, queue: QueueId, pool: Pool) -> Amount {
        let own = self.account(queue, pool);
        let root = self.account(self.root(queue), pool);
        let freed = own.usage + root.borrowed - own.borrowed;
        (root.quota + own.kept.saturating_sub(own.usage) + freed).saturating_sub(root.usage)
    }

    /// How much a member could use if its whole tree were idle.
    pub(super) fn capacity(&self, id: QueueId, pool: Pool) -> Amount {
        self.room(id, pool, |_| 0)
    }

    fn room(&self, id: QueueId, pool: Pool, usage: fn(&Account) -> Amount) -> Amount {
        // The room of a member is what it keeps plus its parent's room, up to its borrowing limit.
        let mut kept_below = 0;
        let mut room = Amount::MAX;
        for member in self.path(id) {
            let account = self.account(member, pool);
            let limit =
                if self.parent(member).is_some() { account.borrowing_limit } else { Some(0) };
            if let Some(limit) = limit {
                room =
                    room.min(kept_below + (account.quota + limit).saturating_sub(usage(account)));
            }
            kept_below += account.kept.saturating_sub(usage(account));
        }
        room
    }

    /// The usage of `member`, which is `queue` or one of its ancestors, if `queue` used `amount`
    /// more.
    fn usage_with(&self, member: QueueId, queue: QueueId, pool: Pool, amount: Amount) -> Amount {
        if member == queue {
            return self.account(queue, pool).usage + amount;
        }
        let below =
            self.path(queue).take_while(|&id| id != member).map(|id| self.account(id, pool));
        let kept: Amount = below.map(|account| account.kept.saturating_sub(account.usage)).sum();
        self.account(member, pool).usage + amount.saturating_sub(kept)
    }

    /// Whether `member` would borrow one of the pools if `queue` used these amounts too.
    pub(super) fn would_borrow(
        &self,
        member: QueueId,
        queue: QueueId,
        amounts: &[(Pool, Amount)],
    ) -> bool {
        amounts.iter().any(|&(pool, amount)| {
            self.usage_with(member, queue, pool, amount) > self.account(member, pool).quota
        })
    }

    /// The weighted share of a member at its present usage.
    pub(super) fn present_share(&self, member: QueueId) -> u64 {
        *self.nodes[member.0].share.get_or_init(|| self.share(member, member, &[]))
    }

    /// The weighted share of `member`, in millionths, if `queue` used these amounts too: the
    /// largest part of any resource of its cohort that it borrows, divided by its weight.
    pub(super) fn share(&self, member: QueueId, queue: QueueId, amounts: &[(Pool, Amount)]) -> u64 {
        let node = &self.nodes[member.0];
        let borrowed = |&(pool, ref account): &(Pool, Account)| {
            let added = amounts.iter().find(|(other, _)| *other == pool).map_or(0, |added| added.1);
            self.usage_with(member, queue, pool, added).saturating_sub(account.quota)
        };
        let parts = node.lendable.iter().map(|&(resource, lendable)| {
            let accounts = node.accounts.iter().filter(|(pool, _)| pool.resource == resource);
            let borrowed: Amount = accounts.map(borrowed).sum();
            divide_up(borrowed.saturating_mul(FULL_SHARE), lendable.max(1))
        });
        match (parts.max().unwrap_or(0), node.weight.map_or(UNIT, Amount::from)) {
            (0, _) => 0,
            (_, 0) => u64::MAX,
            (part, weight) => {
                u64::try_from(divide_up(part.saturating_mul(UNIT), weight)).unwrap_or(u64::MAX)
            }
        }
    }
}

/// Most amounts fit into 64 bits, which divide several times as fast.
fn divide_up(amount: Amount, divisor: Amount) -> Amount {
    match (u64::try_from(amount), u64::try_from(divisor)) {
        (Ok(amount), Ok(divisor)) => amount.div_ceil(divisor).into(),
        _ => amount.div_ceil(divisor),
    }
}

fn intern<T: Clone + PartialEq>(names: &mut Vec<T>, name: &T) -> usize {
    names.iter().position(|known| known == name).unwrap_or_else(|| {
        names.push(name.clone());
        names.len() - 1
    })
}
