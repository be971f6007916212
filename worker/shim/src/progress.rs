//! Limits the rate of progress reports. They are written to the replicated log, which cannot take
//! one for every training step.

use std::time::{Duration, Instant};

/// The time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Holds the latest report back until the next one may be sent.
#[derive(Debug, Default)]
pub(crate) struct ProgressThrottle {
    pending: Option<String>,
    next: Option<Instant>,
}

impl ProgressThrottle {
    /// Stores a report, replacing any pending one.
    pub(crate) fn put(&mut self, status: String) {
        self.pending = Some(status);
    }

    /// Returns when the pending report is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pending.as_ref()?;
        // The first report is sent immediately.
        Some(self.next.unwrap_or_else(Instant::now))
    }

    /// Returns the report to send now, if any. The final report (`ended`) is not rate-limited.
    pub(crate) fn take(&mut self, now: Instant, ended: bool) -> Option<String> {
        if !ended && self.next.is_some_and(|next| now < next) {
            return None;
        }
        let status = self.pending.take()?;
        self.next = Some(now + REPORT_INTERVAL);
        Some(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_the_last_report_are_sent_at_once_and_others_wait() {
        let mut throttle = ProgressThrottle::default();
        let begin = Instant::now();
        assert_eq!(throttle.deadline(), None);
        throttle.put("1".into());
        assert_eq!(throttle.take(begin, false).as_deref(), Some("1"));
        for status in ["2", "3"] {
            throttle.put(status.into());
            assert_eq!(throttle.take(begin + REPORT_INTERVAL / 2, false), None);
        }
        assert_eq!(throttle.deadline(), Some(begin + REPORT_INTERVAL));
        assert_eq!(throttle.take(begin + REPORT_INTERVAL, false).as_deref(), Some("3"));
        throttle.put("4".into());
        assert_eq!(throttle.take(begin + REPORT_INTERVAL, true).as_deref(), Some("4"));
        assert_eq!(throttle.take(begin + REPORT_INTERVAL, true), None);
    }
}
