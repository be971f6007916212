//! The training processes of one replica: their calls and the coordinator's order in, replies and a report out.
//!
//! A call only notes what a process waits for. [`Trainers::replies`] answers those that need not wait any longer. Every
//! wait has an end, so that a training goes on without a coordinator.

mod copier;
mod messages;
mod replies;
mod survival;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::{
    Ack, CheckpointId, Fault, Generation, Millis, Offer, ProcessRank, Rank, Shards, Stack,
    Survival, TrainingOrder, TrainingReport, TrainingStep,
};

pub use copier::{CopierOrder, CopierReport};
pub use messages::{Call, Hello, Reply};

/// The version of the protocol.
const VERSION: u32 = 1;
/// How often rank 0 reports its step: reports enter the replicated log.
const REPORT_EVERY: Millis = Millis(10_000);
/// How much of what a program says is passed on.
const LONGEST_TEXT: usize = 400;
const LONGEST_PATH: usize = 4096;
const MOST_VALUES: usize = 16;
const MOST_FRAMES: usize = 5;

/// See the module. Times are those of any monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct Trainers {
    replica: Rank,
    generation: Generation,
    local_size: u32,
    order: Option<TrainingOrder>,
    processes: BTreeMap<ProcessRank, Process>,
    verifying: Option<Round>,
    saving: Option<Round>,
    /// The last step that processes began to save before their launcher started them again.
    begun_before_restart: Option<TrainingStep>,
    report: TrainingReport,
    /// When the report's step was renewed.
    renewed: Millis,
    /// When the first step was reported.
    first_step: Option<Millis>,
    /// The time of training up to the last commit: what a process has that its launcher starts again.
    saved: Millis,
    values: BTreeMap<String, String>,
    is_stopping: bool,
    /// What the copier has said, while it is connected.
    copier: Option<CopierReport>,
    /// When the processes must have paused, once that is ordered.
    pause_by: Option<Millis>,
}

#[derive(Debug, Clone, Default)]
struct Process {
    state: State,
    /// Since when it is in that state.
    since: Millis,
    /// The last step that was answered.
    step: Option<TrainingStep>,
    /// The last step that it began to save.
    begun: Option<TrainingStep>,
    /// How much of this generation's time of training it has in memory.
    trained: Millis,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum State {
    #[default]
    Gone,
    /// Waits to be told where to resume, having verified this.
    Restoring(Option<Ack>),
    Verifying(CheckpointId),
    Training,
    /// Waits to be told whether to save this step.
    Stepped(TrainingStep),
    Writing(CheckpointId),
    /// Waits for the barrier.
    Written(CheckpointId),
    /// Waits for the order to pause, after an exception.
    Broken,
    Pausing,
    /// Waits for the next generation.
    Paused,
}

/// The shards of the processes, until they make up the replica's acknowledgement.
#[derive(Debug, Clone)]
struct Round {
    checkpoint: CheckpointId,
    shards: BTreeMap<ProcessRank, Shards>,
    /// When it was acknowledged.
    acked: Option<Millis>,
}

impl Round {
    fn new(checkpoint: CheckpointId) -> Self {
        Self { checkpoint, shards: BTreeMap::new(), acked: None }
    }

    /// Takes the part of one of `size` processes. Answers the replica's acknowledgement, once.
    fn take(&mut self, rank: ProcessRank, part: Ack, size: u32, now: Millis) -> Option<Ack> {
        if part.checkpoint != self.checkpoint || self.acked.is_some() {
            return None;
        }
        if let Ok(shards) = part.shards {
            self.shards.insert(rank, shards);
            if self.shards.len() < size as usize {
                return None;
            }
        }
        self.acked = Some(now);
        let sum = self.shards.values().copied().fold(Shards::default(), Shards::plus);
        Some(Ack { checkpoint: self.checkpoint, shards: part.shards.map(|_| sum) })
    }
}

impl Trainers {
    /// Before any process has called.
    #[must_use]
    pub fn new(replica: Rank, generation: Generation) -> Self {
        Self { replica, generation, ..Self::default() }
    }

    /// What the coordinator should know; nothing before the first process has called.
    #[must_use]
    pub fn report(&self) -> Option<&TrainingReport> {
        (!self.processes.is_empty()).then_some(&self.report)
    }

    /// Takes the coordinator's order.
    pub fn ordered(&mut self, order: TrainingOrder) {
        if let Some(request) = order.request
            && self.report.offer.is_none_or(|offer| offer.request != request.id)
        {
            let passed = self.processes.values().filter_map(|one| one.step.max(one.begun)).max();
            let step = TrainingStep(passed.map_or(0, |step| step.0.saturating_add(1)));
            self.report.offer = Some(Offer { request: request.id, step });
        }
        self.order = Some(order);
    }

