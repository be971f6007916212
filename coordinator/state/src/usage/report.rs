//! Reads the ledger.

use std::borrow::Cow;
use std::collections::BTreeMap;

use muster_model::Timestamp;

use super::period::Period;
use super::record::UsageRecord;
use super::summary::{SummaryKey, UsageSummary};
use crate::state::State;

/// Selects a part of the ledger.
#[derive(Clone, Copy)]
pub struct UsageQuery<'q> {
    pub since: Timestamp,
    /// Exclusive.
    pub until: Timestamp,
    /// The time up to which running attempts count.
    pub now: Timestamp,
    /// Whether to include a namespace.
    pub namespaces: &'q dyn Fn(&str) -> bool,
    /// Only this user, unless it is empty.
    pub user: &'q str,
}

/// The fields by which a report is divided into rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Grouping {
    pub period: Option<Period>,
    pub namespace: bool,
    pub queue: bool,
    pub gpu_type: bool,
    pub user: bool,
}

impl UsageQuery<'_> {
    fn selects(&self, namespace: &str, user: &str) -> bool {
        (self.user.is_empty() || self.user == user) && (self.namespaces)(namespace)
    }
}

impl State {
    /// The attempts that overlap the query's time and are not summarized yet: first those that have
    /// ended, in that order, and then the running ones.
    pub fn usage_records<'s>(
        &'s self,
        query: UsageQuery<'s>,
    ) -> impl Iterator<Item = Cow<'s, UsageRecord>> {
        let ended = self.tables().usage_records.iter().map(|(_, record)| Cow::Borrowed(record));
        let running = self.tables().allocations.iter();
        let running = running.map(move |(_, running)| Cow::Owned(running.record_at(query.now)));
        ended.chain(running).filter(move |record| {
            record.start < query.until
                && (record.end > query.since || record.start >= query.since)
                && query.selects(record.job.namespace.as_str(), &record.user.0)
        })
    }

    /// Sums the usage within the query's time.
    pub fn usage_report(
        &self,
        query: UsageQuery<'_>,
        by: Grouping,
    ) -> BTreeMap<SummaryKey, UsageSummary> {
        let mut rows: BTreeMap<SummaryKey, UsageSummary> = BTreeMap::new();
        let mut add = |key: &SummaryKey, summary: UsageSummary| {
            let Some(summary) = summary.part(query.since, query.until) else { return };
            let field = |is_kept: bool, name: &str| if is_kept { name } else { "" }.to_owned();
            let mut add_part = |period: Timestamp, part: UsageSummary| {
                let key = SummaryKey {
                    period,
                    namespace: field(by.namespace, &key.namespace),
                    queue: field(by.queue, &key.queue),
                    gpu_type: field(by.gpu_type, &key.gpu_type),
                    user: field(by.user, &key.user),
                };
                rows.entry(key).and_modify(|row| row.add(&part)).or_insert(part);
            };

            match by.period {
                Some(period) => summary.split(period).for_each(|(at, part)| add_part(at, part)),
                None => add_part(Timestamp::default(), summary),
            }
        };
        for (key, summary) in self.usage_summaries(query) {
            add(key, *summary);
        }

        for record in self.usage_records(query) {
            record.summaries().for_each(|(key, summary)| add(&key, summary));
        }
        rows
    }

    /// The number of attempts within the query's time that are only known from summaries.
    pub fn summarized_attempts(&self, query: UsageQuery<'_>) -> u64 {
        let summaries = self.usage_summaries(query);
        let parts = summaries.filter_map(|(_, summary)| summary.part(query.since, query.until));
        parts.map(|part| part.attempts).sum()
    }

    fn usage_summaries<'s>(
        &'s self,
        query: UsageQuery<'s>,
    ) -> impl Iterator<Item = (&'s SummaryKey, &'s UsageSummary)> {
        let summaries = self.tables().monthly_usage.iter().chain(self.tables().daily_usage.iter());
        summaries.filter(move |(key, summary)| {
            summary.end >= query.since && query.selects(&key.namespace, &key.user)
        })
    }
}
