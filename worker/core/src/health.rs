//! Schedules the probes of a container and evaluates their results.
//!
//! The rules are the kubelet's. The startup probe runs first, alone. Each probe starts after its
//! initial delay and repeats at its period. A result counts only after the threshold of equal
//! results in a row. A missing probe counts as succeeding. Times come from any monotonic clock.

use muster_model::{Millis, Probe, ProbeKind, Probes};

/// Eager probes delay a start by at most this part of its duration, within the two limits.
const EAGER_DELAY_DIVISOR: u64 = 32;
const MIN_EAGER_PERIOD: Millis = Millis(10);
const MAX_EAGER_PERIOD: Millis = Millis(1_000);

/// The probe state of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    probes: Probes,
    started: Millis,
    /// Whether probes run more often than their periods say, because the container has not been
    /// ready yet.
    is_eager: bool,
    startup: ProbeState,
    readiness: ProbeState,
    liveness: ProbeState,
}

/// The effect of a probe result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Unchanged,
    /// The container has become ready or unready.
    ReadinessChanged,
    /// The container must be killed. Holds the number of consecutive failures.
    Kill(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct ProbeState {
    /// When the probe was last started.
    last_started: Option<Millis>,
    /// Whether the probe is running.
    is_running: bool,
    last_result: bool,
    /// The number of consecutive results equal to `last_result`.
    streak: u32,
    /// The effective result, after thresholds.
    passes: bool,
}

impl Health {
    /// Creates the state of a container that has just started.
    pub fn new(probes: Probes, now: Millis) -> Self {
        let initial =
            |probe: &Option<Probe>| ProbeState { passes: probe.is_none(), ..ProbeState::default() };
        Self {
            startup: initial(&probes.startup),
            readiness: initial(&probes.readiness),
            liveness: ProbeState { passes: true, ..ProbeState::default() },
            probes,
            started: now,
            is_eager: false,
        }
    }

    /// Like [`Self::new`], for a container that requests may be waiting for. Until it is first
    /// ready, it is probed often, and has as much time as otherwise.
    pub fn eager(probes: Probes, now: Millis) -> Self {
        Self { is_eager: true, ..Self::new(probes, now) }
    }

    /// The time from the probe that started at `last` to the next one.
    fn period(&self, kind: ProbeKind, probe: &Probe, last: Millis) -> u64 {
        if !self.is_eager || kind == ProbeKind::Liveness {
            return probe.period.0;
        }
        let elapsed = last.0.saturating_sub(self.started.0);
        (elapsed / EAGER_DELAY_DIVISOR)
            .clamp(MIN_EAGER_PERIOD.0, MAX_EAGER_PERIOD.0)
            .min(probe.period.0)
    }

    /// Whether the container is ready to receive traffic.
    pub fn is_ready(&self) -> bool {
        self.startup.passes && self.readiness.passes
    }

    /// Returns when the next probe is due, or `None` if all probes are running.
    pub fn next_due(&self) -> Option<Millis> {
        self.planned().map(|(_, at)| at).min()
    }

    /// Returns the probes that are due, and marks them as running.
    pub fn due(&mut self, now: Millis) -> Vec<ProbeKind> {
        let due: Vec<ProbeKind> =
            self.planned().filter(|(_, at)| *at <= now).map(|(kind, _)| kind).collect();
        for kind in &due {
            let state = self.state_mut(*kind);
            (state.last_started, state.is_running) = (Some(now), true);
        }
        due
    }

    fn planned(&self) -> impl Iterator<Item = (ProbeKind, Millis)> + '_ {
        let kinds: &[ProbeKind] = if self.startup.passes {
            &[ProbeKind::Readiness, ProbeKind::Liveness]
        } else {
            &[ProbeKind::Startup]
        };
        kinds.iter().filter_map(|kind| {
            let probe = self.probes.get(*kind)?;
            let state = self.state(*kind);
            let next = state
                .last_started
                .map_or(Millis(self.started.0 + probe.initial_delay.0), |last_started| {
                    Millis(last_started.0 + self.period(*kind, probe, last_started))
                });
            (!state.is_running).then_some((*kind, next))
        })
    }

    fn state(&self, kind: ProbeKind) -> &ProbeState {
        match kind {
            ProbeKind::Startup => &self.startup,
            ProbeKind::Readiness => &self.readiness,
            ProbeKind::Liveness => &self.liveness,
        }
    }

    fn state_mut(&mut self, kind: ProbeKind) -> &mut ProbeState {
        match kind {
            ProbeKind::Startup => &mut self.startup,
            ProbeKind::Readiness => &mut self.readiness,
            ProbeKind::Liveness => &mut self.liveness,
        }
    }

    /// Records the result of a probe.
    pub fn record(&mut self, kind: ProbeKind, success: bool) -> Outcome {
        let Some(probe) = self.probes.get(kind) else { return Outcome::Unchanged };
        let threshold = if success { probe.success_threshold } else { probe.failure_threshold };
        let before = self.is_ready();
        let periods = probe.period.0 * u64::from(probe.failure_threshold.saturating_sub(1));
        let last_chance = Millis(self.started.0 + probe.initial_delay.0 + periods);
        let has_time = self.is_eager
            && kind == ProbeKind::Startup
            && self.startup.last_started.is_some_and(|started| started < last_chance);
        let state = self.state_mut(kind);
        state.is_running = false;
        state.streak = if state.last_result == success { state.streak + 1 } else { 1 };
        state.last_result = success;
        if state.streak < threshold || has_time && !success {
            return Outcome::Unchanged;
        }
        state.passes = success;
        let streak = state.streak;
        if !success && kind != ProbeKind::Readiness {
            return Outcome::Kill(streak);
        }
        self.is_eager &= !self.is_ready();
        if self.is_ready() == before { Outcome::Unchanged } else { Outcome::ReadinessChanged }
    }
}

