//! The services around a member's core: agent sessions, controllers, and the tasks of the real
//! [`LeaderServices`].
//!
//! The daemon runs a task for each of these. Here they are one value that handles events and
//! returns actions. All of its state is lost in a crash.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_coordinator_core::{Heartbeat, LeaderServices, Outcome, Planner, Refused, Task};
use muster_model::{Millis, NodeId, ReplicaId, Timestamp};
use muster_state::{
    Accepted, Body, Effect, NodeMembers, NodeUnreachable, RegisterNode, ReplicaReport,
    ReportReplicas, State,
};

use crate::controlling::Controllers;
use crate::coordinator::Input;
use crate::machine::{Query, QueryResult, Reply};
use crate::time::{SimTime, Span};
use crate::wire::{AgentOrder, SessionId, ToAgent};

/// The delay before a member announces its address again after a transient failure, such as a full
/// disk.
const ANNOUNCE_RETRY_INTERVAL: Span = Span::millis(500);

/// An action that the services ask the simulator to perform.
#[derive(Debug)]
pub(crate) enum ServiceAction {
    Input(Box<Input>),
    Tell(SessionId, usize, ToAgent),
}

impl ServiceAction {
    pub(crate) fn input(input: Input) -> Self {
        Self::Input(Box::new(input))
    }
}

#[derive(Debug)]
struct Session {
    agent: usize,
    hello: RegisterNode,
    /// Set once the node is registered.
    node: Option<NodeId>,
    /// Set once a majority has confirmed that this member leads.
    welcomed: bool,
    heard: SimTime,
    /// Replicas whose order may have changed.
    changed: BTreeSet<ReplicaId>,
    /// Whether a read of the orders is in flight.
    writing: bool,
    /// Reports that wait for those before them to be committed.
    reports: VecDeque<Vec<ReplicaReport>>,
    reporting: bool,
}

/// The session on which a heartbeat is answered.
#[derive(Debug, Clone, Copy)]
struct Link {
    session: SessionId,
    agent: usize,
}

fn millis(time: SimTime) -> Millis {
    Millis(time.as_millis())
}

/// The services of one member.
#[derive(Debug)]
pub(crate) struct Services {
    pub(crate) lease: Span,
    leads: bool,
    leader: Option<u64>,
    sessions: BTreeMap<SessionId, Session>,
    /// The newest session of each node.
    current: BTreeMap<NodeId, SessionId>,
    leader_services: LeaderServices<Link>,
    planner: Planner,
    submissions: u64,
    /// The number of the scheduler's actions in flight, and whether one of them has failed.
    binding: usize,
    bind_failed: bool,
    /// When to announce this member's address again.
    announce_at: Option<SimTime>,
    controlling: Controllers,
}

impl Services {
    pub(crate) fn new(lease: Span) -> Self {
        Self {
            lease,
            leads: false,
            leader: None,
            sessions: BTreeMap::new(),
            current: BTreeMap::new(),
            leader_services: LeaderServices::new(Millis(lease.0 / 1000)),
            planner: Planner::default(),
            submissions: 0,
            binding: 0,
            bind_failed: false,
            announce_at: None,
            controlling: Controllers::default(),
        }
    }

    pub(crate) fn hello(
        &mut self,
        id: SessionId,
        agent: usize,
        hello: RegisterNode,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        if !self.leads {
            return vec![ServiceAction::Tell(id, agent, ToAgent::End { leader: self.leader })];
        }
        let body = Body::RegisterNode(hello.clone());
        let session = Session {
            agent,
            hello,
            node: None,
            welcomed: false,
            heard: now,
            changed: BTreeSet::new(),
            writing: false,
            reports: VecDeque::new(),
            reporting: false,
        };
        self.sessions.insert(id, session);
        vec![ServiceAction::input(Input::Command(None, body, Reply::Register(id)))]
    }

