//! Keeps an overloaded backend from working on requests that nobody waits for any more.
//!
//! A server that accepts every request queues them out of the gateway's reach, until each response
//! comes too late. [`AdaptiveLimit`] keeps that queue in the gateway, where [`Patience`] can cut
//! it.

use std::time::{Duration, Instant};

/// The requests that one replica gets at a time while it shows no sign of overload.
const MAX_LIMIT: u32 = 1024;
/// Requests with at most this many in flight show the latency without a queue.
const MIN_LIMIT: u32 = 2;
/// A response is slow if it takes this many times the latency without a queue...
const MAX_SLOWDOWN_FACTOR: u32 = 4;
/// ...and at least this long.
const MIN_SLOW_LATENCY: Duration = Duration::from_millis(200);
/// This many slow responses in a row are a standing queue. A mix of short and long requests is not.
const SLOW_RESPONSES: u32 = 4;
/// This many abandoned requests in a row mean that clients give up before their turn is over.
const ABANDONED_REQUESTS: u32 = 8;
/// How long the queue is kept short after that.
const SHEDDING_PERIOD: Duration = Duration::from_secs(30);

/// The number of requests that a replica can handle without a long queue of its own.
#[derive(Debug, Clone)]
pub(crate) struct AdaptiveLimit {
    limit: u32,
    /// The moving average of the latency without a queue.
    baseline: Option<Duration>,
    slow_responses: u32,
    /// The largest limit that the current run of slow responses suggests.
    suggested: u32,
}

impl Default for AdaptiveLimit {
    fn default() -> Self {
        Self { limit: MAX_LIMIT, baseline: None, slow_responses: 0, suggested: MIN_LIMIT }
    }
}

impl AdaptiveLimit {
    pub(crate) fn get(&self) -> u32 {
        self.limit
    }

    /// Records a successful response to a request that was one of `depth` in flight when it was
    /// sent.
    pub(crate) fn observe(&mut self, latency: Duration, depth: u32) {
        if depth <= MIN_LIMIT {
            self.baseline = Some(self.baseline.map_or(latency, |old| (old * 3 + latency) / 4));
        }
        let Some(baseline) = self.baseline else { return };
        let tolerated = (baseline * MAX_SLOWDOWN_FACTOR).max(MIN_SLOW_LATENCY);
        if latency <= tolerated {
            (self.slow_responses, self.suggested) = (0, MIN_LIMIT);
            if depth * 10 >= self.limit * 9 {
                self.limit = (self.limit + 1).min(MAX_LIMIT);
            }
            return;
        }
        let fitting = f64::from(depth) * tolerated.as_secs_f64() / latency.as_secs_f64();
        self.suggested = self.suggested.max(fitting as u32);
        self.slow_responses += 1;
        if self.slow_responses >= SLOW_RESPONSES {
            self.limit = self.limit.min(self.suggested);
            (self.slow_responses, self.suggested) = (0, MIN_LIMIT);
        }
    }

    /// Lowers the limit, because clients give up although no response counted as slow.
    pub(crate) fn cut(&mut self, in_flight: u32) {
        self.limit = self.limit.min(in_flight / 2).max(MIN_LIMIT);
    }

    /// Lifts the limit, because the load has ended.
    pub(crate) fn reset(&mut self) {
        *self = Self { baseline: self.baseline, ..Self::default() };
    }
}

/// How long clients wait for a response, as far as they have shown it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Patience {
    abandoned: u32,
    shedding: Option<Shedding>,
}

#[derive(Debug, Clone, Copy)]
struct Shedding {
    max_wait: Duration,
    until: Instant,
}

impl Patience {
    pub(crate) fn answered(&mut self) {
        self.abandoned = 0;
    }

    /// Records a request that was given up at a replica, `waited` after its arrival. Returns
    /// whether no useful work is being done.
    pub(crate) fn abandoned(&mut self, waited: Duration, now: Instant) -> bool {
        self.abandoned += 1;
        if self.abandoned < ABANDONED_REQUESTS {
            return false;
        }
        let shedding = Shedding { max_wait: waited / 2, until: now + SHEDDING_PERIOD };
        *self = Self { abandoned: 0, shedding: Some(shedding) };
        true
    }

    /// Whether a request that has waited since `arrived` would probably be given up.
    pub(crate) fn is_exhausted(&self, arrived: Instant, now: Instant) -> bool {
        self.shedding.is_some_and(|shed| now < shed.until && now - arrived > shed.max_wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit after many requests that each fill it.
    fn settled_limit(latency_millis: impl Fn(u32, u32) -> u32) -> u32 {
        let mut limit = AdaptiveLimit::default();
        for number in 1..5000 {
            let depth = limit.get().min(number);
            limit.observe(Duration::from_millis(latency_millis(number, depth).into()), depth);
        }
        limit.get()
    }

    #[test]
    fn only_a_replica_with_a_standing_queue_is_limited() {
        let serial = settled_limit(|_, depth| 10 * depth);
        assert!((15..=25).contains(&serial), "{serial}");
        assert_eq!(settled_limit(|_, _| 5000), MAX_LIMIT, "slow, but parallel");
        let mixed = |number, _| if number % 3 == 0 { 9000 } else { 20 };
        assert_eq!(settled_limit(mixed), MAX_LIMIT);
    }

    #[test]
    fn the_limit_recovers_when_requests_become_slower_by_nature() {
        assert!(settled_limit(|number, _| if number < 100 { 1 } else { 3000 }) > 500);
    }

    #[test]
    fn requests_are_shed_only_after_a_run_of_abandoned_ones() {
        let start = Instant::now();
        let second = Duration::from_secs(1);
        let mut patience = Patience::default();
        for _ in 0..100 {
            assert!(!patience.abandoned(second, start));
            patience.answered();
        }
        assert!(!patience.is_exhausted(start, start + second));
        while !patience.abandoned(second, start) {}
        assert!(patience.is_exhausted(start, start + second));
        assert!(!patience.is_exhausted(start, start + second / 4));
        assert!(!patience.is_exhausted(start, start + SHEDDING_PERIOD));
    }
}