    /// Takes a new process.
    ///
    /// # Errors
    /// The reply to one that is not taken.
    pub fn hello(&mut self, hello: Hello, now: Millis) -> Result<(), Reply> {
        let Hello { version, rank, local_size, settings } = hello;
        let refuse = |why| Err(Reply::Error { why });
        if version != VERSION {
            return refuse(format!(
                "the program speaks version {version} of the protocol and the agent version {VERSION}; use the module \
                 that the agent puts on PYTHONPATH"
            ));
        }
        if self.order.is_none() {
            return Err(Reply::Unavailable);
        }
        if self.attached().any(|other| other == rank)
            || self.attached().count() >= local_size as usize
        {
            return refuse(format!(
                "rank {rank} is taken, or more than {local_size} processes train in this replica; set RANK, \
                 WORLD_SIZE, LOCAL_RANK and LOCAL_WORLD_SIZE in each, as torchrun does"
            ));
        }
        if settings.folder.len().max(settings.upload.as_ref().map_or(0, String::len)) > LONGEST_PATH
        {
            return refuse(format!("the folder's path is longer than {LONGEST_PATH} bytes"));
        }
        // A launcher starts its processes again. Shards of before and after must not make up one checkpoint.
        if self.processes.contains_key(&rank) || self.processes.len() >= local_size as usize {
            self.fail_save(format!("rank {rank} was started again"), now);
            self.report.fault = None;
            self.begun_before_restart = self.saving.as_ref().map(|round| round.checkpoint.step);
            self.processes.retain(|_, one| one.state != State::Gone);
        }
        let begun = self.begun_before_restart;
        self.local_size = local_size;
        if settings.pause_within.is_some() && self.report.survival == Survival::No {
            self.report.survival = Survival::Able;
        }
        self.report.settings = settings;
        let process = Process {
            state: State::Restoring(None),
            since: now,
            begun,
            trained: self.saved,
            ..Process::default()
        };
        self.processes.insert(rank, process);
        Ok(())
    }

    /// Takes a call. Answers its reply, unless that comes from [`Self::replies`].
    pub fn call(&mut self, rank: ProcessRank, call: Call, now: Millis) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        match (call, &process.state) {
            (Call::Step { step, values }, State::Training) => {
                process.enter(State::Stepped(step), now);
                if self.processes.keys().next() == Some(&rank) && !values.is_empty() {
                    let values = values.iter().take(MOST_VALUES);
                    self.values = values.map(|(name, value)| (short(name), short(value))).collect();
                }
                None
            }
            (Call::Begin(step), State::Training) if process.begun >= Some(step) => {
                Some(Reply::Write { checkpoint: None })
            }
            (Call::Begin(step), State::Training) => {
                let checkpoint = CheckpointId { generation: self.generation, step };
                process.begun = Some(step);
                process.enter(State::Writing(checkpoint), now);
                if self.saving.as_ref().is_none_or(|round| round.checkpoint < checkpoint) {
                    self.saving = Some(Round::new(checkpoint));
                }
                Some(Reply::Write { checkpoint: Some(checkpoint) })
            }
            (Call::Done(shards), _) => self.acknowledge(rank, Ok(shards), now),
            (Call::Failed(why), _) => self.acknowledge(rank, Err(short(&why)), now),
            (Call::Fault(what), _) => {
                let fault = Fault { step: process.step, what: short(&what) };
                self.report.fault.get_or_insert(fault);
                None
            }
            (Call::Paused {}, State::Pausing) => {
                process.enter(State::Paused, now);
                None
            }
            (Call::Broken {}, state) if *state != State::Paused => self.broken(rank, now),
            _ => Some(out_of_turn()),
        }
    }

