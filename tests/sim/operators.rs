//! Event handling for agents, their machines, clients and the operator.

use muster_model::{JobPhase, MemberId};
use muster_state::{Member as MemberRecord, MemberPhase};

use crate::agent::AgentEffect;
use crate::client::{End, Operation};
use crate::invariants::{exactly_once, one_live_attempt, reads, room, whole_gangs_start};
use crate::network::Address;
use crate::processes::{Stage, Timer};
use crate::time::Span;
use crate::trace::TraceEvent;
use crate::violation::Violation;
use crate::wire::{Key, Packet, Payload, ToMember};
use crate::world::{Event, World};

impl World {
    pub(crate) fn start_agent(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.now;
        let agent = &mut self.agents[index];
        if agent.destroyed || agent.is_up() {
            return Ok(());
        }
        agent.start(now);
        let incarnation = agent.incarnation;
        self.note(TraceEvent::Fault(format!("agent {index} starts")));
        self.at(now, Event::AgentBeat(index, incarnation));
        Ok(())
    }

    pub(crate) fn arrive_at_agent(
        &mut self,
        index: usize,
        from: Address,
        body: Payload,
    ) -> Result<(), Violation> {
        let now = self.now;
        let effects = match body {
            Payload::ToAgent(session, message) => self.agents[index].receive(session, message, now),
            Payload::LeaderAnswer { round, address, answer } => {
                self.agents[index].on_leader_answer(round, &address, answer, now)
            }
            Payload::LeaderQuery { round, address } => {
                if let Some(answer) = self.agents[index].witness(now) {
                    let body = Payload::LeaderAnswer { round, address, answer };
                    self.request(Address::Agent(index), from, body);
                }
                Vec::new()
            }
            _ => Vec::new(),
        };
        self.apply_effects(index, effects)
    }

    /// Resolves an address to a member or an agent.
    pub(crate) fn at_address(&self, address: &str) -> Option<Address> {
        let agent = self.agents.iter().find(|agent| format!("agent {}", agent.index) == address);
        let member = self.named.get(address).map(|id| Address::Member(*id));
        agent.map(|agent| Address::Agent(agent.index)).or(member)
    }

    pub(crate) fn apply_effects(
        &mut self,
        index: usize,
        effects: Vec<AgentEffect>,
    ) -> Result<(), Violation> {
        for effect in effects {
            match effect {
                AgentEffect::Tell(to, session, mut message) => {
                    if let ToMember::Beat(_, silent) = &mut message {
                        *silent = self.poll_watcher(index);
                    }
                    let from = Address::Agent(index);
                    let to = Address::Member(to);
                    if let Some(at) = self.network.stream(from, to, session, self.now) {
                        let body = Payload::ToMember(session, message);
                        let packet = Packet { from, to, body };
                        self.at(at, Event::Arrive(Box::new(packet)));
                    }
                }
                AgentEffect::Plan(timer) => {
                    room::suffices(&self.agents[index])?;
                    self.after(timer.after, Event::Step(index, timer));
                }
                AgentEffect::Deadline(key, at) => self.at(at, Event::Deadline(index, key)),
                AgentEffect::Ask(round, address) => {
                    if let Some(to) = self.at_address(&address) {
                        let body = Payload::LeaderQuery { round, address };
                        self.request(Address::Agent(index), to, body);
                    }
                }
                AgentEffect::Starts(key) => {
                    self.counts.programs += 1;
                    self.facts.started.insert(key);
                    let shims = &self.agents[index].processes.shims;
                    let size = shims.get(&key).map_or(0, |shim| shim.spec.gang_size);
                    let job = self.history.state.job(key.0.job);
                    self.counts.servers += u64::from(job.is_some_and(|job| job.gang.is_service()));

                    let together = if job.is_some_and(|job| job.gang.parallelism.is_some()) {
                        key.0.rank.0..key.0.rank.0 + 1
                    } else {
                        0..size
                    };

                    whole_gangs_start::holds(
                        &self.facts.prepared,
                        &self.history.state,
                        key,
                        together,
                    )?;

                    one_live_attempt::holds(&self.history, &self.agents, index, key)?;
                }
            }
        }

        Ok(())
    }

    pub(crate) fn kill_overdue(&mut self, index: usize, key: Key) -> Result<(), Violation> {
        let now = self.now;
        let agent = &mut self.agents[index];
        let Some(seen) = agent.processes.overdue(key, now) else { return Ok(()) };
        self.counts.overdue += 1;
        let (id, fence) = key;
        let effects = agent.saw(key, seen, now);
        self.note(TraceEvent::Process {
            agent: index,
            id,
            fence,
            what: "is killed at its deadline",
        });
        self.apply_effects(index, effects)
    }

