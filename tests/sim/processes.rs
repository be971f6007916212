//! The simulated runtime of one machine: replicas with their shims and programs, which outlive the
//! agent's process.
//!
//! A program's fate is drawn when it starts: after a while it succeeds, fails or dies from a
//! signal. When asked to stop, it exits soon or hangs until it is killed.

use std::collections::BTreeMap;

use muster_agent_core::{Observation, Update};
use muster_model::{Exit, ExitStatus, Fence, LaunchSpec, Millis, Resources, TrainingOrder};

use crate::plan::Programs;
use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::wire::Key;

/// The lifecycle stage of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The agent is preparing the replica. This is lost if the agent crashes.
    Preparing,
    Ready,
    Starting,
    Running,
    Exited(Exit),
}

/// A replica's next transition, unless another one comes first.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Transition {
    Prepared,
    NotPrepared {
        permanent: bool,
    },
    Started,
    /// Its program ends by itself.
    Ends(Ending),
    /// The program stops on request.
    Stopped(Ending),
}

/// How a program ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Ending {
    Code(u8),
    Signal(u8),
    OutOfMemory,
    NeverStarted,
}

/// A scheduled transition of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Timer {
    pub(crate) after: Span,
    pub(crate) key: Key,
    /// Distinguishes successive shims with the same key.
    pub(crate) instance: u64,
    pub(crate) step: Transition,
}

#[derive(Debug, Clone)]
pub(crate) struct Shim {
    pub(crate) spec: LaunchSpec,
    pub(crate) stage: Stage,
    /// Whether it was asked to stop. Further requests have no effect.
    pub(crate) stopping: bool,
    instance: u64,
    /// When the shim kills the program, unless the deadline is extended.
    pub(crate) deadline: Option<SimTime>,
    /// When its agent last had contact with a leader, by the machine's clock.
    pub(crate) leader_contact: Option<Millis>,
    /// The generation that its program is in; none while it is paused.
    pub(crate) under: Option<Fence>,
    pub(crate) training: Option<Box<TrainingOrder>>,
}

/// The replicas of one machine.
#[derive(Debug)]
pub(crate) struct Processes {
    pub(crate) shims: BTreeMap<Key, Shim>,
    pub(crate) programs: Programs,
    instances: u64,
    rng: Rng,
}

impl Ending {
    fn status(self) -> ExitStatus {
        match self {
            Self::Code(code) => ExitStatus::Code(code),
            Self::Signal(signal) => ExitStatus::Signal(signal),
            Self::OutOfMemory => ExitStatus::OutOfMemory,
            Self::NeverStarted => ExitStatus::NeverStarted,
        }
    }
}

impl Shim {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Exited(_))
    }

    /// Whether its program runs or is about to.
    pub(crate) fn runs(&self) -> bool {
        matches!(self.stage, Stage::Starting | Stage::Running)
    }

    /// The probes of a service's replica pass as soon as it runs.
    pub(crate) fn readiness(&self) -> Option<Update> {
        let serves = self.spec.role.pod.is_service() && self.stage == Stage::Running;
        serves.then_some(Update::Serving(true))
    }

    /// Returns what the agent would observe now.
    pub(crate) fn seen(&self) -> Option<Observation> {
        match &self.stage {
            Stage::Preparing => None,
            // While the program is starting, the shim has not reported it as running.
            Stage::Ready | Stage::Starting => {
                let port = self.spec.holds_store.then_some(29_500);
                Some(Observation::Ready { store_port: port, free_port: port.map(|port| port + 1) })
            }
            Stage::Running => Some(Observation::Running),
            Stage::Exited(exit) => Some(Observation::Exited(exit.clone())),
        }
    }
}

impl Processes {
    pub(crate) fn new(programs: Programs, rng: Rng) -> Self {
        Self { shims: BTreeMap::new(), programs, instances: 0, rng }
    }

    pub(crate) fn prepare(&mut self, spec: LaunchSpec) -> Timer {
        let key = (spec.id, spec.fence);
        self.instances += 1;
        let instance = self.instances;
        let shim = Shim {
            spec,
            stage: Stage::Preparing,
            stopping: false,
            instance,
            deadline: None,
            leader_contact: None,
            training: None,
            under: Some(key.1),
        };
        self.shims.insert(key, shim);
        let after = self.rng.span(Span::millis(5), self.programs.preparation);
        let step = if self.rng.hits(self.programs.unprepared) {
            Transition::NotPrepared { permanent: self.rng.hits(2000) }
        } else {
            Transition::Prepared
        };
        Timer { after, key, instance, step }
    }

    /// Starts a prepared program; anything else is left as it is.
    pub(crate) fn start(&mut self, key: Key) -> Option<Timer> {
        let shim = self.shims.get_mut(&key)?;
        if shim.stage != Stage::Ready || shim.stopping {
            return None;
        }
        shim.stage = Stage::Starting;
        let after = if self.rng.hits(1000) {
            self.rng.span(Span::millis(500), Span::seconds(5))
        } else {
            self.rng.span(Span::millis(1), Span::millis(100))
        };
        Some(Timer { after, key, instance: shim.instance, step: Transition::Started })
    }