    /// Handles a heartbeat. An unknown session is told to end.
    pub(crate) fn beat(
        &mut self,
        id: SessionId,
        agent: usize,
        beat: muster_agent_core::Heartbeat,
        silent: &[muster_coordinator_core::SilentReplica],
        now: SimTime,
    ) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else {
            return vec![ServiceAction::Tell(id, agent, ToAgent::End { leader: self.leader })];
        };
        session.heard = now;
        if let Some(node) = session.node.filter(|node| self.current.get(node) == Some(&id)) {
            let muster_agent_core::Heartbeat { number, hearing, lapses, heard } = beat;
            let beat = Heartbeat { number, hearing, lapses, heard };
            let link = Link { session: id, agent };
            self.leader_services.silence_reported(node, beat, silent, millis(now));
            self.leader_services.heartbeat_received(node, beat, link, millis(now));
        }
        vec![ServiceAction::Tell(id, agent, ToAgent::Beat)]
    }

    /// Records a client's submission.
    pub(crate) fn submitted(&mut self) {
        self.submissions += 1;
    }

    /// Records which member addresses an agent knows.
    pub(crate) fn knows(&mut self, id: SessionId, members: Vec<String>) -> Vec<ServiceAction> {
        let node = self.sessions.get(&id).and_then(|session| session.node);
        let body = node.map(|node| Body::NodeMembers(NodeMembers { node, members }));
        body.into_iter()
            .map(|body| ServiceAction::input(Input::Command(None, body, Reply::Nobody)))
            .collect()
    }

    pub(crate) fn reports(
        &mut self,
        id: SessionId,
        agent: usize,
        reports: Vec<ReplicaReport>,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else {
            return vec![ServiceAction::Tell(id, agent, ToAgent::End { leader: self.leader })];
        };
        session.heard = now;
        session.reports.push_back(reports);
        self.submit_next_reports(id)
    }

    /// Submits the next reports once the previous ones are committed, so that they stay in order.
    fn submit_next_reports(&mut self, id: SessionId) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else { return Vec::new() };
        let (Some(node), false) = (session.node, session.reporting) else { return Vec::new() };
        let Some(reports) = session.reports.pop_front() else { return Vec::new() };
        session.reporting = true;
        let body = Body::ReportReplicas(ReportReplicas { node, reports });
        vec![ServiceAction::input(Input::Command(None, body, Reply::Reports(id)))]
    }

    fn end(&mut self, id: SessionId, now: SimTime) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.remove(&id) else { return Vec::new() };
        if let Some(node) = session.node
            && self.current.get(&node) == Some(&id)
        {
            self.current.remove(&node);
            self.leader_services.detached(node, millis(now));
        }
        vec![ServiceAction::Tell(id, session.agent, ToAgent::End { leader: self.leader })]
    }
}

impl Services {
    /// Returns the answer for an agent that asks whether there is a leader.
    pub(crate) fn sees_leader(&self) -> muster_agent_core::LeaderStatus {
        if self.leads || self.leader.is_some() {
            muster_agent_core::LeaderStatus::Leader
        } else {
            muster_agent_core::LeaderStatus::NoLeader
        }
    }

    pub(crate) fn role(
        &mut self,
        leads: bool,
        leader: Option<u64>,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        let began = leads && !self.leads;
        self.leads = leads;
        self.leader = leader;
        if began {
            let mut actions = vec![ServiceAction::input(Input::Query(Query::Nodes))];
            actions.extend(self.controlling.begin());
            return actions;
        }
        if leads {
            return Vec::new();
        }
        let sessions: Vec<SessionId> = self.sessions.keys().copied().collect();
        let ends = sessions.into_iter().flat_map(|id| self.end(id, now)).collect();
        // The state about agents belongs to the leadership that just ended.
        self.leader_services.stop_leading();
        self.planner = Planner::default();
        (self.binding, self.bind_failed) = (0, false);
        self.controlling.end();
        ends
    }

    pub(crate) fn answered(
        &mut self,
        reply: Reply,
        outcome: &Outcome,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        match (reply, outcome) {
            (Reply::Register(id), Ok(Accepted::Registered(node))) => {
                self.registered(id, *node, now)
            }
            (Reply::Register(id) | Reply::Reports(id) | Reply::RegisterAgain(id), Err(_)) => {
                self.end(id, now)
            }
            (Reply::RegisterAgain(id), Ok(Accepted::Registered(node))) => {
                let is_same = self.sessions.get(&id).is_none_or(|s| s.node == Some(*node));
                if is_same { Vec::new() } else { self.end(id, now) }
            }
            (Reply::Reports(id), Ok(_)) => {
                if let Some(session) = self.sessions.get_mut(&id) {
                    session.reporting = false;
                }
                self.submit_next_reports(id)
            }
            (Reply::Bind, outcome) if self.binding > 0 => {
                self.binding -= 1;
                self.bind_failed |= !matches!(outcome, Ok(_) | Err(Refused::Rejected(_)));
                if self.binding == 0 {
                    let is_done = !std::mem::take(&mut self.bind_failed);
                    self.leader_services.planned(is_done, millis(now));
                }
                Vec::new()
            }
            (Reply::Controller(command), outcome) => {
                self.controlling.answered(command, outcome, now).into_iter().collect()
            }
            (Reply::Announced, Err(_)) => {
                self.announce_at = Some(now + ANNOUNCE_RETRY_INTERVAL);
                Vec::new()
            }
            (Reply::Unreachable(node), outcome) if self.leads => {
                let follows = self.leader_services.declared(node, outcome.is_ok());
                self.perform(follows, now)
            }
            _ => Vec::new(),
        }
    }

