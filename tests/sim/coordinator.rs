//! A simulated member process: its input queue, the real coordinator core, and the leader's
//! services.

use std::collections::VecDeque;

use bytes::Bytes;
use muster_consensus::{Boot, Config, MemberId, Membership, Node, SnapshotOutcome, StepError};
use muster_coordinator_core::{ClockReading, MAX_ENTRY_BYTES, Member, Parts};
use muster_model::{Millis, RequestId, Timestamp};
use muster_state::{Body, Changes, Index, Policy, State};

use crate::disk::Disk;
use crate::machine::{Machine, Output, Query, Reply};
use crate::plan::Plan;
use crate::rng::Rng;
use crate::services::Services;
use crate::time::{SimTime, Span};
use crate::violation::Violation;
use crate::wire::SnapshotData;

/// The length of a tick of consensus, and the ticks before an election and between heartbeats, as
/// the daemon has them.
pub(crate) const CONSENSUS_TICK: Span = Span::millis(40);
const ELECTION_AND_HEARTBEAT_TICKS: (u32, u32) = (10, 2);
/// The offset of all clocks, since a real clock does not start at zero.
const CLOCK_EPOCH_MILLIS: i64 = 1_000_000_000;
const DAY_MILLIS: i64 = 86_400_000;

pub(crate) type Core = Member<Reply, Query>;

/// An input for the core.
#[derive(Debug)]
pub(crate) enum Input {
    Message(Bytes, Option<SnapshotData>),
    SnapshotSent(u64, SnapshotOutcome),
    Command(Option<RequestId>, Body, Reply),
    Query(Query),
    Transfer,
    /// The process of another member has died.
    Died(u64),
    Tick,
}

/// One simulated member of the coordinator.
pub(crate) struct Coordinator {
    pub(crate) id: u64,
    seed: u64,
    /// `None` while the process is down.
    pub(crate) core: Option<Core>,
    pub(crate) machine: Machine,
    pub(crate) services: Services,
    /// Incremented at every start and crash, to invalidate earlier events.
    pub(crate) incarnation: u64,
    pub(crate) inbox: VecDeque<Input>,
    /// Whether a wake-up is scheduled.
    pub(crate) wakes: bool,
    /// The time until which it waits for its disk or is paused.
    pub(crate) busy_until: SimTime,
    /// How far its clock is from the true time, in milliseconds.
    pub(crate) clock: i64,
    /// A further error of its wall clock, too large to be followed. A restart corrects it.
    large_step: i64,
    /// It has left the cluster and is never started again.
    pub(crate) retired: bool,
    /// The last leader that it knew of.
    pub(crate) leader: Option<u64>,
}

impl Coordinator {
    /// Creates the first member of a new cluster, or one that joins. It is not started yet.
    pub(crate) fn new(id: u64, plan: &Plan) -> Self {
        let boot = match id {
            1 => Boot::first_start(Membership::of_voters([MemberId(1)])),
            _ => Boot::joining(),
        };
        let mut state = State::new();
        state.apply(Index(boot.applied.0), &Changes::default());

        let rng = Rng::new(plan.seed, &format!("disk of member {id}"));
        let machine = Machine {
            disk: Disk::new(boot, state, rng),
            now: SimTime::default(),
            waited: Span::default(),
            space_checks: 0,
            outputs: Vec::new(),
            arrived: std::collections::BTreeMap::new(),
            snapshot_every: plan.snapshot_every,
            snapshot_tail: plan.snapshot_tail,
            applied: 0,
            snapshot_at: 0,
            writing: None,
        };

        Self {
            id,
            seed: plan.seed,
            core: None,
            machine,
            services: Services::new(plan.lease),
            incarnation: 0,
            inbox: VecDeque::new(),
            wakes: false,
            busy_until: SimTime::default(),
            clock: 0,
            large_step: 0,
            retired: false,
            leader: None,
        }
    }

    /// Starts the process from what is on disk.
    pub(crate) fn start(&mut self) -> Result<(), Violation> {
        let broken = |what: String| {
            Violation::safety(
                "a member starts from its own disk",
                format!("member {}: {what}", self.id),
            )
        };
        let found = self.machine.disk.boot();
        let (boot, state, applied) =
            found.ok_or_else(|| broken("its applied state is no point of its log".into()))?;
        let mut config = Config::new(MemberId(self.id));
        config.seed = self.seed;
        config.max_entry_bytes = MAX_ENTRY_BYTES;
        config.max_receive_bytes = 32 << 20;
        (config.election_ticks, config.heartbeat_ticks) = ELECTION_AND_HEARTBEAT_TICKS;
        self.machine.applied = applied.index.0;
        self.machine.snapshot_at = boot.snapshot.at.index.0;
        self.machine.writing = None;
        let node = Node::new(config, boot).map_err(|error| broken(error.to_string()))?;
        let policy = Policy::default();
        self.large_step = 0;
        self.core = Some(Member::new(Parts { node, state, applied, policy }));
        self.incarnation += 1;
        Ok(())
    }