#[cfg(test)]
mod tests {
    use muster_model::Check;

    use super::*;

    fn probe(initial: u64, success: u32, failure: u32) -> Option<Probe> {
        Some(Probe {
            check: Check::Tcp { host: None, port: 80 },
            initial_delay: Millis(initial),
            period: Millis(10),
            timeout: Millis(1),
            success_threshold: success,
            failure_threshold: failure,
            termination_grace: None,
        })
    }

    #[test]
    fn a_container_without_probes_is_ready_and_never_looked_at() {
        let health = Health::new(Probes::default(), Millis(5));
        assert!(health.is_ready());
        assert_eq!(health.next_due(), None);
    }

    #[test]
    fn readiness_comes_and_goes_with_its_thresholds() {
        let probes = Probes { readiness: probe(3, 2, 2), ..Probes::default() };
        let mut health = Health::new(probes, Millis(100));
        assert!(!health.is_ready());
        assert_eq!(health.next_due(), Some(Millis(103)));
        assert_eq!(health.due(Millis(102)), []);
        let mut now = 103;
        let mut results = Vec::new();
        for success in [true, true, false, true, false, false, true, true] {
            assert_eq!(health.due(Millis(now)), [ProbeKind::Readiness]);
            assert_eq!(health.next_due(), None, "one at a time");
            results.push(health.record(ProbeKind::Readiness, success));
            now += 10;
            assert_eq!(health.next_due(), Some(Millis(now)));
        }
        use Outcome::{ReadinessChanged, Unchanged};
        let expected = [
            Unchanged,
            ReadinessChanged,
            Unchanged,
            Unchanged,
            Unchanged,
            ReadinessChanged,
            Unchanged,
            ReadinessChanged,
        ];
        assert_eq!(results, expected);
        assert!(health.is_ready());
    }

    #[test]
    fn the_others_wait_for_the_startup_probe() {
        let probes = Probes {
            startup: probe(0, 1, 3),
            readiness: probe(0, 1, 3),
            liveness: probe(50, 1, 2),
        };
        let mut health = Health::new(probes, Millis(0));
        assert_eq!(health.due(Millis(0)), [ProbeKind::Startup]);
        assert_eq!(health.record(ProbeKind::Startup, false), Outcome::Unchanged);
        assert_eq!(health.due(Millis(10)), [ProbeKind::Startup]);
        assert_eq!(health.record(ProbeKind::Startup, true), Outcome::Unchanged);
        assert_eq!(health.due(Millis(10)), [ProbeKind::Readiness]);
        assert_eq!(health.record(ProbeKind::Readiness, true), Outcome::ReadinessChanged);
        assert_eq!(health.due(Millis(50)), [ProbeKind::Readiness, ProbeKind::Liveness]);
        assert_eq!(health.record(ProbeKind::Liveness, false), Outcome::Unchanged);
        assert_eq!(health.due(Millis(60)), [ProbeKind::Liveness]);
        assert_eq!(health.record(ProbeKind::Liveness, false), Outcome::Kill(2));
    }

    #[test]
    fn eager_probes_come_sooner_but_leave_as_much_time() {
        let slow =
            |probe: Option<Probe>| probe.map(|probe| Probe { period: Millis(10_000), ..probe });
        let probes = Probes { startup: slow(probe(0, 1, 3)), ..Probes::default() };
        let mut health = Health::eager(probes, Millis(0));
        let killed_at = loop {
            let now = health.next_due().unwrap();
            health.due(now);
            if health.record(ProbeKind::Startup, false) != Outcome::Unchanged {
                break now;
            }
        };
        assert!((20_000..21_000).contains(&killed_at.0), "{killed_at}");

        let probes = Probes { readiness: slow(probe(0, 1, 3)), ..Probes::default() };
        let mut health = Health::eager(probes, Millis(0));
        for (now, success, next) in [(0, false, 10), (10, true, 10_010)] {
            health.due(Millis(now));
            health.record(ProbeKind::Readiness, success);
            assert_eq!(health.next_due(), Some(Millis(next)));
        }
    }

    #[test]
    fn a_container_that_does_not_start_is_killed() {
        let probes = Probes { startup: probe(0, 1, 2), ..Probes::default() };
        let mut health = Health::new(probes, Millis(0));
        for outcome in [Outcome::Unchanged, Outcome::Kill(2)] {
            assert_eq!(health.record(ProbeKind::Startup, false), outcome);
        }
        assert!(!health.is_ready());
    }
}
