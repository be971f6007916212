//! Event handling for members: their inputs, rounds of work, and outputs.

use std::collections::BTreeMap;

use muster_consensus::{Message, SnapshotOutcome};
use muster_model::MemberId;
use muster_state::{AnnounceMember, Body, Change, Changes};

use crate::coordinator::{CONSENSUS_TICK, Coordinator, Input};
use crate::history::Applied;
use crate::invariants::{
    exactly_once, hardware_faults, held_room, one_history, one_leader, quotas, reports_are_true,
    state,
};
use crate::machine::{Output, Query, QueryResult, Reply};
use crate::network::Address;
use crate::services::ServiceAction;
use crate::time::{SimTime, Span};
use crate::trace::{self, TraceEvent};
use crate::violation::Violation;
use crate::wire::{Answer, Ask, Packet, Payload, SnapshotData, ToMember};
use crate::world::{Event, World};

/// Well below the 440 ms after which an election timeout would detect a dead leader.
const QUICK_FAILOVER: Span = Span::millis(200);

/// A member's ID and incarnation.
type Incarnation = (u64, u64);

impl World {
    pub(crate) fn start_member(&mut self, id: u64) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        if member.retired || member.core.is_some() {
            return Ok(());
        }
        member.start()?;
        let incarnation = member.incarnation;
        self.history.reached.remove(&id);
        self.note(TraceEvent::Fault(format!("member {id} starts")));
        self.at(self.now, Event::MemberTick(id, incarnation));
        Ok(())
    }

    pub(crate) fn crash_member(&mut self, id: u64, down: Span) {
        let now = self.now;
        let last_observed = self.history.state.applied().0;
        let Some(member) = self.members.get_mut(&id).filter(|member| member.core.is_some()) else {
            return;
        };
        let led = member.core.as_ref().is_some_and(|core| core.leads());
        member.crash(now, last_observed);
        let left = self.members.values().filter(|member| member.core.is_some()).count();
        // Without a majority, no successor can be elected.
        if led && 2 * left > self.known_members().len() {
            self.leader_died = Some(now);
        }
        self.counts.member_crashes += 1;
        let is_power_cut = self.death_rng.hits(self.plan.power_cut);
        let how = if is_power_cut { "with its machine" } else { "alone" };
        self.note(TraceEvent::Fault(format!("member {id} dies {how}")));
        self.after(down, Event::StartMember(id));
        for other in self.known_members().into_iter().filter(|other| *other != id && !is_power_cut)
        {
            let from = Address::Member(id);
            let to = Address::Member(other);
            if let Some(at) = self.network.closed(from, to, now) {
                self.at(at, Event::Arrive(Box::new(Packet { from, to, body: Payload::Closed })));
            }
        }
    }

    /// Permanently stops a member whose record was removed.
    pub(crate) fn retire_member(&mut self, id: u64) -> Result<(), Violation> {
        if let Some(member) = self.members.get_mut(&id) {
            member.crash(self.now, self.history.state.applied().0);
            member.retired = true;
            self.counts.members_left += 1;
            self.note(TraceEvent::Fault(format!("member {id} is retired")));
        }
        Ok(())
    }

    fn alive(&mut self, (id, incarnation): Incarnation) -> Option<&mut Coordinator> {
        self.members
            .get_mut(&id)
            .filter(|member| member.incarnation == incarnation && member.core.is_some())
    }

    /// Ticks a member. Returns whether this incarnation is still running.
    pub(crate) fn tick_member(&mut self, alive: Incarnation) -> Result<bool, Violation> {
        let now = self.now;
        let Some(member) = self.alive(alive) else { return Ok(false) };
        // A paused member does not catch up on ticks.
        if !member.inbox.iter().any(|input| matches!(input, Input::Tick)) {
            member.inbox.push_back(Input::Tick);
        }
        if member.busy_until <= now {
            let mut actions = member.services.tick(now);
            if member.services.announces(now) {
                actions.push(announce(alive.0));
            }
            self.perform(alive, actions);
        }
        self.wake(alive.0);
        Ok(true)
    }

    /// Schedules a member to process its queued inputs.
    fn wake(&mut self, id: u64) {
        let now = self.now;
        // Sometimes delay it, so that several inputs accumulate.
        let pause = if self.pace_rng.hits(2000) {
            self.pace_rng.span(Span::micros(10), Span::millis(5))
        } else {
            Span::default()
        };
        let Some(member) = self.members.get_mut(&id).filter(|member| member.core.is_some()) else {
            return;
        };
        if !std::mem::replace(&mut member.wakes, true) {
            let at = member.busy_until.max(now + pause);
            let incarnation = member.incarnation;
            self.at(at, Event::Wake(id, incarnation));
        }
    }

    pub(crate) fn wake_member(&mut self, alive: Incarnation) -> Result<(), Violation> {
        let now = self.now;
        let batch_size = self.pace_rng.between(1, 16) as usize;
        let Some(member) = self.alive(alive) else { return Ok(()) };
        member.wakes = false;
        if member.busy_until > now {
            self.wake(alive.0);
            return Ok(());
        }
        let outputs = member.work(now, batch_size)?;
        member.busy_until = now + member.machine.waited;
        let mut by_time: BTreeMap<SimTime, Vec<Output>> = BTreeMap::new();
        for (waited, output) in outputs {
            by_time.entry(now + waited).or_default().push(output);
        }
        // Queue the delayed outputs before handling the immediate ones, which may wake the member
        // again. It resumes at the same instant as its last output, and that output must come
        // first.
        let immediate = by_time.remove(&now).unwrap_or_default();
        for (at, outputs) in by_time {
            self.at(at, Event::DelayedOutputs(alive.0, alive.1, outputs));
        }
        self.deliver_outputs(alive, immediate)
    }

    pub(crate) fn put(&mut self, id: u64, input: Input) {
        if let Some(member) = self.members.get_mut(&id).filter(|member| member.core.is_some()) {
            member.inbox.push_back(input);
            self.wake(id);
        }
    }

    pub(crate) fn snapshot_sent(
        &mut self,
        to: Incarnation,
        about: u64,
        outcome: SnapshotOutcome,
    ) -> Result<(), Violation> {
        if self.alive(to).is_some() {
            self.put(to.0, Input::SnapshotSent(about, outcome));
        }
        Ok(())
    }

    pub(crate) fn arrive_at_member(&mut self, id: u64, packet: Packet) -> Result<(), Violation> {
        let now = self.now;
        if let (Payload::Closed, Address::Member(from)) = (&packet.body, packet.from) {
            // The member reconnects at once, and is refused unless the peer has restarted.
            let is_down = self.members.get(&from).is_some_and(|from| from.core.is_none());
            if is_down && self.network.is_cut(Address::Member(id), packet.from, now).is_none() {
                self.put(id, Input::Died(from));
            }
            return Ok(());
        }

        let Some(member) = self.members.get_mut(&id) else { return Ok(()) };
        let is_up = member.core.is_some();
        let alive = (id, member.incarnation);
        match (packet.body, packet.from) {
            (Payload::Raft { message, snapshot_data, incarnation }, Address::Member(from)) => {
                if snapshot_data.is_some() {
                    let outcome =
                        if is_up { SnapshotOutcome::Delivered } else { SnapshotOutcome::Failed };
                    self.report_snapshot((from, incarnation), id, outcome);
                }
                self.put(id, Input::Message(message.bytes, snapshot_data));
            }
            (Payload::ToMember(session, message), Address::Agent(agent)) if is_up => {
                let actions = match message {
                    ToMember::Hello(hello) => member.services.hello(session, agent, *hello, now),
                    ToMember::Reports(reports) => {
                        member.services.reports(session, agent, reports, now)
                    }
                    ToMember::Beat(beat, silent) => {
                        member.services.beat(session, agent, beat, &silent, now)
                    }
                    ToMember::Knows(members) => member.services.knows(session, members),
                };
                self.perform(alive, actions);
            }
            // The process is down, so its machine refuses the connection.
            (Payload::ToMember(session, _), Address::Agent(agent)) => {
                let action =
                    ServiceAction::Tell(session, agent, crate::wire::ToAgent::End { leader: None });
                self.perform(alive, vec![action]);
            }
            (Payload::LeaderQuery { round, address }, from) => {
                let answers = !is_up || member.busy_until <= now;
                let answer = if is_up {
                    member.services.sees_leader()
                } else {
                    muster_agent_core::LeaderStatus::NoLeader
                };
                if answers {
                    let body = Payload::LeaderAnswer { round, address, answer };
                    self.request(Address::Member(id), from, body);
                }
            }
            (Payload::Ask(ticket, ask), _) if is_up => {
                let input = match ask {
                    Ask::Command { request, body } => {
                        member.services.submitted();
                        Input::Command(request, *body, Reply::Client(ticket))
                    }
                    Ask::Read(key) => Input::Query(Query::Client(ticket, key)),
                };
                self.put(id, input);
            }
            _ => {}
        }

        Ok(())
    }
}

