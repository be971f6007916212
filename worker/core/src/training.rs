//! The state machine of one replica's training processes. It takes their calls and the
//! coordinator's order, and produces replies and a report.
//!
//! A call only records what a process waits for. [`Trainers::replies`] returns the replies that are
//! due. Every wait has a timeout, so that training continues without a coordinator.

mod arrival;
mod background;
mod copier;
mod messages;
mod pins;
mod replies;
mod search;
mod sequence;
mod survival;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::BTreeMap;

use muster_model::pins::PinRequest;
use muster_model::{
    Ack, Arrival, CheckpointId, Fault, Finiteness, Generation, Millis, Offer, ProcessRank, Rank,
    STEP_REPORT_INTERVAL, Shards, Stack, Survival, TrainingOrder, TrainingReport, TrainingStep,
};

use background::Background;
pub use copier::{CopierOrder, CopierReport};
pub use messages::{Call, Done, Hello, JobCommand, Reply, Select};
use sequence::Sequence;

const PROTOCOL_VERSION: u32 = 1;
/// The length to which text from a program is truncated.
const MAX_TEXT_CHARS: usize = 400;
const MAX_PATH_BYTES: usize = 4096;
const MAX_VALUES: usize = 16;
const MAX_FRAMES: usize = 5;

/// The training processes of one replica. Times come from any monotonic clock.
#[derive(Debug, Clone, Default)]
pub struct Trainers {
    replica: Rank,
    generation: Generation,
    local_size: u32,
    order: Option<TrainingOrder>,
    processes: BTreeMap<ProcessRank, Process>,
    verifying: Option<Round>,
    saving: Option<Round>,
    /// A checkpoint that this replica will never acknowledge, because a process began a later one.
    superseded: Option<CheckpointId>,
    /// Since when processes of the gang wait for others at the step of a request.
    awaited_since: Option<Millis>,
    pin_requests: u64,
    /// The last step that processes began to save before their launcher restarted them.
    begun_before_restart: Option<TrainingStep>,
    report: TrainingReport,
    /// When the step in the report was last updated.
    updated_at: Millis,
    /// Whether a process has made a step since then.
    has_unreported_step: bool,
    /// When the first step was reported.
    first_step: Option<Millis>,
    /// The training time up to the last commit, which a restarted process resumes with.
    saved: Millis,
    values: BTreeMap<String, String>,
    is_stopping: bool,
    /// The copier's latest report, while it is connected.
    copier: Option<CopierReport>,
    /// The deadline for pausing, once a pause is ordered.
    pause_by: Option<Millis>,
    sequence: Sequence,
}

#[derive(Debug, Clone, Default)]
struct Process {
    state: State,
    /// When it entered that state.
    since: Millis,
    /// The last step for which the process received a reply.
    step: Option<TrainingStep>,
    /// The last step that it began to save.
    begun: Option<TrainingStep>,
    /// The training time of this generation that its in-memory state represents.
    trained: Millis,
    /// The revision of the last checkpoint that it began.
    revision: u32,
    /// Its weights in the last checkpoint that it wrote.
    weights: Finiteness,
    /// How long its last step took.
    step_time: Millis,
    /// Whether a request has failed because of it, and it has made no step since.
    is_stalled: bool,
    /// Without this connection, it knows neither background checkpoints nor revisions.
    has_background_connection: bool,
    background: Option<Background>,
    /// When its last background checkpoint ended, which the training may have waited for.
    background_ended: Millis,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
enum State {
    /// The process has disconnected.
    #[default]
    Gone,
    /// Waits for the checkpoint to resume from. Holds the result of its last verification.
    Restoring(Option<Ack>),
    Verifying(CheckpointId),
    Training,
    /// Waits to learn whether to save this step.
    Stepped(TrainingStep),
    Writing(CheckpointId),
    /// Waits for the barrier.
    Written(CheckpointId),
    /// Waits for the coordinator to change a pin.
    Pinning(PinRequest),
    /// Waits for the order to pause, after an exception.
    Broken,
    Pausing,
    /// Waits for the next generation.
    Paused,
}

/// Collects the shards of the replica's processes into one acknowledgement.
#[derive(Debug, Clone)]
struct Round {
    checkpoint: CheckpointId,
    shards: BTreeMap<ProcessRank, Shards>,
    /// When the first process began to write its shard.
    begun: Option<Millis>,
    /// When it was acknowledged.
    acked: Option<Millis>,
}

impl Round {
    fn new(checkpoint: CheckpointId) -> Self {
        Self { checkpoint, shards: BTreeMap::new(), begun: None, acked: None }
    }