    fn acknowledge(
        &mut self,
        rank: ProcessRank,
        shards: Result<Shards, String>,
        now: Millis,
    ) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        match process.state {
            State::Verifying(checkpoint) => {
                let part = Ack { checkpoint, shards };
                process.enter(State::Restoring(Some(part.clone())), now);
                self.report.verified =
                    Some(self.verifying.as_mut()?.take(rank, part, self.local_size, now)?);
            }
            State::Writing(checkpoint) => {
                process.enter(State::Written(checkpoint), now);
                let part = Ack { checkpoint, shards };
                self.report.saved =
                    Some(self.saving.as_mut()?.take(rank, part, self.local_size, now)?);
                self.renew(now);
            }
            _ => return Some(out_of_turn()),
        }
        None
    }

    /// Withdraws from the newest checkpoint. One that is committed stays so.
    fn fail_save(&mut self, why: String, now: Millis) {
        if let Some(round) = &mut self.saving {
            round.acked = Some(now);
            self.report.saved = Some(Ack { checkpoint: round.checkpoint, shards: Err(why) });
        }
    }

    /// A process has closed its connection.
    pub fn left(&mut self, rank: ProcessRank, now: Millis) {
        self.acknowledge_nothing(rank, now);
        if let Some(process) = self.processes.get_mut(&rank) {
            process.enter(State::Gone, now);
        }
        self.renew(now);
    }

    /// Only of what is written: a process that dies while it verifies says nothing about the checkpoint.
    fn acknowledge_nothing(&mut self, rank: ProcessRank, now: Millis) {
        if self.processes.get(&rank).is_some_and(|one| matches!(one.state, State::Writing(_))) {
            self.acknowledge(rank, Err(format!("rank {rank} ended while it wrote")), now);
        }
    }

    /// Fails the checkpoint that the gang is saving if a process has exited without its shard, so that
    /// the other ranks do not wait for the timeout.
    fn abort_if_process_exited(&mut self, now: Millis) {
        let opened_elsewhere = self.order.as_ref().and_then(|order| order.open);
        let round = self.saving.as_ref().filter(|round| Some(round.checkpoint) >= opened_elsewhere);
        let checkpoint = match round {
            Some(round) => round.acked.is_none().then_some(round.checkpoint),
            None => opened_elsewhere.filter(|open| open.generation == self.generation),
        };
        let Some(checkpoint) = checkpoint else { return };
        let has_written = |rank| round.is_some_and(|round| round.shards.contains_key(rank));
        let exited = self
            .processes
            .iter()
            .find(|(rank, process)| process.state == State::Gone && !has_written(*rank));
        if let Some((&rank, _)) = exited {
            self.saving = Some(Round::new(checkpoint));
            let advice = "every process has to call muster.checkpoint()";
            self.fail_save(format!("rank {rank} has ended; {advice}"), now);
        }
    }

    /// The replica has failed, perhaps without a process saying why.
    pub fn failed(&mut self, what: String) {
        let step = self.processes.values().filter_map(|one| one.step).min();
        self.report.fault.get_or_insert(Fault { step, what });
    }

    fn renew(&mut self, now: Millis) {
        if let Some(first) = self.processes.values().next() {
            self.report.step = first.step;
            self.first_step = self.first_step.or(first.step.map(|_| now));
            let without_pauses = later(self.first_step.unwrap_or(now), first.trained);
            self.report.paused = Millis(first.since.0.saturating_sub(without_pauses.0));
            self.report.values.clone_from(&self.values);
            self.renewed = now;
        }
    }

    /// The processes that are connected.
    pub fn attached(&self) -> impl Iterator<Item = ProcessRank> {
        self.processes.iter().filter(|(_, one)| one.state != State::Gone).map(|(rank, _)| *rank)
    }

    /// The replica is ordered to stop. Its processes are told so once no checkpoint is asked for.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether a checkpoint is asked for, and somebody is there to write it.
    #[must_use]
    pub fn is_asked_to_save(&self) -> bool {
        self.order.as_ref().is_some_and(|order| order.request.is_some())
            && self.attached().next().is_some()
    }

    /// Whether a process writes a checkpoint or waits for its barrier.
    #[must_use]
    pub fn is_saving(&self) -> bool {
        self.processes
            .values()
            .any(|one| matches!(one.state, State::Writing(_) | State::Written(_)))
    }

    /// When a process hangs unless it calls before.
    fn hangs_at(&self) -> Option<Millis> {
        let settings = &self.report.settings;
        let patience = settings.hang_after?;
        let at = |one: &Process| match one.state {
            State::Training if one.step.is_some() => Some(later(one.since, patience)),
            // Loading, compiling and saving take longer than a step.
            State::Training | State::Verifying(_) | State::Writing(_) => {
                Some(later(later(one.since, patience), settings.timeout))
            }
            _ => None,
        };
        self.processes.values().filter_map(at).min()
    }

    fn hangs(&self, now: Millis) -> bool {
        self.hangs_at().is_some_and(|at| at <= now)
            || self.order.as_ref().is_some_and(|order| order.wants_stacks)
    }

    /// Whether the report lacks the stacks of the processes.
    #[must_use]
    pub fn needs_stacks(&self, now: Millis) -> bool {
        self.report.stacks.is_empty() && self.attached().next().is_some() && self.hangs(now)
    }

    /// Takes the stacks of the processes, if they are needed.
    pub fn take_stacks(&mut self, stacks: &[Stack], now: Millis) {
        if self.needs_stacks(now) {
            self.report.stacks = stacks.to_vec();
            self.report.stacks.iter_mut().for_each(|stack| stack.frames.truncate(MOST_FRAMES));
        }
    }

    /// When, after `now`, time alone changes something.
    #[must_use]
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        let waits = self.processes.values().filter_map(|one| self.waits_until(one));
        waits.chain(self.hangs_at()).chain(self.pause_deadline()).filter(|at| *at > now).min()
    }
}

impl Process {
    fn enter(&mut self, state: State, now: Millis) {
        if self.state == State::Training && self.step.is_some() {
            self.trained.0 += now.0.saturating_sub(self.since.0);
        }
        self.state = state;
        self.since = now;
    }
}

fn later(time: Millis, span: Millis) -> Millis {
    Millis(time.0.saturating_add(span.0))
}

/// A program's text as one line of a message.
#[must_use]
pub fn short(text: &str) -> String {
    text.chars().take(LONGEST_TEXT).map(|one| if one.is_control() { ' ' } else { one }).collect()
}

fn out_of_turn() -> Reply {
    Reply::Error {
        why: "this call is out of turn; finish a checkpoint before the next step or checkpoint"
            .into(),
    }
}
