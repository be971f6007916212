//! Decides when a replica is isolated, and when its watcher may report it as silent. See
//! `docs/development/adr/0028-watchers.md`.
//!
//! A shim and its watcher each send a byte on their connection whenever the previous one has been
//! acknowledged. The kernel acknowledges it, so a process that is stopped or overloaded still
//! counts as reachable. Times are milliseconds of the local boot clock.

use muster_model::{Millis, SILENCE_TIMEOUT, seeded_bug};

/// How often both ends check their connection and send a pulse.
pub const PULSE_INTERVAL: Millis = Millis(500);
/// A shim kills its replica this long after its last contact. It covers TCP's fifth retransmission,
/// and leaves a margin before [`SILENCE_TIMEOUT`] for the next check, clock drift and the kill.
const ISOLATION_TIMEOUT: Millis = Millis(8000);
/// How long a pulse must be unacknowledged before a timeout counts. A process that has itself been
/// stalled therefore tries the connection before it concludes anything.
const ACKNOWLEDGEMENT_TIMEOUT: Millis = Millis(1500);

/// One end of the connection between a shim and its watcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pulse {
    last_contact: Millis,
    /// When the pulse that is not acknowledged yet was sent.
    pending: Option<Millis>,
}

impl Pulse {
    /// Creates the state of a connection that was established at `now`.
    pub fn new(now: Millis) -> Self {
        Self { last_contact: now, pending: None }
    }

    /// Records that everything sent so far is acknowledged, and that the next pulse is sent at
    /// `now`.
    pub fn send_next(&mut self, now: Millis) {
        if let Some(sent) = self.pending.replace(now) {
            self.record_contact(sent);
        }
    }

    /// Records other contact. For a watcher, that is a pulse that it has read. For a shim, it is a
    /// heartbeat of its agent that the leader has acknowledged; the watcher's pulses do not count,
    /// because they do not prove that the watcher hears the shim.
    pub fn record_contact(&mut self, at: Millis) {
        self.last_contact = self.last_contact.max(at);
    }

    /// Whether the shim must kill its replica.
    pub fn is_isolated(&self, now: Millis) -> bool {
        self.has_timed_out(ISOLATION_TIMEOUT, now) && !seeded_bug("ignore_isolation")
    }

    /// Whether the watcher may report the replica as silent.
    pub fn is_silent(&self, now: Millis) -> bool {
        self.has_timed_out(SILENCE_TIMEOUT, now)
    }

    fn has_timed_out(&self, timeout: Millis, now: Millis) -> bool {
        now.0 >= self.last_contact.0 + timeout.0
            && self.pending.is_some_and(|sent| now.0 >= sent.0 + ACKNOWLEDGEMENT_TIMEOUT.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_count_from_when_the_last_acknowledged_pulse_was_sent() {
        let mut pulse = Pulse::new(Millis(0));
        pulse.send_next(Millis(1000));
        pulse.send_next(Millis(4000));
        assert!(!pulse.is_isolated(Millis(8999)) && pulse.is_isolated(Millis(9000)));
        assert!(!pulse.is_silent(Millis(11_999)) && pulse.is_silent(Millis(12_000)));
        pulse.record_contact(Millis(7000));
        assert!(!pulse.is_isolated(Millis(14_999)));
    }

    #[test]
    fn a_stalled_process_tries_the_connection_first() {
        let mut pulse = Pulse::new(Millis(0));
        pulse.send_next(Millis(500));
        pulse.send_next(Millis(25_000));
        assert!(!pulse.is_isolated(Millis(26_000)) && !pulse.is_silent(Millis(26_000)));
        assert!(pulse.is_isolated(Millis(26_500)));
    }
}