    /// Adds the part of one of `size` processes. Returns the replica's acknowledgement once, when
    /// it is complete or a part has failed.
    fn add_part(&mut self, rank: ProcessRank, part: Ack, size: u32, now: Millis) -> Option<Ack> {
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
    pub fn new(replica: Rank, generation: Generation) -> Self {
        Self { replica, generation, ..Self::default() }
    }

    /// Returns the report for the coordinator, or `None` before the first process has connected.
    pub fn report(&self) -> Option<&TrainingReport> {
        (!self.processes.is_empty() || self.report.next.is_some()).then_some(&self.report)
    }

    /// Applies the coordinator's order.
    pub fn apply_order(&mut self, order: TrainingOrder) {
        if let Some(request) = order.request
            && self.report.offer.is_none_or(|offer| offer.request != request.id)
        {
            let last_step =
                self.processes.values().filter_map(|process| process.step.max(process.begun)).max();
            let step = TrainingStep(last_step.map_or(0, |step| step.0.saturating_add(1)));
            self.report.offer =
                Some(Offer { request: request.id, step, arrival: Some(Arrival::Pending) });
            self.awaited_since = None;
        }
        self.report.pins.retain(|request| Some(request.id) > order.last_pin);
        self.report_pins(&order);
        self.order = Some(order);
    }

    /// Registers a new process.
    ///
    /// # Errors
    /// Returns the reply for a process that is rejected.
    pub fn hello(&mut self, hello: Hello, now: Millis) -> Result<(), Reply> {
        let Hello { version, rank, local_size, mut settings, found } = hello;
        let refuse = |why| Err(Reply::Error { why });
        if version != PROTOCOL_VERSION {
            return refuse(format!(
                "the program speaks version {version} of the protocol and the agent version \
                 {PROTOCOL_VERSION}; use the module that the agent puts on PYTHONPATH"
            ));
        }

        if self.order.is_none() {
            return Err(Reply::Unavailable);
        }
        if self.connected_ranks().any(|other| other == rank)
            || self.connected_ranks().count() >= local_size as usize
        {
            return refuse(format!(
                "rank {rank} is taken, or more than {local_size} processes train in this replica; \
                 set RANK, WORLD_SIZE, LOCAL_RANK and LOCAL_WORLD_SIZE in each, as torchrun does"
            ));
        }

        if settings.folder.len().max(settings.upload.as_ref().map_or(0, String::len))
            > MAX_PATH_BYTES
        {
            return refuse(format!("the folder's path is longer than {MAX_PATH_BYTES} bytes"));
        }

        // A launcher has restarted its processes. Shards from before and after must not form one
        // checkpoint.
        if self.processes.contains_key(&rank) || self.processes.len() >= local_size as usize {
            self.fail_save(format!("rank {rank} was started again"), now);
            self.report.fault = None;
            self.begun_before_restart = self.saving.as_ref().map(|round| round.checkpoint.step);
            self.processes.retain(|_, process| process.state != State::Gone);
        }

        self.claim_training(&mut settings);
        let begun = self.begun_before_restart;
        self.local_size = local_size;
        if settings.pause_within.is_some() && self.report.survival == Survival::No {
            self.report.survival = Survival::Able;
        }

        // A program that does not search leaves the coordinator with what it knows.
        if rank == ProcessRank(0) && !settings.has_copiers() {
            self.report_found(Some(found.unwrap_or_default()));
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

    /// Handles a call. Returns its reply, or `None` if that will come from [`Self::replies`].
    pub fn call(&mut self, rank: ProcessRank, call: Call, now: Millis) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        match (call, &process.state) {
            (Call::Step { step, values }, State::Training) => {
                process.step_time = Millis(now.0.saturating_sub(process.since.0));
                process.is_stalled = false;
                process.enter(State::Stepped(step), now);
                if self.processes.keys().next() == Some(&rank) && !values.is_empty() {
                    let values = values.iter().take(MAX_VALUES);
                    self.values = values
                        .map(|(name, value)| (sanitize_text(name), sanitize_text(value)))
                        .collect();
                }
                None
            }
            (Call::Begin(step), State::Training) if process.background.is_none() => {
                Some(Reply::Write { checkpoint: self.begin(rank, step, now) })
            }
            (Call::Defer {}, &State::Writing(checkpoint)) if process.has_background_connection => {
                self.defer(rank, checkpoint, now)
            }
            (Call::Pin { name, checkpoint }, State::Training | State::Writing(_)) => {
                self.request_pin(rank, name, checkpoint, now)
            }
            (Call::Done(done), _) => {
                process.weights = done.weights;
                self.acknowledge(rank, Ok(done.shards), now)
            }
            (Call::Failed(why), _) => self.acknowledge(rank, Err(sanitize_text(&why)), now),
            (Call::Every(interval), _) => {
                self.report.settings.interval = Some(interval);
                None
            }
            (Call::Fault(what), _) => {
                let fault = Fault { step: process.step, description: sanitize_text(&what) };
                self.report.fault.get_or_insert(fault);
                None
            }
            (Call::Paused {}, State::Pausing) => {
                process.enter(State::Paused, now);
                None
            }
            (Call::Broken {}, state) if *state != State::Paused => self.handle_broken(rank, now),
            _ => Some(out_of_turn()),
        }
    }

    /// Returns the checkpoint that a process is to write, or `None` if its step is too low.
    fn begin(
        &mut self,
        rank: ProcessRank,
        step: TrainingStep,
        now: Millis,
    ) -> Option<CheckpointId> {
        let process = self.processes.get_mut(&rank)?;
        let may_repeat = process.has_background_connection
            && self.order.is_some()
            && self.begun_before_restart < Some(step);
        process.revision = match process.begun.cmp(&Some(step)) {
            Ordering::Less => 0,
            Ordering::Equal if may_repeat => process.revision.checked_add(1)?,
            _ => return None,
        };
        let checkpoint =
            CheckpointId { generation: self.generation, step, revision: process.revision };
        process.begun = Some(step);
        process.enter(State::Writing(checkpoint), now);
        if self.saving.as_ref().is_none_or(|round| round.checkpoint < checkpoint) {
            let previous =
                self.saving.replace(Round { begun: Some(now), ..Round::new(checkpoint) });
            self.superseded =
                previous.filter(|round| round.acked.is_none()).map(|round| round.checkpoint);
        }
        Some(checkpoint)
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
                    Some(self.verifying.as_mut()?.add_part(rank, part, self.local_size, now)?);
            }
            State::Writing(checkpoint) => {
                process.enter(State::Written(checkpoint), now);
                self.add_saved_part(rank, checkpoint, shards, now);
            }
            _ => return Some(out_of_turn()),
        }
        None
    }

