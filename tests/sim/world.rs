//! The whole simulated system: members, agents, clients, the network, and one event queue.

use std::collections::{BTreeMap, VecDeque};

use muster_consensus::SnapshotOutcome;

use crate::agent::Agent;
use crate::client::{Client, Operation};
use crate::coordinator::{CONSENSUS_TICK, Coordinator};
use crate::history::History;
use crate::invariants::reports_are_true::Facts;
use crate::machine::Output;
use crate::network::{Address, Network};
use crate::plan::Plan;
use crate::processes::Timer;
use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::trace::{Trace, TraceEvent};
use crate::training::Trainings;
use crate::violation::Violation;
use crate::watchers::Watch;
use crate::wire::{Key, Packet};

/// The intervals at which agents and clients are polled and faults are injected.
const AGENT_BEAT: Span = Span::millis(200);
const CLIENT_BEAT: Span = Span::millis(40);
const FAULT_INTERVAL: Span = Span::millis(100);

/// A scheduled event. Where it names a process, the second number is its incarnation.
#[derive(Debug)]
pub(crate) enum Event {
    MemberTick(u64, u64),
    Wake(u64, u64),
    /// A member's outputs that were delayed by a disk sync.
    DelayedOutputs(u64, u64, Vec<Output>),
    StartMember(u64),
    /// A removed member is stopped permanently.
    RetireMember(u64),
    /// A member learns the outcome of a snapshot that it sent.
    SnapshotSent {
        to: (u64, u64),
        about: u64,
        outcome: SnapshotOutcome,
    },
    Arrive(Box<Packet>),
    StartAgent(usize),
    AgentBeat(usize, u64),
    Step(usize, Timer),
    /// A replica is killed unless its deadline was extended.
    Deadline(usize, Key),
    ClientBeat(usize),
    Faults,
    /// All shims check their connections to their watchers.
    Pulse,
    Train,
}

/// Counters of a run, used to detect runs in which nothing happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    pub(crate) accepted: u64,
    pub(crate) rejected: u64,
    pub(crate) unknown: u64,
    pub(crate) reads: u64,
    pub(crate) programs: u64,
    /// Those of `programs` that are replicas of services.
    pub(crate) servers: u64,
    pub(crate) jobs_succeeded: u64,
    pub(crate) member_crashes: u64,
    /// Leaders that died and were replaced, and how many of them before an election timeout.
    pub(crate) leader_deaths: u64,
    pub(crate) quick_failovers: u64,
    pub(crate) agent_crashes: u64,
    pub(crate) partitions: u64,
    pub(crate) destroyed: u64,
    pub(crate) members_joined: u64,
    pub(crate) members_left: u64,
    /// Replicas that their shims killed at their deadline.
    pub(crate) overdue: u64,
    /// Gangs that were given up on a node without an operator.
    pub(crate) given_up: u64,
    pub(crate) preemptions: u64,
    pub(crate) gpu_faults: u64,
}

/// The state of one simulation.
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) now: SimTime,
    queue: BTreeMap<(SimTime, u64), Event>,
    sequence: u64,
    pub(crate) trace: Trace,
    pub(crate) network: Network,
    pub(crate) members: BTreeMap<u64, Coordinator>,
    pub(crate) agents: Vec<Agent>,
    pub(crate) clients: Vec<Client>,
    /// The index of the client that acts as the operator, and its queued operations.
    pub(crate) operator: usize,
    pub(crate) operator_queue: VecDeque<Operation>,
    pub(crate) history: History,
    pub(crate) facts: Facts,
    pub(crate) trainings: Trainings,
    pub(crate) watches: BTreeMap<Key, Watch>,
    pub(crate) counts: Counts,
    pub(crate) fault_rng: Rng,
    pub(crate) pace_rng: Rng,
    pub(crate) death_rng: Rng,
    pub(crate) gpu_rng: Rng,
    /// When the last leader died, until another one leads.
    pub(crate) leader_died: Option<SimTime>,
    /// Which member each address belongs to, or belonged to last.
    pub(crate) named: BTreeMap<String, u64>,
    /// Addresses that were given to members so far.
    pub(crate) addresses: u64,
    /// Whether the fault phase has ended.
    pub(crate) is_calm: bool,
}

