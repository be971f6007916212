//! Sums of usage, which can be divided among periods without losing anything.

use muster_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::period::Period;
use crate::codec::{CodecError, KeyCodec};

/// Whose usage a summary holds. A field is empty if it does not apply, or if a report does not
/// group by it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct SummaryKey {
    /// The start of the period.
    pub period: Timestamp,
    pub namespace: String,
    pub queue: String,
    pub gpu_type: String,
    pub user: String,
}

/// The usage of any number of attempts between `start` and `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageSummary {
    pub start: Timestamp,
    pub end: Timestamp,
    pub gpu_millis: u64,
    pub cpu_millis: u64,
    /// The number of attempts that started.
    pub attempts: u64,
    /// The time for which those attempts waited in line.
    pub wait_millis: u64,
}

impl UsageSummary {
    /// Adds other usage.
    pub fn add(&mut self, other: &Self) {
        *self = Self {
            start: self.start.min(other.start),
            end: self.end.max(other.end),
            gpu_millis: self.gpu_millis.saturating_add(other.gpu_millis),
            cpu_millis: self.cpu_millis.saturating_add(other.cpu_millis),
            attempts: self.attempts.saturating_add(other.attempts),
            wait_millis: self.wait_millis.saturating_add(other.wait_millis),
        };
    }

    /// The part from `since` up to `until`. GPU and CPU time are spread evenly, and attempts count
    /// at the start. Adjacent parts add up to the whole exactly.
    pub(crate) fn part(self, since: Timestamp, until: Timestamp) -> Option<Self> {
        let start = self.start.max(since);
        let end = self.end.min(until);
        let has_start = (since..until).contains(&self.start);
        if has_start && end == self.end {
            return Some(self);
        }
        if start >= end {
            return None;
        }
        let duration = u128::from(self.end.since(self.start).0);
        let up_to = |amount: u64, at: Timestamp| {
            (u128::from(amount) * u128::from(at.since(self.start).0) / duration) as u64
        };
        let at_start = |amount: u64| if has_start { amount } else { 0 };
        Some(Self {
            start,
            end,
            gpu_millis: up_to(self.gpu_millis, end) - up_to(self.gpu_millis, start),
            cpu_millis: up_to(self.cpu_millis, end) - up_to(self.cpu_millis, start),
            attempts: at_start(self.attempts),
            wait_millis: at_start(self.wait_millis),
        })
    }

    /// The part in each period, with the start of that period.
    pub(crate) fn split(self, period: Period) -> impl Iterator<Item = (Timestamp, Self)> {
        let next = move |start: &Timestamp| {
            Some(period.end(*start)).filter(|next| next > start && *next < self.end)
        };
        std::iter::successors(Some(period.start(self.start)), next)
            .filter_map(move |start| Some((start, self.part(start, period.end(start))?)))
    }
}

impl KeyCodec for SummaryKey {
    /// Separates the names with a zero byte, so that keys sort as their fields do.
    fn encode(&self) -> Vec<u8> {
        let Self { period, namespace, queue, gpu_type, user } = self;
        let names = format!("{namespace}\0{queue}\0{gpu_type}\0{user}");
        [&period.0.to_be_bytes()[..], names.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let malformed = || CodecError::Key(bytes.len());
        let (period, names) = bytes.split_first_chunk().ok_or_else(malformed)?;
        let names = String::decode(names)?;
        let mut names = names.splitn(4, '\0');
        let mut next = || names.next().map(str::to_owned).ok_or_else(malformed);
        Ok(Self {
            period: Timestamp(u64::from_be_bytes(*period)),
            namespace: next()?,
            queue: next()?,
            gpu_type: next()?,
            user: next()?,
        })
    }
}