    fn add_saved_part(
        &mut self,
        rank: ProcessRank,
        checkpoint: CheckpointId,
        shards: Result<Shards, String>,
        now: Millis,
    ) {
        let part = Ack { checkpoint, shards };
        let size = self.local_size;
        if let Some(ack) =
            self.saving.as_mut().and_then(|round| round.add_part(rank, part, size, now))
        {
            self.report.saved = Some(ack);
            let begun = self.saving.as_ref().and_then(|round| round.begun);
            self.report.save_time = begun.map(|begun| Millis(now.0.saturating_sub(begun.0)));
            let weights = self.processes.values().map(|process| process.weights);
            self.report.saved_weights = weights.max().unwrap_or_default();
            self.update_report(now);
        }
    }

    /// Reports the newest checkpoint as failed. This has no effect if it is already committed.
    fn fail_save(&mut self, why: String, now: Millis) {
        if let Some(round) = &mut self.saving {
            round.acked = Some(now);
            self.report.saved = Some(Ack { checkpoint: round.checkpoint, shards: Err(why) });
        }
    }

    /// Records that a process has closed its connection.
    pub fn disconnect(&mut self, rank: ProcessRank, now: Millis) {
        self.fail_unfinished_write(rank, now);
        if let Some(process) = self.processes.get_mut(&rank) {
            process.enter(State::Gone, now);
        }
        self.update_report(now);
    }

    /// Fails the checkpoint that the process was writing. A process that dies while verifying does
    /// not show that the checkpoint is damaged.
    fn fail_unfinished_write(&mut self, rank: ProcessRank, now: Millis) {
        let Some(process) = self.processes.get_mut(&rank) else { return };
        let background = process.background.take().filter(|background| background.acked.is_none());
        if matches!(process.state, State::Writing(_)) {
            self.acknowledge(rank, Err(format!("rank {rank} ended while it wrote")), now);
        } else if let Some(Background { checkpoint, .. }) = background {
            let why = format!("rank {rank} ended before it had finished it in the background");
            self.add_saved_part(rank, checkpoint, Err(why), now);
        }
    }

    /// Fails the checkpoint that the gang is saving if a process has exited without its shard, so
    /// that the other ranks do not wait for the timeout.
    fn abort_if_process_exited(&mut self, now: Millis) {
        let gang_checkpoint = self.order.as_ref().and_then(|order| order.open);
        let round = self.saving.as_ref().filter(|round| Some(round.checkpoint) >= gang_checkpoint);
        let checkpoint = match round {
            Some(round) => round.acked.is_none().then_some(round.checkpoint),
            None => gang_checkpoint.filter(|open| open.generation == self.generation),
        };
        let Some(checkpoint) = checkpoint else { return };
        let has_written = |rank| round.is_some_and(|round| round.shards.contains_key(rank));
        let exited = self
            .processes
            .iter()
            .find(|(rank, process)| process.state == State::Gone && !has_written(*rank));
        if let Some((&rank, _)) = exited {
            self.saving = Some(Round::new(checkpoint));
            let why = match &self.report.fault {
                Some(fault) => format!("rank {rank} has ended after {}", fault.description),
                None => {
                    format!("rank {rank} has ended; every process has to call muster.checkpoint()")
                }
            };
            self.fail_save(why, now);
        }
    }

