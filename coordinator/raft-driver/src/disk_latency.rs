//! Detects a disk that is too slow for a leader.

use std::time::{Duration, Instant};

/// Mean write latency at which a disk counts as slow. Every change waits for the leader's disk, and
/// followers campaign after less than half a second of silence.
const SLOW_WRITE_THRESHOLD: Duration = Duration::from_millis(200);
/// Minimum time between two reports. All disks may be slow, and leadership should not
/// keep rotating.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A moving average of the latency of durable writes.
#[derive(Debug, Default)]
pub(crate) struct DiskLatency {
    mean: Duration,
    last_report: Option<Instant>,
}

impl DiskLatency {
    /// Records the latency of a write.
    pub(crate) fn observe(&mut self, elapsed: Duration) {
        self.mean = (self.mean * 7 + elapsed) / 8;
    }

    /// Returns the mean latency if the disk is slow, at most once per [`REPORT_INTERVAL`].
    pub(crate) fn report_if_slow(&mut self, now: Instant) -> Option<Duration> {
        let reported_recently = self
            .last_report
            .is_some_and(|last_report| now.duration_since(last_report) < REPORT_INTERVAL);
        if self.mean < SLOW_WRITE_THRESHOLD || reported_recently {
            return None;
        }
        self.last_report = Some(now);
        Some(self.mean)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_disk_is_noticed_after_some_writes_and_a_single_late_one_is_not() {
        let mut latency = DiskLatency::default();
        let now = Instant::now();
        let mut observe = |ms, after| {
            latency.observe(Duration::from_millis(ms));
            latency.report_if_slow(now + Duration::from_secs(after)).is_some()
        };
        assert!(!observe(1500, 0), "one late write");
        assert!((0..40).all(|_| !observe(5, 0)));
        let slow = (0..20).map(|_| observe(300, 1)).filter(|is_slow| *is_slow).count();
        assert_eq!(slow, 1, "it is said once");
        assert!(!observe(300, 60));
        assert!(observe(300, 61));
    }
}