impl World {
    pub(crate) fn new(plan: Plan, verbose: bool) -> Self {
        #[cfg(debug_assertions)]
        if let Ok(bug) = std::env::var("MUSTER_SIM_BUG") {
            muster_model::seed_bug(&bug);
        }

        let seed = plan.seed;
        let mut world = Self {
            now: SimTime::default(),
            queue: BTreeMap::new(),
            sequence: 0,
            trace: Trace::new(verbose),
            network: Network::new(seed, plan.links),
            members: BTreeMap::from([(1, Coordinator::new(1, &plan))]),
            agents: (0..plan.agents).map(|index| Agent::new(index, &plan)).collect(),
            clients: (0..=plan.clients).map(|index| Client::new(index, &plan)).collect(),
            operator: plan.clients,
            operator_queue: VecDeque::new(),
            history: History::new(),
            facts: Facts::default(),
            watches: BTreeMap::new(),
            trainings: Trainings::new(seed),
            counts: Counts::default(),
            fault_rng: Rng::new(seed, "faults"),
            pace_rng: Rng::new(seed, "pace"),
            death_rng: Rng::new(seed, "deaths"),
            gpu_rng: Rng::new(seed, "GPUs"),
            leader_died: None,
            named: BTreeMap::new(),
            addresses: 1,
            is_calm: false,
            plan,
        };
        world.at(SimTime::default(), Event::StartMember(1));

        for agent in 0..world.agents.len() {
            world.at(SimTime::default(), Event::StartAgent(agent));
        }
        for client in 0..world.clients.len() {
            world.at(SimTime::default(), Event::ClientBeat(client));
        }
        if world.plan.competes {
            world.operator_queue.push_back(Operation::Configure);
        }
        if world.plan.serves {
            world.operator_queue.extend(crate::replica_sets::keys().map(Operation::Series));
        }

        for _ in 1..world.plan.members {
            world.request_new_member();
        }

        // Half of the clusters are complete before anything goes wrong.
        let calm = if world.fault_rng.hits(5000) { Span::seconds(4) } else { Span::default() };
        world.after(calm, Event::Faults);
        if world.plan.watches {
            world.at(SimTime::default(), Event::Pulse);
        }
        if world.plan.trains {
            world.at(SimTime::default(), Event::Train);
        }

        world
    }

    /// Processes all events up to `end`.
    pub(crate) fn run_until(&mut self, end: SimTime) -> Result<(), Violation> {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            self.now = entry.key().0;
            let event = entry.remove();
            self.handle(event)?;
        }
        self.now = end;
        Ok(())
    }

    pub(crate) fn at(&mut self, time: SimTime, event: Event) {
        self.sequence += 1;
        self.queue.insert((time.max(self.now), self.sequence), event);
    }

    pub(crate) fn after(&mut self, span: Span, event: Event) {
        self.at(self.now + span, event);
    }

    pub(crate) fn note(&mut self, note: TraceEvent) {
        self.trace.note(self.now, note);
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::MemberTick(id, incarnation) => {
                if self.tick_member((id, incarnation))? {
                    self.after(CONSENSUS_TICK, Event::MemberTick(id, incarnation));
                }
                Ok(())
            }
            Event::Wake(id, incarnation) => self.wake_member((id, incarnation)),
            Event::DelayedOutputs(id, incarnation, outputs) => {
                self.deliver_outputs((id, incarnation), outputs)
            }
            Event::StartMember(id) => self.start_member(id),
            Event::RetireMember(id) => self.retire_member(id),
            Event::SnapshotSent { to, about, outcome } => self.snapshot_sent(to, about, outcome),
            Event::Arrive(packet) => self.arrive(*packet),
            Event::StartAgent(agent) => self.start_agent(agent),
            Event::AgentBeat(agent, incarnation) => {
                if self.agents[agent].incarnation == incarnation {
                    let members = self.known_members();
                    let effects = self.agents[agent].beat(&members, self.now);
                    self.apply_effects(agent, effects)?;
                    self.after(AGENT_BEAT, Event::AgentBeat(agent, incarnation));
                }
                Ok(())
            }
            Event::Step(agent, timer) => self.step_process(agent, &timer),
            Event::Deadline(agent, key) => self.kill_overdue(agent, key),
            Event::ClientBeat(client) => {
                self.after(CLIENT_BEAT, Event::ClientBeat(client));
                self.beat_client(client)
            }
            Event::Train => self.train(),
            Event::Pulse => self.pulse(),
            Event::Faults => {
                if self.is_calm {
                    return Ok(());
                }
                self.after(FAULT_INTERVAL, Event::Faults);
                self.inject_faults()
            }
        }
    }

    fn arrive(&mut self, packet: Packet) -> Result<(), Violation> {
        let from = packet.from;
        let to = packet.to;
        self.note(TraceEvent::Packet {
            from,
            to,
            what: packet.body.label(),
            fingerprint: packet.body.fingerprint(),
        });
        match to {
            Address::Member(id) => self.arrive_at_member(id, packet),
            Address::Agent(agent) => self.arrive_at_agent(agent, from, packet.body),
            Address::Client(client) => self.arrive_at_client(client, packet.body),
        }
    }

    /// Returns the members that have not been retired.
    pub(crate) fn known_members(&self) -> Vec<u64> {
        self.members.values().filter(|member| !member.retired).map(|member| member.id).collect()
    }
}
