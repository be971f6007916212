//! The limits and intervals that `decide` uses. Only the leader decides, so they may differ between
//! versions.

use muster_model::Millis;

/// Settings for restarts and retention.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The number of consecutive program failures that are retried if there is no `backoffLimit`.
    /// Infrastructure failures are then retried without limit.
    pub program_restarts: u32,
    /// A generation that runs this long resets the count of consecutive failures.
    pub stable_after: Millis,
    /// The delay before the second consecutive restart; the first has none. It doubles with each
    /// further restart.
    pub backoff_base: Millis,
    /// The longest delay before a restart.
    pub backoff_cap: Millis,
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
            program_restarts: 3,
            stable_after: Millis::from_secs(600),
            backoff_base: Millis::from_secs(1),
            backoff_cap: Millis::from_secs(60),
            grow_interval: Millis::from_secs(10),
            request_retention: Millis::from_secs(900),
            events_per_job: 64,
            usage: UsageLimits::default(),
        }
    }
}

impl Policy {
    /// The delay before the restart that follows the `streak`-th failure in a row.
    #[must_use]
    pub fn backoff(&self, streak: u32) -> Millis {
        match streak {
            0 | 1 => Millis(0),
            streak => {
                let doubled = self.backoff_base.0.checked_shl(streak - 2).unwrap_or(u64::MAX);
                // A shift can silently lose bits. After 20 doublings the delay has reached the cap
                // anyway.
                let doubled = if streak > 22 { u64::MAX } else { doubled };
                Millis(doubled.min(self.backoff_cap.0))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_cap() {
        let policy = Policy::default();
        let delays: Vec<u64> =
            [1, 2, 3, 4, 7, 8, 9, 60, u32::MAX].map(|streak| policy.backoff(streak).0).into();
        assert_eq!(delays, [0, 1000, 2000, 4000, 32_000, 60_000, 60_000, 60_000, 60_000]);
    }
}
