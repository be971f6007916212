//! Simulated programs that train in lockstep and save checkpoints, behind the real [`Trainers`] of
//! their shims.

use std::collections::{BTreeMap, BTreeSet};

use muster_agent_core::training::{Call, Hello, Reply, Trainers};
use muster_model::{
    AfterStop, CheckpointId, Fence, GangPhase, JobId, Millis, ProcessRank, Rank, Recovery,
    ReplicaId, Shards, TrainingReport, TrainingSettings, TrainingStep,
};
use muster_state::{State, Survivor};

use crate::agent::AgentEffect;
use crate::invariants::checkpoints::Files;
use crate::invariants::one_live_attempt;
use crate::processes::{Shim, Stage};
use crate::rng::Rng;
use crate::time::Span;
use crate::violation::{Violation, ensure};
use crate::wire::Key;
use crate::world::{Event, World};

/// The interval at which programs advance.
const TRAINING_TICK: Span = Span::millis(20);
/// Programs save on their own initiative at this step interval.
const SAVE_EVERY: u64 = 25;
/// A program that has waited this many milliseconds for the gang's checkpoint step may skip it.
const LONG_WAIT_MILLIS: u64 = 59_000;
const SHARD: Shards = Shards { count: 1, bytes: 100, digest: u64::MAX / 3 };

/// All programs, and the file system that they share.
#[derive(Debug)]
pub(crate) struct Trainings {
    programs: BTreeMap<Key, Program>,
    /// The last step that each rank has finished in a generation, and the minimum for each gang.
    done: BTreeMap<Key, u64>,
    slowest: BTreeMap<(JobId, Fence), Option<u64>>,
    /// The generations that survivors have entered.
    pub(crate) adopted: BTreeSet<Key>,
    pub(crate) files: Files,
    rng: Rng,
}

#[derive(Debug)]
struct Program {
    trainers: Trainers,
    next: Next,
    /// The last step that it reported.
    step: u64,
    called: Millis,
    has_waited_long: bool,
    /// The last report sent to the agent, with that agent's incarnation.
    last_report: Option<(u64, TrainingReport)>,
}

#[derive(Debug, Clone, Copy)]
enum Next {
    Hello,
    Verify { checkpoint: CheckpointId, shards: u32 },
    Pause,
    Step,
    Begin,
    Write(CheckpointId),
    Wait,
}

impl World {
    pub(crate) fn train(&mut self) -> Result<(), Violation> {
        self.after(TRAINING_TICK, Event::Train);
        self.trainings.slowest.clear();
        for index in 0..self.agents.len() {
            let shims = self.agents[index].processes.shims.iter();
            let running = shims.filter(|(_, shim)| {
                shim.stage == Stage::Running && !shim.spec.role.pod.is_service()
            });
            for key in running.map(|(key, _)| *key).collect::<Vec<Key>>() {
                self.train_one(index, key)?;
            }
        }
        Ok(())
    }

    fn train_one(&mut self, index: usize, key: Key) -> Result<(), Violation> {
        let agent = &mut self.agents[index];
        let now = Millis(self.now.as_millis());
        let Some(shim) = agent.processes.shims.get_mut(&key) else { return Ok(()) };
        let program = self.trainings.advance(shim, &self.history.state, now)?;
        let adopted = program.survive(shim, now);
        is_paused_if_counted_so(&self.history.state, shim)?;
        let mut effects = Vec::new();
        if program.trainers.pause_deadline().is_some_and(|at| at <= now) {
            effects.extend(agent.processes.stop(key, Millis(1000)).map(AgentEffect::Plan));
        }
        let report = program.trainers.report().map(|report| (agent.incarnation, report.clone()));
        if agent.paused_until <= self.now && program.last_report != report {
            program.last_report.clone_from(&report);
            if let Some((_, report)) = report {
                effects.extend(agent.trained(key, report, self.now));
            }
        }
        if let Some(fence) = adopted {
            self.trainings.adopted.insert((key.0, fence));
            one_live_attempt::holds(&self.history, &self.agents, index, (key.0, fence))?;
        }
        self.apply_effects(index, effects)
    }
}

