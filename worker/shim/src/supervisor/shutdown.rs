//! Decides when a replica gets SIGTERM and SIGKILL, as a state machine without I/O or a clock.
//!
//! A stop order defers SIGTERM while a checkpoint is requested, or while the program handles the
//! signal that it gets before a preemption. Nothing defers SIGKILL.

use std::time::{Duration, Instant};

use muster_model::Millis;

/// How long processes get after their last checkpoint to clean up its directory and exit on their
/// own.
const EXIT_DELAY_AFTER_SAVE: Millis = Millis(2_000);

/// What the replica is doing when it is told to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replica {
    Running,
    /// It runs, and was asked for a checkpoint.
    Saving,
    /// It has not started, or is stopping and has no exit status yet.
    Idle,
    /// Its exit status is certain, so the stop is not the cause of its end.
    Ended,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Event {
    /// The agent's stop order, with its grace period. The program may save first.
    Order(Millis, Replica),
    /// A stop that waits for no checkpoint.
    Stop(Millis, Replica),
    /// Some processes are terminated, and all that remain after this grace period are killed.
    Terminate(Millis),
    /// Nothing is worth waiting for. It is forced if that cuts a grace period short.
    Kill {
        is_forced: bool,
    },
    /// See [`muster_model::TrainingOrder::signal_lead`].
    SignalLead(Option<Millis>),
    /// The state of the checkpoint. It is busy while SIGTERM would interrupt it or its upload.
    Checkpoint {
        is_requested: bool,
        is_busy: bool,
    },
    Tick,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    AwaitCheckpoint,
    SendPreemptionSignal,
    /// Send SIGTERM. It is the first if no grace period was running.
    Terminate {
        is_first: bool,
    },
    Kill,
}

#[derive(Debug, Clone, Copy, Default)]
enum Stage {
    #[default]
    NotBegun,
    /// SIGTERM is due at `terminate_at`, unless a preempted program still handles its signal.
    Deferring {
        kill_at: Instant,
        terminate_at: Instant,
        handles_signal_until: Option<Instant>,
    },
    Terminating {
        kill_at: Instant,
    },
    Killing {
        is_forced: bool,
    },
}

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    stage: Stage,
    is_requested: bool,
    signal_lead: Option<Millis>,
}

impl Shutdown {
    /// Whether the replica was told to stop before its exit status was certain.
    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Whether the shim sent SIGKILL because no grace period was left.
    pub(super) fn is_forced(&self) -> bool {
        matches!(self.stage, Stage::Killing { is_forced: true })
    }

    /// Returns the end of the grace period, while one is running.
    pub(super) fn kill_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::Deferring { kill_at, .. } | Stage::Terminating { kill_at } => Some(kill_at),
            Stage::NotBegun | Stage::Killing { .. } => None,
        }
    }

    /// Returns when the deferred SIGTERM is due. It never interrupts a busy checkpoint.
    pub(super) fn terminate_at(&self, is_busy: bool) -> Option<Instant> {
        match self.stage {
            Stage::Deferring { terminate_at, handles_signal_until, .. } if !is_busy => {
                handles_signal_until.max(Some(terminate_at))
            }
            _ => None,
        }
    }

    pub(super) fn handle(&mut self, event: Event, now: Instant) -> Option<Action> {
        if let Stage::Killing { is_forced } = &mut self.stage {
            *is_forced |= matches!(event, Event::Kill { is_forced: true });
            return None;
        }
        if let Event::Order(_, replica) | Event::Stop(_, replica) = event {
            self.is_requested |= replica != Replica::Ended;
        }

        match event {
            // A handler of SIGTERM that began to save would destroy its last checkpoint.
            Event::Order(Millis(0), _) | Event::Stop(Millis(0), _) => Some(self.kill(true)),
            Event::Order(grace, replica) => Some(self.order(grace, replica, now)),
            Event::Stop(grace, _) | Event::Terminate(grace) => {
                Some(self.terminate(after(now, grace)))
            }
            Event::Kill { is_forced } => Some(self.kill(is_forced)),
            Event::SignalLead(lead) => {
                self.signal_lead = lead;
                if let (None, Stage::Deferring { handles_signal_until, .. }) =
                    (lead, &mut self.stage)
                {
                    *handles_signal_until = None;
                }
                None
            }
            Event::Checkpoint { is_requested, is_busy } => {
                let Stage::Deferring { kill_at, terminate_at, .. } = &mut self.stage else {
                    return None;
                };
                let kill_at = *kill_at;
                if !is_requested {
                    *terminate_at = after(now, EXIT_DELAY_AFTER_SAVE).min(*terminate_at);
                }
                (self.terminate_at(is_busy)? <= now).then(|| {
                    self.stage = Stage::Terminating { kill_at };
                    Action::Terminate { is_first: false }
                })
            }
            Event::Tick => (self.kill_at()? <= now).then(|| self.kill(true)),
        }
    }

    fn order(&mut self, grace: Millis, replica: Replica, now: Instant) -> Action {
        let end = after(now, grace);
        let kill_at = self.kill_at().map_or(end, |earlier| earlier.min(end));
        // The second half of the grace period is left for a program that does not reach its next
        // step but handles SIGTERM.
        let halfway = after(now, Millis(grace.0 / 2));
        let (terminate_at, handles_signal_until, action) =
            match (self.stage, replica, self.signal_lead) {
                (Stage::Deferring { terminate_at, handles_signal_until, .. }, ..) => {
                    (terminate_at.min(halfway), handles_signal_until, Action::AwaitCheckpoint)
                }
                // A program that saves at the barrier needs no signal, and may not survive one.
                (_, Replica::Saving, _) => (halfway, None, Action::AwaitCheckpoint),
                (_, Replica::Running, Some(lead)) => {
                    (after(now, lead), Some(after(now, lead)), Action::SendPreemptionSignal)
                }
                _ => return self.terminate(end),
            };
        self.stage = Stage::Deferring { kill_at, terminate_at, handles_signal_until };
        action
    }

    fn terminate(&mut self, end: Instant) -> Action {
        let is_first = self.kill_at().is_none();
        match &mut self.stage {
            Stage::Deferring { kill_at, .. } | Stage::Terminating { kill_at } => {
                *kill_at = end.min(*kill_at)
            }
            stage => *stage = Stage::Terminating { kill_at: end },
        }
        Action::Terminate { is_first }
    }

    fn kill(&mut self, is_forced: bool) -> Action {
        self.stage = Stage::Killing { is_forced };
        Action::Kill
    }
}