    fn registered(&mut self, id: SessionId, node: NodeId, now: SimTime) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else {
            self.leader_services.registered(node, millis(now));
            return Vec::new();
        };
        session.node = Some(node);
        session.writing = true;
        let mut actions = vec![
            // Welcome the agent only after a read has confirmed leadership, because the command may
            // have committed nothing.
            ServiceAction::input(Input::Query(Query::AllOrders(id, node))),
        ];
        let replaced = self.current.insert(node, id).filter(|old| *old != id);
        self.leader_services.attached(node, millis(now));
        // The replaced session gets no more updates. The agent may still be using it if this one
        // was delayed, so end it explicitly.
        actions.extend(replaced.into_iter().flat_map(|old| self.end(old, now)));
        actions.extend(self.submit_next_reports(id));
        actions
    }

    pub(crate) fn effects(&mut self, effects: &[Effect], now: SimTime) -> Vec<ServiceAction> {
        let mut touched = BTreeSet::new();
        let mut actions = Vec::new();
        for effect in effects {
            match effect {
                Effect::Order(node, replica) | Effect::Clear(node, replica) => {
                    let session = self.current.get(node).copied();
                    let found = session.and_then(|id| Some((id, self.sessions.get_mut(&id)?)));
                    if let Some((id, session)) = found {
                        session.changed.insert(*replica);
                        touched.insert(id);
                    }
                }
                Effect::Plan if self.leads => {
                    self.leader_services.request_plan(millis(now));
                }
                Effect::MembersChanged => {
                    actions.push(ServiceAction::input(Input::Query(Query::Members)))
                }
                _ => {}
            }
        }
        actions.extend(touched.into_iter().flat_map(|id| self.write(id)));
        actions
    }

    fn write(&mut self, id: SessionId) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else { return Vec::new() };
        let (Some(node), false) = (session.node, session.writing) else { return Vec::new() };
        if session.changed.is_empty() {
            return Vec::new();
        }
        session.writing = true;
        let replicas = std::mem::take(&mut session.changed).into_iter().collect();
        vec![ServiceAction::input(Input::Query(Query::Orders(id, node, replicas)))]
    }

    pub(crate) fn found(
        &mut self,
        found: QueryResult,
        clock: Timestamp,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        match found {
            QueryResult::AllOrders(id, orders, is_ready) => {
                let Some(session) = self.sessions.get_mut(&id) else { return Vec::new() };
                session.welcomed = true;
                let mut actions = vec![ServiceAction::Tell(id, session.agent, ToAgent::Welcome)];
                actions.extend(self.send(id, true, orders));
                actions.push(ServiceAction::input(Input::Query(Query::Members)));

                if let Some(session) = self.sessions.get(&id)
                    && !is_ready
                {
                    let body = Body::RegisterNode(session.hello.clone());
                    actions.push(ServiceAction::input(Input::Command(
                        None,
                        body,
                        Reply::RegisterAgain(id),
                    )));
                }

                actions
            }
            QueryResult::Orders(id, orders) => self.send(id, false, orders),
            QueryResult::Plan(state, connected) => self.plan(&state, &connected, clock, now),
            QueryResult::Nodes(nodes) => {
                self.leader_services.start_leading(
                    nodes,
                    self.current.keys().copied(),
                    millis(now),
                );
                Vec::new()
            }
            QueryResult::Members(members) => {
                let tell = |(id, session): (&SessionId, &Session)| {
                    ServiceAction::Tell(*id, session.agent, ToAgent::Members(members.clone()))
                };
                self.sessions.iter().filter(|(_, s)| s.welcomed).map(tell).collect()
            }
            QueryResult::Leads => {
                let follow = self.leader_services.confirmed(true, millis(now));
                self.perform(follow, now)
            }
            QueryResult::UnreachableNode(lost) => {
                let follow = self.leader_services.found(lost, millis(now));
                self.perform(follow, now)
            }
            QueryResult::State(state) => self.controlling.seen(&state, now),
            QueryResult::Read(..) => Vec::new(),
        }
    }

    pub(crate) fn not_found(&mut self, query: &Query, now: SimTime) -> Vec<ServiceAction> {
        match query {
            Query::AllOrders(id, _) | Query::Orders(id, ..) => self.end(*id, now),
            Query::Plan(_) => {
                self.leader_services.planned(false, millis(now));
                Vec::new()
            }
            Query::State => self.controlling.not_seen().into_iter().collect(),
            Query::Nodes if self.leads => vec![ServiceAction::input(Input::Query(Query::Nodes))],
            Query::Leads => {
                let follow = self.leader_services.confirmed(false, millis(now));
                self.perform(follow, now)
            }
            Query::UnreachableNode(_) => {
                let follow = self.leader_services.found(Vec::new(), millis(now));
                self.perform(follow, now)
            }
            Query::Members | Query::Nodes | Query::Client(..) => Vec::new(),
        }
    }

    /// Performs the tasks that the leader services return.
    fn perform(
        &mut self,
        tasks: impl IntoIterator<Item = Task<Link>>,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        let mut actions = Vec::new();
        let command = |body, reply| ServiceAction::input(Input::Command(None, body, reply));
        for task in tasks {
            match task {
                Task::ConfirmLeadership => {
                    actions.push(ServiceAction::input(Input::Query(Query::Leads)))
                }
                Task::Acknowledge(Link { session, agent }, number) => {
                    actions.push(ServiceAction::Tell(session, agent, ToAgent::Heard(number)));
                }
                Task::DeclareUnreachable(node) => {
                    let body = Body::NodeUnreachable(NodeUnreachable { node });
                    actions.push(command(body, Reply::Unreachable(node)));
                }
                Task::RenewSession(node) => {
                    let session = self.current.get(&node).copied();
                    actions.extend(session.into_iter().flat_map(|session| self.end(session, now)));
                }
                Task::FindBlockedJobs(nodes) => {
                    actions.push(ServiceAction::input(Input::Query(Query::UnreachableNode(nodes))))
                }
                Task::GiveUp(jobs) => actions.push(command(Body::CutOff(jobs), Reply::Nobody)),
                Task::Plan(connected) => {
                    actions.push(ServiceAction::input(Input::Query(Query::Plan(connected))));
                }
            }
        }

        actions
    }

    fn send(&mut self, id: SessionId, full: bool, orders: Vec<AgentOrder>) -> Vec<ServiceAction> {
        let Some(session) = self.sessions.get_mut(&id) else { return Vec::new() };
        session.writing = false;
        let mut actions =
            vec![ServiceAction::Tell(id, session.agent, ToAgent::Orders { full, orders })];
        actions.extend(self.write(id));
        actions
    }
}

