//! Derives the agent's other times from its self-fencing timeout.
//!
//! Replicas survive an outage of the coordinator only if the agent notices the outage, and later
//! finds the new leader, before they get SIGTERM. Both must therefore fit into the first half of
//! the timeout, whatever the coordinator's lease is.

use std::time::Duration;

use muster_agent_core::{FencingPromise, LeaseTracker};
use muster_model::Millis;

use crate::runtime::LeaseDeadline;

/// The time reserved for killing replicas before the self-fencing deadline.
const KILL_MARGIN: Millis = Millis(2000);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(4);
// These are the ratios of the default times.
const LEASES_PER_TIMEOUT: u64 = 6;
const RECONNECTIONS_PER_TIMEOUT: u64 = 15;

/// Returns the time without a reply after which the agent asks whether there is a leader. It may be
/// shorter than the coordinator's lease, because heartbeats report each expiry.
pub(super) fn lease(offered: Duration, promise: FencingPromise) -> Duration {
    within_timeout(offered, promise, LEASES_PER_TIMEOUT)
}

/// Returns the longest pause between two attempts to open a session.
pub(super) fn max_reconnect_delay(promise: FencingPromise) -> Duration {
    within_timeout(MAX_RECONNECT_DELAY, promise, RECONNECTIONS_PER_TIMEOUT)
}

/// Shortens `time` so that it fits `count` times into the timeout.
fn within_timeout(time: Duration, promise: FencingPromise, count: u64) -> Duration {
    match promise {
        FencingPromise::StopAfter(timeout) => time.min(Duration::from_millis(timeout.0 / count)),
        FencingPromise::Nothing | FencingPromise::Unknown => time,
    }
}

/// Converts a self-fencing deadline to the times at which a shim stops and kills its replica. The
/// stop precedes the kill by the grace period, but is never in the first half of the timeout.
pub(super) fn shim_deadlines(at: Millis, tracker: &LeaseTracker, grace: Millis) -> LeaseDeadline {
    let timeout = match tracker.promise() {
        FencingPromise::StopAfter(after) => after.0,
        FencingPromise::Nothing | FencingPromise::Unknown => 0,
    };
    let kill = at.0.saturating_sub(KILL_MARGIN.0.min(timeout / 4));
    let halfway = at.0.saturating_sub(timeout / 2);
    LeaseDeadline {
        stop: Millis(kill.saturating_sub(grace.0).max(halfway)),
        kill: Millis(kill),
        leader_contact: tracker.leader_contact(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::CutOff;

    /// Returns the deadlines of an agent whose last contact was at time zero.
    fn deadlines(timeout: Millis, grace: Millis) -> LeaseDeadline {
        let tracker = LeaseTracker::new(Millis(1), FencingPromise::StopAfter(timeout), Vec::new());
        shim_deadlines(timeout, &tracker, grace)
    }

    #[test]
    fn an_agent_has_three_leases_before_its_replicas_are_stopped() {
        for timeout in [10_000, 20_000, 60_000, 600_000].map(Millis) {
            for offered in [2, 10, 30, 3600].map(Duration::from_secs) {
                let lease = Millis::from(lease(offered, FencingPromise::StopAfter(timeout)));
                let deadlines = deadlines(timeout, Millis(3_600_000));
                assert!(3 * lease.0 <= deadlines.stop.0, "{timeout:?}, {offered:?}");
                assert_eq!(deadlines.kill.0, timeout.0 - 2000);
            }
        }
    }

    #[test]
    fn a_short_grace_period_ends_with_the_kill() {
        assert_eq!(deadlines(Millis(60_000), Millis(5000)).stop, Millis(53_000));
    }

    #[test]
    fn the_default_timeout_shortens_no_default_time() {
        let default = FencingPromise::StopAfter(CutOff::DEFAULT_TIMEOUT.into());
        for promise in [default, FencingPromise::Nothing] {
            assert_eq!(lease(Duration::from_secs(10), promise), Duration::from_secs(10));
            assert_eq!(max_reconnect_delay(promise), MAX_RECONNECT_DELAY);
        }
    }
}