impl Trainings {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            programs: BTreeMap::new(),
            done: BTreeMap::new(),
            slowest: BTreeMap::new(),
            adopted: BTreeSet::new(),
            files: Files::default(),
            rng: Rng::new(seed, "training"),
        }
    }

    fn advance(
        &mut self,
        shim: &Shim,
        state: &State,
        now: Millis,
    ) -> Result<&mut Program, Violation> {
        let id = shim.spec.id;
        let size = shim.spec.gang_size;
        let key = (id, shim.spec.fence);
        let fence = shim.under.unwrap_or_default();

        // A step is a collective, so it completes only when every rank has finished the previous
        // one.
        let done = |rank| self.done.get(&(ReplicaId { rank: Rank(rank), ..id }, fence)).copied();
        let slowest = *self
            .slowest
            .entry((id.job, fence))
            .or_insert_with(|| (0..size).map(done).min().flatten());

        let program = self.programs.entry(key).or_insert_with(|| Program::new(key));
        let Some(order) = &shim.training else { return Ok(program) };
        program.trainers.apply_order((**order).clone());

        let rank = ProcessRank(id.rank.0);
        let call = program.next_call(shim, slowest, &mut self.files, &mut self.rng, now);
        let at_once = call.and_then(|call| {
            (program.next, program.called) = (Next::Wait, now);
            program.trainers.call(rank, call, now)
        });
        program
            .trainers
            .set_stacks(&[muster_model::Stack { process: rank, frames: Vec::new() }], now);

        if let Some(reply) = at_once.or_else(|| Some(program.trainers.replies(now).pop()?.1)) {
            let checkpoint = CheckpointId::new(fence.generation, TrainingStep(program.step));
            match reply {
                Reply::Resume { checkpoint, .. } => {
                    all_have_adopted(state, &self.adopted, id.job, fence)?;
                    self.files.resumes((id, fence), checkpoint)?;
                }
                Reply::Committed { .. } => self.files.reported_as_committed(id, checkpoint)?,
                Reply::Aborted { .. } => self.files.discard(id, checkpoint)?,
                Reply::Continue { .. } => {
                    program.has_waited_long |= now.0 - program.called.0 > LONG_WAIT_MILLIS
                }
                _ => {}
            }

            program.handle_reply(&reply);
            if matches!(program.next, Next::Step) {
                self.done.insert((id, fence), program.step);
            }
        }

        let missed = program.trainers.report().and_then(|report| report.missed);
        ensure(missed.is_none() || program.has_waited_long, "ranks save at the same step", || {
            format!("{id} has passed {missed:?} under {fence}")
        })?;
        Ok(program)
    }
}

fn is_paused_if_counted_so(state: &State, shim: &Shim) -> Result<(), Violation> {
    let id = shim.spec.id;
    let counts = state
        .gang(id.job)
        .is_some_and(|gang| gang.phase == GangPhase::Stopping { next: AfterStop::EvaluateFailure })
        && state.replica(id).is_some_and(|replica| replica.survivor == Survivor::Paused);
    ensure(!counts || shim.under.is_none(), "a failed generation is left by all", || {
        format!("{id} counts as paused, and is in {:?}", shim.under)
    })
}

fn all_have_adopted(
    state: &State,
    adopted: &BTreeSet<Key>,
    job: JobId,
    fence: Fence,
) -> Result<(), Violation> {
    let runs = state.gang(job).is_some_and(|gang| gang.phase == GangPhase::Running);
    let survivors =
        state.replicas_of(job).filter(|(_, replica)| runs && replica.adopted_fence == Some(fence));
    let late = survivors.map(|(id, _)| id).find(|id| !adopted.contains(&(*id, fence)));
    ensure(late.is_none(), "no rank steps before all have adopted", || {
        format!("{late:?} is not in {fence}")
    })
}

impl Program {
    fn new((id, fence): Key) -> Self {
        let trainers = Trainers::new(id.rank, fence.generation);
        Self {
            trainers,
            next: Next::Hello,
            step: 0,
            called: Millis(0),
            has_waited_long: false,
            last_report: None,
        }
    }

