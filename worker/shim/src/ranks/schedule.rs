//! Decides when the shim looks for new ranks. The kernel does not announce new processes to an
//! unprivileged ancestor.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

const MIN_INTERVAL: Duration = Duration::from_millis(20);
const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a scan is at least this multiple of the processor time that it took.
const COST_FACTOR: u32 = 100;

/// Scans are frequent while processes appear, and rare once they have settled. Any activity of the
/// replica, such as output, brings the next one forward.
#[derive(Debug)]
pub(crate) struct ScanSchedule {
    last_change: Instant,
    earliest: Instant,
    latest: Instant,
}

impl ScanSchedule {
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self { last_change: now, earliest: now + MIN_INTERVAL, latest: now + MIN_INTERVAL }
    }

    /// Returns when [`run`](Self::run) must be called next.
    pub(crate) fn deadline(&self) -> Instant {
        self.latest
    }

    /// Runs `scan` now, or schedules it if the last one is too recent. It returns whether it has
    /// found a change.
    pub(crate) fn run(&mut self, scan: impl FnOnce() -> bool) {
        if Instant::now() < self.earliest {
            self.latest = self.earliest;
            return;
        }

        let before = processor_time();
        let has_changed = scan();
        let cost = processor_time().saturating_sub(before);

        let now = Instant::now();
        if has_changed {
            self.last_change = now;
        }
        self.earliest = now + MIN_INTERVAL.max(cost * COST_FACTOR);
        let quiet = now.duration_since(self.last_change);
        self.latest = self.earliest.max(now + MAX_INTERVAL.min(quiet / 4));
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