    /// Simulates a crash of the process or a power cut.
    pub(crate) fn crash(&mut self, now: SimTime, last_observed: u64) {
        self.machine.disk.crash(now, last_observed);
        self.machine.arrived.clear();
        self.core = None;
        self.incarnation += 1;
        self.inbox.clear();
        self.wakes = false;
        self.busy_until = SimTime::default();
        self.services = Services::new(self.services.lease);
        self.leader = None;
    }

    /// Sets the wall clock of a running member a year ahead or ten days back, or corrects it.
    pub(crate) fn toggle_large_step(&mut self, is_forwards: bool) {
        let has_read_clock = self.core.as_ref().is_some_and(|core| core.now() > Timestamp(0));
        let days = if is_forwards { 365 } else { -10 };
        self.large_step =
            if has_read_clock && self.large_step == 0 { days * DAY_MILLIS } else { 0 };
    }

    /// Returns the reading of its local clock, without a large step.
    pub(crate) fn clock_at(&self, now: SimTime) -> Timestamp {
        let shown = CLOCK_EPOCH_MILLIS + now.as_millis() as i64 + self.clock;
        Timestamp(shown.max(0) as u64)
    }

    /// Processes the queued inputs, `batch_size` per round. Returns the outputs, each with its
    /// delay.
    pub(crate) fn work(
        &mut self,
        now: SimTime,
        batch_size: usize,
    ) -> Result<Vec<(Span, Output)>, Violation> {
        let plausible = self.clock_at(now);
        let wall = Timestamp(plausible.0.saturating_add_signed(self.large_step));
        let clock = ClockReading { wall, uptime: Millis(now.as_millis()) };
        let Self { id, core, machine, inbox, .. } = self;
        let Some(core) = core else { return Ok(Vec::new()) };
        machine.disk.settle(now);
        machine.now = now;
        machine.waited = Span::default();
        machine.space_checks = 0;
        loop {
            for input in inbox.drain(..batch_size.min(inbox.len())) {
                apply_input(*id, clock, core, machine, input)?;
            }
            round(*id, clock, core, machine)?;
            if inbox.is_empty() {
                break;
            }
        }

        if core.now().0.abs_diff(plausible.0) > DAY_MILLIS.unsigned_abs() {
            let what = format!("member {id} has followed a large step of its clock");
            return Err(Violation::safety("cluster time follows elapsed time", what));
        }
        Ok(std::mem::take(&mut machine.outputs))
    }
}

fn round(
    id: u64,
    clock: ClockReading,
    core: &mut Core,
    machine: &mut Machine,
) -> Result<(), Violation> {
    core.work(clock, machine)
        .map_err(|fatal| Violation::safety("a member goes on", format!("member {id}: {fatal}")))
}

fn apply_input(
    id: u64,
    clock: ClockReading,
    core: &mut Core,
    machine: &mut Machine,
    input: Input,
) -> Result<(), Violation> {
    match input {
        Input::Message(bytes, snapshot_data) => {
            if let Some((meta, state)) = snapshot_data {
                machine.arrived.insert(meta.at, (meta, state));
            }

            let mut result = core.step(&bytes);
            if matches!(result, Err(StepError::WritePending)) {
                round(id, clock, core, machine)?;
                result = core.step(&bytes);
            }

            match result {
                Ok(()) | Err(StepError::WritePending | StepError::NotAMember(_)) => {}
                // The raft crate (0.7) adds entries to an empty append that has not been sent yet,
                // even if they do not follow that append's position. The receiver's guard drops the
                // message, as if it were lost.
                Err(StepError::Malformed("entries that are not contiguous")) => {}
                Err(error) => {
                    let what = format!("member {id} refused a peer's message: {error}");
                    return Err(Violation::safety("members understand each other", what));
                }
            }
        }
        Input::SnapshotSent(member, outcome) => core.snapshot_sent(MemberId(member), outcome),
        Input::Command(request, body, reply) => core.command(request, body, reply),
        Input::Query(query) => core.read(query),
        // A member that does not lead rejects this, which is fine.
        Input::Transfer => drop(core.transfer(None)),
        Input::Died(member) => core.report_dead(MemberId(member)),
        Input::Tick => core.tick(),
    }

    Ok(())
}
