//! The recent usage of each user, including that of running jobs.

use std::collections::BTreeMap;

use muster_model::{RecentUsage, Timestamp, UserName};

use crate::policy::USAGE_LOOKAHEAD;
use crate::stored::RecentSettings;

/// An index into the result of [`Users::usage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct UserId(pub(crate) usize);

#[derive(Debug, Default)]
pub(crate) struct Users {
    ids: BTreeMap<UserName, UserId>,
    accounts: Vec<Account>,
}

/// Weights are thousandths of a GPU. The sums wrap, so that subtracting always reverses adding.
#[derive(Debug, Default)]
struct Account {
    ended: RecentUsage,
    running_weight: u128,
    /// The sum of weight times start time.
    weighted_starts: u128,
    settings: RecentSettings,
}

impl Users {
    pub(crate) fn id(&mut self, name: &UserName) -> UserId {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }
        let id = UserId(self.accounts.len());
        self.accounts.push(Account::default());
        self.ids.insert(name.clone(), id);
        id
    }

    pub(crate) fn settings(&mut self, user: UserId) -> &mut RecentSettings {
        &mut self.accounts[user.0].settings
    }

    pub(crate) fn set_ended(&mut self, name: &UserName, usage: RecentUsage) {
        let id = self.id(name);
        self.accounts[id.0].ended = usage;
    }

    pub(crate) fn add_running(&mut self, user: UserId, weight: u64, since: Timestamp) {
        self.accounts[user.0].change(weight, since, u128::wrapping_add);
    }

    pub(crate) fn remove_running(&mut self, user: UserId, weight: u64, since: Timestamp) {
        self.accounts[user.0].change(weight, since, u128::wrapping_sub);
    }

    /// The usage of each user, in GPU milliseconds.
    pub(crate) fn usage(&self, now: Timestamp) -> Vec<u64> {
        let horizon = u128::from(now.plus(USAGE_LOOKAHEAD).0);
        let usage = |account: &Account| {
            let running = account.running_weight.saturating_mul(horizon);
            let running = running.saturating_sub(account.weighted_starts) / 1000;
            account.ended.at(now).saturating_add(running.try_into().unwrap_or(u64::MAX))
        };
        self.accounts.iter().map(usage).collect()
    }
}

impl Account {
    fn change(&mut self, weight: u64, since: Timestamp, apply: fn(u128, u128) -> u128) {
        let weight = u128::from(weight);
        self.running_weight = apply(self.running_weight, weight);
        self.weighted_starts = apply(self.weighted_starts, weight * u128::from(since.0));
    }
}

/// The usage that a job adds by starting.
pub(crate) fn usage_of_start(weight: u64) -> u64 {
    weight.saturating_mul(USAGE_LOOKAHEAD.0 / 1000)
}