    /// Records that the replica has failed, unless a process has already reported a fault.
    pub fn record_failure(&mut self, what: String) {
        let step = self.processes.values().filter_map(|process| process.step).min();
        self.report.fault.get_or_insert(Fault { step, description: what });
    }

    fn update_report(&mut self, now: Millis) {
        if let Some(first) = self.processes.values().next() {
            self.report.step = first.step;
            self.first_step = self.first_step.or(first.step.map(|_| now));
            let without_pauses = add(self.first_step.unwrap_or(now), first.trained);
            self.report.paused = Millis(first.since.0.saturating_sub(without_pauses.0));
            self.report.values.clone_from(&self.values);
            self.updated_at = now;
            self.has_unreported_step = false;
        }
    }

    /// Returns when the last step is reported, also if no other follows it.
    fn report_deadline(&self) -> Option<Millis> {
        (self.replica == Rank(0) && self.has_unreported_step)
            .then(|| add(self.updated_at, STEP_REPORT_INTERVAL))
    }

    /// The processes that are connected.
    pub fn connected_ranks(&self) -> impl Iterator<Item = ProcessRank> {
        self.processes
            .iter()
            .filter(|(_, process)| process.state != State::Gone)
            .map(|(rank, _)| *rank)
    }

    /// Records a stop order. The processes learn of it once no checkpoint is requested.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether a checkpoint is requested and a process is connected to write it.
    pub fn is_save_requested(&self) -> bool {
        self.order.as_ref().is_some_and(|order| order.request.is_some())
            && self.connected_ranks().next().is_some()
    }

    /// Whether a process writes a checkpoint or waits for its barrier.
    pub fn is_saving(&self) -> bool {
        let is_in_block =
            |process: &Process| matches!(process.state, State::Writing(_) | State::Written(_));
        self.processes.values().any(is_in_block) || self.is_saving_in_background()
    }

    /// Returns the earliest time at which a process counts as hung if it makes no call.
    fn hangs_at(&self) -> Option<Millis> {
        let settings = &self.report.settings;
        let hang_after = settings.hang_after?;
        let at = |process: &Process| match process.state {
            State::Training if process.step.is_some() && process.background.is_none() => {
                Some(add(process.since.max(process.background_ended), hang_after))
            }
            // Loading, compiling and saving take longer than a step.
            State::Training | State::Verifying(_) | State::Writing(_) => {
                Some(add(add(process.since, hang_after), settings.timeout))
            }
            _ => None,
        };
        self.processes.values().filter_map(at).min()
    }

    /// Whether a process counts as hung, or the coordinator has requested stacks.
    fn hangs(&self, now: Millis) -> bool {
        self.hangs_at().is_some_and(|at| at <= now)
            || self.order.as_ref().is_some_and(|order| order.wants_stacks)
    }

    /// Whether the report lacks the stacks of the processes.
    pub fn needs_stacks(&self, now: Millis) -> bool {
        self.report.stacks.is_empty() && self.connected_ranks().next().is_some() && self.hangs(now)
    }

    /// Stores the stacks of the processes, if they are needed.
    pub fn set_stacks(&mut self, stacks: &[Stack], now: Millis) {
        if self.needs_stacks(now) {
            self.report.stacks = stacks.to_vec();
            self.report.stacks.iter_mut().for_each(|stack| stack.frames.truncate(MAX_FRAMES));
        }
    }

    /// Returns the next timeout after `now`.
    pub fn deadline(&self, now: Millis) -> Option<Millis> {
        let waits = self.processes.values().flat_map(|process| {
            let background = process.background.and_then(|background| {
                self.barrier_deadline(background.checkpoint, background.acked?)
            });
            [self.waits_until(process), background, self.stalls_at(process)].into_iter().flatten()
        });
        let others = [
            self.hangs_at(),
            self.pause_deadline(),
            self.selection_deadline(),
            self.report_deadline(),
        ];
        waits.chain(others.into_iter().flatten()).filter(|at| *at > now).min()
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

fn add(time: Millis, span: Millis) -> Millis {
    Millis(time.0.saturating_add(span.0))
}

/// Truncates a program's text and replaces its control characters, so that it fits on one line of a
/// message.
pub fn sanitize_text(text: &str) -> String {
    text.chars()
        .take(MAX_TEXT_CHARS)
        .map(|character| if character.is_control() { ' ' } else { character })
        .collect()
}

fn out_of_turn() -> Reply {
    Reply::Error {
        why: "this call is out of turn; finish a checkpoint before the next step or checkpoint"
            .into(),
    }
}