fn after(now: Instant, span: Millis) -> Instant {
    now + Duration::from_millis(span.0)
}

#[cfg(test)]
mod tests {
    use super::Event::{Order, SignalLead, Stop};
    use super::Replica::{Ended, Idle, Running, Saving};
    use super::*;

    const LONG_GRACE: Millis = Millis(30_000);
    const SHORT_GRACE: Millis = Millis(4_000);
    const LEAD: Event = SignalLead(Some(Millis(10_000)));

    /// Plays one event a second, and returns the seconds of each SIGTERM and each SIGKILL. The
    /// checkpoint is requested until second `saved`, and busy until second `idle`.
    fn play(events: &[Event], saved: usize, idle: usize) -> (Vec<usize>, Vec<usize>) {
        let start = Instant::now();
        let mut shutdown = Shutdown::default();
        let mut signals = (Vec::new(), Vec::new());
        for second in 0..60 {
            let now = start + Duration::from_secs(second as u64);
            let checkpoint =
                Event::Checkpoint { is_requested: second < saved, is_busy: second < idle };
            for event in events.get(second).into_iter().chain([&checkpoint, &Event::Tick]) {
                match shutdown.handle(*event, now) {
                    Some(Action::Terminate { .. }) => signals.0.push(second),
                    Some(Action::Kill) => signals.1.push(second),
                    _ => {}
                }
            }
        }
        signals
    }

    #[test]
    fn signals_are_sent_on_time() {
        let cases: [(&[Event], _, _, &[usize], _); 12] = [
            (&[Order(LONG_GRACE, Running)], 0, 0, &[0], 30),
            (&[Order(Millis(0), Saving)], 99, 0, &[], 0),
            (&[Order(LONG_GRACE, Running), Order(SHORT_GRACE, Ended)], 0, 0, &[0, 1], 5),
            // A checkpoint that is saved, uploaded, never begun, or never finished.
            (&[Order(LONG_GRACE, Saving)], 5, 5, &[7], 30),
            (&[Order(LONG_GRACE, Saving)], 5, 20, &[20], 30),
            (&[Order(LONG_GRACE, Saving)], 99, 0, &[15], 30),
            (&[Order(LONG_GRACE, Saving)], 99, 99, &[], 30),
            (&[Order(LONG_GRACE, Saving), Order(SHORT_GRACE, Idle)], 99, 0, &[3], 5),
            (&[Order(LONG_GRACE, Saving), Stop(SHORT_GRACE, Idle)], 99, 99, &[1], 5),
            // A preemption's signal, which may be withdrawn, and which a checkpoint replaces.
            (&[LEAD, Order(LONG_GRACE, Running)], 0, 0, &[11], 31),
            (&[LEAD, Order(LONG_GRACE, Running), SignalLead(None)], 0, 0, &[3], 31),
            (&[LEAD, Order(LONG_GRACE, Saving)], 4, 0, &[6], 31),
        ];
        for (events, saved, idle, terminated, killed) in cases {
            assert_eq!(
                play(events, saved, idle),
                (terminated.to_vec(), vec![killed]),
                "{events:?}"
            );
        }
    }

    #[test]
    fn sigkill_comes_once_at_the_earliest_deadline_and_a_deferred_sigterm_at_most_once() {
        let mut seed = 1_u64;
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % limit
        };
        for _ in 0..2_000 {
            let mut events =
                vec![SignalLead([None, Some(SHORT_GRACE), Some(LONG_GRACE)][below(3)])];
            let mut deadline = usize::MAX;
            for second in 1..5 {
                let grace = below(40);
                let replica = if second == 1 { [Running, Saving] } else { [Idle, Ended] }[below(2)];
                events.push([Order, Order, Stop][below(3)](Millis(grace as u64 * 1000), replica));
                deadline = deadline.min(second + grace);
            }
            let (terminated, killed) = play(&events, below(40), below(40));
            assert_eq!(killed, [deadline], "{events:?}");
            assert!(terminated.iter().all(|second| *second <= deadline), "{events:?}");
            assert!(terminated.iter().filter(|at| **at >= events.len()).count() <= 1, "{events:?}");
        }
    }
}