impl Services {
    /// Checks leases, silent sessions and whether to schedule.
    pub(crate) fn tick(&mut self, now: SimTime) -> Vec<ServiceAction> {
        let silent = self.sessions.iter().filter(|(_, session)| session.heard + self.lease < now);
        let silent: Vec<SessionId> = silent.map(|(id, _)| *id).collect();
        let mut actions: Vec<ServiceAction> =
            silent.into_iter().flat_map(|id| self.end(id, now)).collect();
        if !self.leads {
            return actions;
        }
        let due = self.leader_services.due(millis(now), self.submissions);
        actions.extend(self.perform(due, now));
        actions.extend(self.controlling.tick(now));
        actions
    }

    /// Handles a committed entry.
    pub(crate) fn committed(&mut self) -> Vec<ServiceAction> {
        self.controlling.query().into_iter().collect()
    }

    /// Returns whether it is time to announce this member's address again.
    pub(crate) fn announces(&mut self, now: SimTime) -> bool {
        self.announce_at.take_if(|at| *at <= now).is_some() && self.leads
    }

    fn plan(
        &mut self,
        state: &State,
        connected: &BTreeSet<NodeId>,
        clock: Timestamp,
        now: SimTime,
    ) -> Vec<ServiceAction> {
        let plan = self.planner.plan(state, connected, clock);
        self.leader_services.plan_after(plan.wake.map(|wake| wake.since(clock)), millis(now));
        let bodies = plan.actions.into_iter().map(|action| Body::Schedule(Box::new(action)));
        let binds: Vec<ServiceAction> = bodies
            .map(|body| ServiceAction::input(Input::Command(None, body, Reply::Bind)))
            .collect();
        self.binding = binds.len();
        if binds.is_empty() {
            self.leader_services.planned(true, millis(now));
        }
        binds
    }
}