impl World {
    fn perform(&mut self, (id, _): Incarnation, actions: Vec<ServiceAction>) {
        for action in actions {
            match action {
                ServiceAction::Input(input) => self.put(id, *input),
                ServiceAction::Tell(session, agent, message) => {
                    let from = Address::Member(id);
                    let to = Address::Agent(agent);
                    if let Some(at) = self.network.stream(from, to, session, self.now) {
                        let body = Payload::ToAgent(session, message);
                        let packet = Packet { from, to, body };
                        self.at(at, Event::Arrive(Box::new(packet)));
                    }
                }
            }
        }
    }

    /// Delivers a member's outputs.
    pub(crate) fn deliver_outputs(
        &mut self,
        alive: Incarnation,
        outputs: Vec<Output>,
    ) -> Result<(), Violation> {
        for output in outputs {
            if self.alive(alive).is_some() {
                self.deliver_output(alive, output)?;
            }
        }
        Ok(())
    }

    fn deliver_output(&mut self, alive: Incarnation, output: Output) -> Result<(), Violation> {
        let id = alive.0;
        let now = self.now;
        let Some(member) = self.alive(alive) else { return Ok(()) };
        let clock = member.clock_at(now);
        let actions = match output {
            Output::Send(message, snapshot_data) => {
                self.send(alive, message, snapshot_data);
                return Ok(());
            }
            Output::Applied { at, changes, digest } => {
                let note = TraceEvent::Applied {
                    member: id,
                    index: at.index.0,
                    digest: trace::digest(digest),
                    installed: false,
                };
                self.note(note);
                self.applied(&Applied { member: id, at, changes: &changes, digest })?;
                let Some(member) = self.alive(alive) else { return Ok(()) };
                member.services.committed()
            }
            Output::Installed { index, digest } => {
                let fingerprint = trace::digest(digest);
                self.note(TraceEvent::Applied {
                    member: id,
                    index,
                    digest: fingerprint,
                    installed: true,
                });
                return one_history::installed(&mut self.history, id, index, digest);
            }
            Output::Role(role) => {
                one_leader::holds(&mut self.history, role)?;
                let term = role.term;
                let leader = role.leader;
                let leads = role.leads;
                if let Some(since) = self.leader_died.take_if(|_| leads) {
                    self.counts.leader_deaths += 1;
                    self.counts.quick_failovers += u64::from(since + QUICK_FAILOVER > now);
                }

                self.note(TraceEvent::Role { member: id, term, leader, leads });
                let Some(member) = self.alive(alive) else { return Ok(()) };
                member.leader = leader;
                let mut actions = member.services.role(leads, leader, now);
                if leads {
                    actions.push(announce(id));
                }

                actions
            }
            Output::Answer(Reply::Client(ticket), outcome, index) => {
                self.reply(
                    alive,
                    ticket.client,
                    Payload::Answer(ticket, Answer::Outcome(outcome, index)),
                );
                return Ok(());
            }
            Output::Answer(reply, outcome, _) => member.services.answered(reply, &outcome, now),
            Output::Found(QueryResult::Read(ticket, read)) => {
                self.reply(alive, ticket.client, Payload::Answer(ticket, Answer::Read(read)));
                return Ok(());
            }
            Output::Found(found) => member.services.found(found, clock, now),
            Output::NotFound(Query::Client(ticket, _)) => {
                let leader = member.leader;
                self.reply(
                    alive,
                    ticket.client,
                    Payload::Answer(ticket, Answer::NotLeader(leader)),
                );
                return Ok(());
            }
            Output::NotFound(query) => member.services.not_found(&query, now),
            Output::Effects(effects) => member.services.effects(&effects, now),
        };
        self.perform(alive, actions);
        Ok(())
    }