    pub(crate) fn stop(&mut self, key: Key, grace: Millis) -> Option<Timer> {
        let shim = self.shims.get_mut(&key)?;
        if shim.has_ended() || shim.stopping {
            return None;
        }
        shim.stopping = true;
        let soon = self.rng.span(Span::millis(1), Span::millis(400));
        let (after, ending) = match shim.stage {
            Stage::Starting | Stage::Running if self.rng.hits(self.programs.hangs) => {
                (Span::millis(grace.0), Ending::Signal(9))
            }
            Stage::Starting | Stage::Running => {
                let endings = [Ending::Signal(15), Ending::Code(143), Ending::Code(0)];
                (soon, self.rng.pick(&endings).expect("there are three"))
            }
            _ => (soon, Ending::NeverStarted),
        };
        // The program may still exit by itself before this.
        Some(Timer { after, key, instance: shim.instance, step: Transition::Stopped(ending) })
    }

    pub(crate) fn remove(&mut self, key: Key) {
        self.shims.remove(&key);
    }

    /// Performs a scheduled transition. Returns the resulting observation and the next transition.
    pub(crate) fn step(&mut self, timer: &Timer) -> (Option<Observation>, Option<Timer>) {
        let programs = self.programs;
        let Some(shim) = self.shims.get_mut(&timer.key) else { return (None, None) };
        if shim.has_ended() || timer.instance != shim.instance {
            return (None, None);
        }

        let status = match &timer.step {
            Transition::Prepared if shim.stage == Stage::Preparing => {
                shim.stage = Stage::Ready;
                return (shim.seen(), None);
            }
            Transition::Started if shim.stage == Stage::Starting => {
                shim.stage = Stage::Running;
                let after = self.rng.span(programs.shortest, programs.longest);
                let ending = if self.rng.hits(programs.fails) {
                    let bad = [
                        Ending::Code(1),
                        Ending::Code(137),
                        Ending::Signal(9),
                        Ending::Signal(11),
                        Ending::OutOfMemory,
                    ];
                    self.rng.pick(&bad).expect("there are five")
                } else if shim.spec.role.pod.is_service() && !self.rng.hits(programs.fails) {
                    // A server ends only by mistake, though possibly with code 0.
                    return (shim.seen(), None);
                } else {
                    Ending::Code(0)
                };

                let ends = Timer { after, step: Transition::Ends(ending), ..timer.clone() };
                return (shim.seen(), Some(ends));
            }
            Transition::Prepared | Transition::Started => return (None, None),
            Transition::NotPrepared { permanent } => ExitStatus::StartFailed {
                reason: "no such thing".into(),
                permanent: *permanent,
                cause: None,
            },
            Transition::Ends(ending) | Transition::Stopped(ending) => ending.status(),
        };
        shim.stage = Stage::Exited(Exit { status, after_stop: shim.stopping, message: None });
        (shim.seen(), None)
    }

    /// Sets a replica's deadline. Returns whether it changed.
    pub(crate) fn set_deadline(&mut self, key: Key, deadline: Option<SimTime>) -> bool {
        let shim = self.shims.get_mut(&key).filter(|shim| !shim.has_ended());
        let update = |shim: &mut Shim| {
            let near = |a: SimTime, b: SimTime| a.0.abs_diff(b.0) < Span::millis(100).0;
            match (shim.deadline, deadline) {
                (Some(old), Some(new)) if near(old, new) => false,
                (old, new) => {
                    shim.deadline = new;
                    old != new
                }
            }
        };
        shim.is_some_and(update)
    }

    /// Kills a replica whose deadline has passed. The shim does this even if its agent is down.
    pub(crate) fn overdue(&mut self, key: Key, now: SimTime) -> Option<Observation> {
        let shim = self.shims.get_mut(&key).filter(|shim| !shim.has_ended())?;
        if shim.deadline.is_none_or(|deadline| deadline > now) {
            return None;
        }
        let status = if shim.runs() { ExitStatus::Signal(9) } else { ExitStatus::NeverStarted };
        shim.stage = Stage::Exited(Exit { status, after_stop: true, message: None });
        shim.seen()
    }

    /// Kills a random running program.
    pub(crate) fn kill_one(&mut self) -> Option<(Key, Observation)> {
        let running = self.shims.iter().filter(|(_, shim)| shim.stage == Stage::Running);
        let running: Vec<Key> = running.map(|(key, _)| *key).collect();
        let key = self.rng.pick(&running)?;
        let shim = self.shims.get_mut(&key)?;
        let exit = Exit { status: ExitStatus::Signal(9), after_stop: shim.stopping, message: None };
        shim.stage = Stage::Exited(exit.clone());
        Some((key, Observation::Exited(exit)))
    }

    /// Drops the replicas that a crashed agent was preparing, as its next start would.
    pub(crate) fn agent_died(&mut self) {
        self.shims.retain(|_, shim| shim.stage != Stage::Preparing);
    }

    /// Restarts the machine. All of its programs are lost.
    pub(crate) fn reboot(&mut self) {
        self.agent_died();
        for shim in self.shims.values_mut().filter(|shim| !shim.has_ended()) {
            shim.stage = Stage::Exited(Exit {
                status: ExitStatus::Lost,
                after_stop: shim.stopping,
                message: None,
            });
        }
    }

    /// Returns the total request of the replicas that have not ended.
    pub(crate) fn in_use(&self) -> Resources {
        let mut sum = Resources::new();
        for shim in self.shims.values().filter(|shim| !shim.has_ended()) {
            sum.add(&shim.spec.role.pod.request());
        }
        sum
    }
}