    /// Performs the shim's part of a recovery. Returns the generation that it has just adopted.
    fn survive(&mut self, shim: &mut Shim, now: Millis) -> Option<Fence> {
        if shim.stopping {
            return None;
        }
        if self.trainers.have_paused() {
            self.trainers.report_paused(shim.spec.holds_store.then_some(29_500), now);
            shim.under = None;
        }
        let Recovery::Adopt { attempt, .. } = *shim.training.as_ref()?.recovery.as_ref()? else {
            return None;
        };
        shim.under = Some(Fence { attempt, generation: self.trainers.adopt()?.generation });
        self.next = Next::Hello;
        shim.under
    }

    /// Advances the program, and returns its call to the shim. `slowest` is the last step that all
    /// ranks have finished.
    fn next_call(
        &mut self,
        shim: &Shim,
        slowest: Option<u64>,
        files: &mut Files,
        rng: &mut Rng,
        now: Millis,
    ) -> Option<Call> {
        let id = shim.spec.id;
        let rank = ProcessRank(id.rank.0);
        let size = shim.spec.gang_size;
        let fence = shim.under.unwrap_or_default();
        let is_recovering =
            shim.training.as_ref().is_some_and(|order| order.recovery == Some(Recovery::Wait));
        // Scale the rates so that a large gang has as many faults as a small one.
        let rarely = |chance: u64| chance * 4 / u64::from(size.max(4));

        match self.next {
            _ if rng.hits(3000) => None,
            // A survivor makes its process group first.
            Next::Hello if fence != shim.spec.fence && rng.hits(7000) => None,
            Next::Hello => {
                let settings = TrainingSettings {
                    interval: Some(Millis(1000)),
                    timeout: Millis(3000),
                    hang_after: id.job.0.is_multiple_of(2).then_some(Millis(4000)),
                    pause_within: (id.job.0 % 3 != 2).then_some(Millis(1500)),
                    ..TrainingSettings::default()
                };
                self.trainers
                    .hello(Hello { version: 1, rank, local_size: 1, settings, found: None }, now)
                    .expect("it is alone");
                self.next = Next::Wait;
                None
            }
            Next::Verify { checkpoint, shards } => {
                let mut own = (id.rank.0..shards).step_by(size as usize).map(Rank);
                let sum = own.try_fold(Shards::default(), |sum, rank| {
                    files.is_whole(ReplicaId { rank, ..id }, checkpoint).then(|| sum.plus(SHARD))
                });
                Some(sum.map_or_else(|| Call::Failed("torn".into()), |sum| Call::Done(sum.into())))
            }
            // Failures during a recovery are the rare ones that matter.
            Next::Wait if is_recovering && rng.hits(rarely(200)) => Some(Call::Broken {}),
            Next::Pause => Some(Call::Paused {}),
            // The collective is aborted, which may take too long, or the program fails on its own.
            Next::Step
                if rng.hits(if self.trainers.pause_deadline().is_some() {
                    600
                } else {
                    rarely(5)
                }) =>
            {
                Some(Call::Broken {})
            }
            Next::Step if slowest >= Some(self.step) => {
                self.step += 1;
                Some(Call::Step { step: TrainingStep(self.step), values: BTreeMap::new() })
            }
            Next::Begin => Some(Call::Begin(TrainingStep(self.step))),
            Next::Write(_) if rng.hits(rarely(300)) => {
                Some(Call::Failed("the disk is full".into()))
            }
            Next::Write(checkpoint) => {
                files.write(
                    &shim.spec,
                    checkpoint,
                    files.committed.is_empty() || !rng.hits(rarely(1500)),
                );
                Some(Call::Done(SHARD.into()))
            }
            Next::Step | Next::Wait => None,
        }
    }

    fn handle_reply(&mut self, reply: &Reply) {
        self.next = match *reply {
            Reply::Verify { checkpoint, shards } => Next::Verify { checkpoint, shards },
            Reply::Pause => Next::Pause,
            Reply::Resume { checkpoint, .. } => {
                self.step = checkpoint.map_or(0, |from| from.step.0);
                Next::Step
            }
            Reply::Continue { save, .. } if save || self.step.is_multiple_of(SAVE_EVERY) => {
                Next::Begin
            }
            Reply::Write { checkpoint: Some(checkpoint) } => Next::Write(checkpoint),
            Reply::Error { .. } => Next::Wait,
            _ => Next::Step,
        };
    }
}