    fn send(
        &mut self,
        (id, incarnation): Incarnation,
        message: Message,
        snapshot_data: Option<SnapshotData>,
    ) {
        let from = Address::Member(id);
        let to = Address::Member(message.to.0);
        let has_snapshot = message.snapshot.is_some();
        let mut arrivals = self.network.datagram(from, to, self.now);
        if has_snapshot {
            // A snapshot is slower, is never duplicated, and is lost if the sender has a newer one
            // by now.
            arrivals.truncate(usize::from(snapshot_data.is_some()));
            if arrivals.is_empty() {
                self.report_snapshot((id, incarnation), message.to.0, SnapshotOutcome::Failed);
            }
        }
        for at in arrivals {
            let at = if has_snapshot { at + Span::millis(20) } else { at };
            let body = Payload::Raft {
                message: message.clone(),
                snapshot_data: snapshot_data.clone(),
                incarnation,
            };
            self.at(at, Event::Arrive(Box::new(Packet { from, to, body })));
        }
    }

    /// Reports a snapshot's outcome to its sender. If the report is lost, the sender assumes a
    /// failure.
    fn report_snapshot(&mut self, sender: Incarnation, about: u64, outcome: SnapshotOutcome) {
        let from = Address::Member(about);
        let to = Address::Member(sender.0);
        let (at, outcome) = match self.network.request(from, to, self.now) {
            Some(at) => (at, outcome),
            None => (self.now + Span::seconds(1), SnapshotOutcome::Failed),
        };
        self.at(at, Event::SnapshotSent { to: sender, about, outcome });
    }

