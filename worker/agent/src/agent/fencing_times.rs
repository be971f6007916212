//! Derives the agent's other times from its self-fencing timeout.
//!
//! Replicas survive an outage of the coordinator only if the agent notices the outage, and later
//! finds the new leader, before they get SIGTERM. Both must therefore fit into the first half of
//! the timeout, whatever the coordinator's lease is; see also [`LeaseTracker::lease`].

use std::time::Duration;

use muster_agent_core::{FencingPromise, LeaseTracker};
use muster_model::Millis;

use crate::runtime::LeaseDeadline;

/// The time reserved for killing replicas before the self-fencing deadline.
const KILL_MARGIN: Millis = Millis(2000);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(4);
/// The ratio of the default timeout to [`MAX_RECONNECT_DELAY`].
const RECONNECTIONS_PER_TIMEOUT: u64 = 15;

/// Returns the longest pause between two attempts to open a session.
pub(super) fn max_reconnect_delay(promise: FencingPromise) -> Duration {
    match promise {
        FencingPromise::StopAfter(timeout) => {
            MAX_RECONNECT_DELAY.min(Duration::from_millis(timeout.0 / RECONNECTIONS_PER_TIMEOUT))
        }
        FencingPromise::Nothing | FencingPromise::Unknown => MAX_RECONNECT_DELAY,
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

    fn lease(offered: Millis, promise: FencingPromise) -> Millis {
        LeaseTracker::new(offered, promise, Vec::new()).lease()
    }

    /// Returns the deadlines of an agent whose last contact was at time zero.
    fn deadlines(timeout: Millis, grace: Millis) -> LeaseDeadline {
        let tracker = LeaseTracker::new(Millis(1), FencingPromise::StopAfter(timeout), Vec::new());
        shim_deadlines(timeout, &tracker, grace)
    }

    #[test]
    fn an_agent_has_three_leases_before_its_replicas_are_stopped() {
        for timeout in [10_000, 20_000, 60_000, 600_000].map(Millis) {
            for offered in [2000, 10_000, 30_000, 3_600_000].map(Millis) {
                let lease = lease(offered, FencingPromise::StopAfter(timeout));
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
            assert_eq!(lease(Millis(10_000), promise), Millis(10_000));
            assert_eq!(max_reconnect_delay(promise), MAX_RECONNECT_DELAY);
        }
    }
}
