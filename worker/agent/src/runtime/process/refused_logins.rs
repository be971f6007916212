//! Paces the jobs whose login a registry refuses.
//!
//! A replica waits before it reports the refusal, because the coordinator then starts another
//! generation at once, which reads the Secrets again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use muster_model::Uid;
use parking_lot::Mutex;

const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// After a longer gap, a refusal begins a new series.
const MAX_GAP: Duration = Duration::from_secs(30 * 60);

/// The first and the latest refusal in each job's current series.
#[derive(Debug, Default)]
pub(super) struct RefusedLogins(Mutex<BTreeMap<Uid, Range<Instant>>>);

impl RefusedLogins {
    /// Records a refusal. The pause grows with the age of the series, so that it doubles with each
    /// attempt however many replicas the job has on this node.
    pub(super) fn next_pause(&self, job: &Uid, now: Instant) -> Duration {
        let mut jobs = self.0.lock();
        jobs.retain(|_, series| now.duration_since(series.end) <= MAX_GAP);
        let series = jobs.entry(job.clone()).or_insert(now..now);
        series.end = now;
        (FIRST_PAUSE + now.duration_since(series.start)).min(MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_within_a_series_of_refusals() {
        let logins = RefusedLogins::default();
        let job = Uid("a".into());
        let mut now = Instant::now();
        for pause in [5, 10, 20, 40, 80, 160, 300, 300].map(Duration::from_secs) {
            assert_eq!(logins.next_pause(&job, now), pause);
            assert_eq!(logins.next_pause(&job, now), pause, "for a second replica");
            now += pause;
        }
        assert_eq!(logins.next_pause(&Uid("b".into()), now), FIRST_PAUSE);
        assert_eq!(logins.next_pause(&job, now + MAX_GAP), FIRST_PAUSE);
    }
}