    fn reply(&mut self, (id, _): Incarnation, client: usize, body: Payload) {
        self.request(Address::Member(id), Address::Client(client), body);
    }

    pub(crate) fn request(&mut self, from: Address, to: Address, body: Payload) {
        if let Some(at) = self.network.request(from, to, self.now) {
            self.at(at, Event::Arrive(Box::new(Packet { from, to, body })));
        }
    }

    fn applied(&mut self, applied: &Applied<'_>) -> Result<(), Violation> {
        one_history::continues(&mut self.history, applied)?;
        if self.history.append(applied, self.now) {
            state::hold(&self.history)?;
            if self.plan.competes {
                hardware_faults::are_not_blamed_on_jobs(&self.history, applied.changes)?;
                quotas::hold(&self.history.state)?;
                held_room::holds(&self.history, applied.changes)?;
            }
            crate::invariants::services::hold(&self.history)?;
            exactly_once::counts(&mut self.history, applied.changes)?;
            reports_are_true::hold(&self.facts, &self.history, &self.agents, applied.changes)?;
            self.trainings.files.hold(applied.changes)?;
            self.members_changed(applied.changes);
        }
        one_history::agrees(&self.history, applied)
    }

    /// Starts members that were added and stops those that were removed.
    fn members_changed(&mut self, changes: &Changes) {
        for change in changes.iter() {
            if matches!(change, Change::Event(_, Some(event)) if event.reason == "Preempted".into())
            {
                self.counts.preemptions += 1;
            }
            if matches!(change, Change::Event(_, Some(event)) if event.reason == "NodeCutOff".into())
            {
                self.counts.given_up += 1;
            }
            if let Change::Member(id, Some(record)) = change {
                self.named.insert(record.address.clone(), id.0);
            }
            match change {
                Change::Member(id, Some(_)) if !self.members.contains_key(&id.0) => {
                    self.members.insert(id.0, Coordinator::new(id.0, &self.plan));
                    self.counts.members_joined += 1;
                    let pause = self.pace_rng.span(CONSENSUS_TICK, Span::seconds(1));
                    self.after(pause, Event::StartMember(id.0));
                }
                Change::Member(id, None) => {
                    let pause = self.pace_rng.span(CONSENSUS_TICK, Span::seconds(3));
                    self.after(pause, Event::RetireMember(id.0));
                }
                _ => {}
            }
        }
    }
}

/// Returns the command with which a leader records its address.
fn announce(id: u64) -> ServiceAction {
    let body = Body::AnnounceMember(AnnounceMember {
        id: MemberId(id),
        address: address(id),
        version: env!("CARGO_PKG_VERSION").into(),
    });
    ServiceAction::input(Input::Command(None, body, Reply::Announced))
}

fn address(id: u64) -> String {
    format!("10.1.0.{id}:7000")
}
