//! The limits and intervals that `decide` uses. Only the leader decides, so they may differ between
//! versions.

use muster_model::{Millis, RestartLimits};

/// Settings for restarts and retention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    pub restarts: RestartLimits,
    /// How often an undersized elastic gang looks for room. Nodes that join within one interval
    /// cause a single restart.
    pub grow_interval: Millis,
    /// How long the outcome of a request is remembered.
    pub request_retention: Millis,
    /// How many events a job keeps.
    pub events_per_job: usize,
    pub usage: UsageLimits,
}

/// How much the usage ledger keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsageLimits {
    /// A record is added to the summaries of its days after this time.
    pub record_retention: Millis,
    pub max_records: usize,
    /// The summary of a day is added to that of its month after this time.
    pub day_retention: Millis,
    /// The limit for the summaries of days, and again for those of months.
    pub max_summaries: usize,
}

impl Default for UsageLimits {
    fn default() -> Self {
        Self {
            record_retention: Millis::from_secs(90 * 86_400),
            max_records: 50_000,
            day_retention: Millis::from_secs(400 * 86_400),
            max_summaries: 25_000,
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            restarts: RestartLimits::default(),
            grow_interval: Millis::from_secs(10),
            request_retention: Millis::from_secs(900),
            events_per_job: 64,
            usage: UsageLimits::default(),
        }
    }
}