    pub(crate) fn step_process(&mut self, index: usize, timer: &Timer) -> Result<(), Violation> {
        let now = self.now;
        let agent = &mut self.agents[index];
        let (seen, next) = agent.processes.step(timer);
        if let Some(next) = next {
            self.after(next.after, Event::Step(index, next));
        }
        let Some(seen) = seen else { return Ok(()) };
        let agent = &mut self.agents[index];
        let (id, fence) = timer.key;
        let what = match agent.processes.shims.get(&timer.key).map(|shim| &shim.stage) {
            Some(Stage::Ready) => {
                self.facts.prepared.insert(timer.key);
                "is ready"
            }
            Some(Stage::Running) => "runs",
            _ => "has ended",
        };
        let effects = agent.saw(timer.key, seen, now);
        self.note(TraceEvent::Process { agent: index, id, fence, what });
        self.apply_effects(index, effects)
    }
}

impl World {
    pub(crate) fn beat_client(&mut self, index: usize) -> Result<(), Violation> {
        let now = self.now;
        if self.clients[index].is_due(now) {
            let what = if index == self.operator {
                self.remove_destroyed_nodes();
                self.operator_queue.pop_front()
            } else {
                (!self.is_calm).then(|| self.clients[index].random_operation(self.plan.one_gang))
            };
            if let Some(what) = what {
                self.clients[index].begin(what, now);
            }
        }
        let members = self.known_members();
        let (send, end) = self.clients[index].beat(&members, self.history.acknowledged, now);
        if let Some((to, ticket, ask)) = send {
            let from = Address::Client(index);
            let to = Address::Member(to);
            if let Some(at) = self.network.request(from, to, now) {
                let body = Payload::Ask(ticket, ask);
                self.at(at, Event::Arrive(Box::new(Packet { from, to, body })));
            }
        }
        end.map_or(Ok(()), |end| self.ended(index, end))
    }

    pub(crate) fn arrive_at_client(
        &mut self,
        index: usize,
        body: Payload,
    ) -> Result<(), Violation> {
        let Payload::Answer(ticket, answer) = body else { return Ok(()) };
        let end = self.clients[index].receive(ticket, answer, self.now);
        end.map_or(Ok(()), |end| self.ended(index, end))
    }

    fn ended(&mut self, client: usize, end: End) -> Result<(), Violation> {
        match end {
            End::Accepted(op, accepted, index) => {
                self.counts.accepted += 1;
                self.history.acknowledged = self.history.acknowledged.max(index);
                let what = format!("{:?} {accepted:?}", std::mem::discriminant(&op.what));
                self.note(TraceEvent::Client { client, op: op.number, what });
                exactly_once::is_done(&self.history, client, &op, &accepted)
            }
            End::Read(read, floor) => {
                self.counts.reads += 1;
                self.history.acknowledged = self.history.acknowledged.max(read.index);
                reads::is_fresh(&self.history, &read, floor)
            }
            End::Rejected => {
                self.counts.rejected += 1;
                Ok(())
            }
            End::Unknown => {
                self.counts.unknown += 1;
                Ok(())
            }
        }
    }
}

impl World {
    pub(crate) fn request_new_member(&mut self) {
        self.addresses += 1;
        self.operator_queue
            .push_back(Operation::AddMember(format!("10.2.0.{}:7000", self.addresses)));
    }

    /// The members that are to stay.
    pub(crate) fn staying(&self) -> Vec<MemberId> {
        let is_staying = |record: &MemberRecord| record.phase == MemberPhase::Staying;
        let members = self.history.state.tables().members.iter();
        members.filter(|(_, record)| is_staying(record)).map(|(id, _)| *id).collect()
    }

    /// Removes destroyed machines once the coordinator has marked them unreachable.
    fn remove_destroyed_nodes(&mut self) {
        if !self.operator_queue.is_empty() || (self.plan.lazy_operator && !self.is_calm) {
            return;
        }
        for agent in self.agents.iter().filter(|agent| agent.destroyed) {
            let id = self.history.state.node_id(agent.name.as_str());
            let node = id.and_then(|id| self.history.state.node(id));
            if node.is_some_and(|node| !node.phase.is_ready()) {
                self.operator_queue
                    .push_back(Operation::RemoveNode(agent.name.as_str().to_owned()));
                return;
            }
        }
    }

    /// How many jobs have succeeded, of those that are still known.
    pub(crate) fn succeeded(&self) -> u64 {
        let statuses = self.history.state.tables().statuses.iter();
        statuses.filter(|(_, status)| status.phase == JobPhase::Succeeded).count() as u64
    }

    /// A new machine joins.
    pub(crate) fn new_machine(&mut self, pause: Span) {
        let index = self.agents.len();
        let agent = crate::agent::Agent::new(index, &self.plan);
        self.agents.push(agent);
        self.after(pause, Event::StartAgent(index));
    }
}
