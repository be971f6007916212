//! Delays between retries.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

/// Exponential backoff with jitter.
///
/// The upper bound of the delay doubles from `initial` to `max`. Each delay is a random value
/// between half of the bound and the bound, so that nodes that fail together do not retry together.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, failures: 0 }
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let bound = self.initial.saturating_mul(2_u32.saturating_pow(self.failures)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        let jitter = (RandomState::new().hash_one(0) % 1024) as u32;
        bound / 2 + bound / 2 / 1024 * jitter
    }

    /// Records a failure and sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Returns to the initial delay, typically after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the number of failures since the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(400));

    #[test]
    fn delays_double_up_to_the_maximum_and_start_over_after_a_reset() {
        let mut backoff = BACKOFF;
        for _ in 0..2 {
            for bound in [50, 100, 200].into_iter().chain([400; 100]) {
                let delay = backoff.next_delay().as_millis();
                assert!((bound / 2..=bound).contains(&delay), "{delay} ms with bound {bound} ms");
            }
            backoff.reset();
        }
    }

    #[test]
    fn callers_that_fail_together_get_different_delays() {
        let delays: BTreeSet<_> = (0..100).map(|_| BACKOFF.clone().next_delay()).collect();
        assert!(delays.len() > 10, "{delays:?}");
    }
}
