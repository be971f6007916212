//! A simulated agent: the process around the real agent core, its session with the coordinator, and
//! its machine.

use std::collections::{BTreeMap, VecDeque};

use muster_agent_core::{
    Action, Deadline, FencingPromise, LeaderStatus, LeaseTracker, Observation, Replicas, Update,
};
use muster_model::{JobId, Millis, NodeName, Resources, TrainingReport};
use muster_state::{RegisterNode, ReplicaReport, Reported};

use crate::gpu_faults::BrokenGpus;
use crate::machine::to_agent;
use crate::plan::Plan;
use crate::processes::{Processes, Timer};
use crate::rng::Rng;
use crate::time::{SimTime, Span};
use crate::wire::{AgentOrder, Key, SessionId, ToAgent, ToMember};

/// The minimum and maximum backoff between connection attempts.
const RECONNECT_BACKOFF: (Span, Span) = (Span::millis(50), Span::seconds(3));
/// A connection attempt fails if there is no reply within this time.
const CONNECT_TIMEOUT: Span = Span::seconds(2);

/// The link to the coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Down { retry_at: SimTime },
    Opening { session: SessionId, to: u64, since: SimTime },
    Up { session: SessionId, to: u64, heard: SimTime },
}

/// An effect that the agent asks the simulator to perform.
#[derive(Debug)]
pub(crate) enum AgentEffect {
    Tell(u64, SessionId, ToMember),
    Plan(Timer),
    /// A program is about to start.
    Starts(Key),
    /// A replica is killed at this time, unless its deadline is extended.
    Deadline(Key, SimTime),
    /// The agent asks a member or another agent whether there is a leader.
    Ask(u64, String),
}

/// Replicas are killed this long before the self-fencing deadline, to leave time for the kill.
const KILL_MARGIN: Span = Span::seconds(1);

/// An input that arrived while the agent was paused.
#[derive(Debug)]
enum Missed {
    Message(SessionId, ToAgent),
    Seen(Key, Observation),
}

/// One simulated agent and its machine.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) index: usize,
    pub(crate) name: NodeName,
    pub(crate) capacity: Resources,
    pub(crate) broken_gpus: BrokenGpus,
    pub(crate) processes: Processes,
    /// `None` while its process is down.
    replicas: Option<Replicas>,
    /// Incremented at every start and crash, to invalidate earlier events.
    pub(crate) incarnation: u64,
    /// Whether its machine is permanently gone.
    pub(crate) destroyed: bool,
    pub(crate) paused_until: SimTime,
    missed: VecDeque<Missed>,
    link: Link,
    backoff: Span,
    /// The member to try next.
    next: usize,
    leader: Option<u64>,
    lease: Span,
    /// Its self-fencing promise. `clock` holds its clock's offset and its speed in thousandths of
    /// real time.
    promise: FencingPromise,
    clock: (u64, u64),
    /// The promise and member addresses that it has persisted.
    agreed: (FencingPromise, Vec<String>),
    lease_tracker: LeaseTracker,
    watches: bool,
    sessions: u64,
    rng: Rng,
}

impl Agent {
    pub(crate) fn new(index: usize, plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed, &format!("agent {index}"));
        let name = NodeName::new(format!("node-{index}")).expect("a label");
        let mut capacity = Resources::new().with("cpu", 1000 * rng.between(4, 8));
        if plan.competes {
            capacity = capacity.with("nvidia.com/gpu", crate::queues::GPUS_PER_MACHINE);
        }

        let programs = Rng::new(plan.seed, &format!("programs of agent {index}"));
        let mut promise_rng = Rng::new(plan.seed, &format!("promise of agent {index}"));
        let promise = plan.cut_off.map_or(FencingPromise::Nothing, |after| {
            FencingPromise::StopAfter(Millis(after.0 / 1000))
        });

        let clock = (promise_rng.between(0, 1_000_000), promise_rng.between(995, 1005));
        Self {
            index,
            name,
            capacity,
            broken_gpus: BrokenGpus::default(),
            processes: Processes::new(plan.programs, programs),
            replicas: None,
            incarnation: 0,
            destroyed: false,
            paused_until: SimTime::default(),
            missed: VecDeque::new(),
            link: Link::Down { retry_at: SimTime::default() },
            backoff: RECONNECT_BACKOFF.0,
            next: index,
            leader: None,
            lease: plan.lease,
            watches: plan.watches && plan.cut_off.is_some(),
            promise,
            clock,
            agreed: (FencingPromise::Unknown, Vec::new()),
            lease_tracker: LeaseTracker::new(
                Millis(plan.lease.0 / 1000),
                FencingPromise::Unknown,
                Vec::new(),
            ),
            sessions: 0,
            rng,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.replicas.is_some()
    }

    /// Returns whether it has no replicas and no shims.
    pub(crate) fn is_empty(&self) -> bool {
        self.processes.shims.is_empty()
            && self.replicas.as_ref().is_none_or(|replicas| *replicas == Replicas::new())
    }

    pub(crate) fn start(&mut self, now: SimTime) {
        let mut replicas = Replicas::new();
        for shim in self.processes.shims.values() {
            replicas.adopt(shim.spec.clone(), shim.seen(), shim.readiness().into_iter().collect());
        }
        self.replicas = Some(replicas);
        let (promise, members) = self.agreed.clone();
        self.lease_tracker = LeaseTracker::new(Millis(self.lease.0 / 1000), promise, members);
        self.incarnation += 1;
        self.link = Link::Down { retry_at: now };
        self.backoff = RECONNECT_BACKOFF.0;
    }

    pub(crate) fn crash(&mut self) {
        self.replicas = None;
        self.incarnation += 1;
        self.missed.clear();
        self.processes.agent_died();
    }

    /// Returns the reading of its local clock.
    pub(crate) fn clock(&self, now: SimTime) -> Millis {
        Millis(self.clock.0 + now.as_millis() * self.clock.1 / 1000)
    }

    /// Returns the simulated time at which its local clock reaches a reading.
    fn to_sim_time(&self, local_now: Millis) -> SimTime {
        SimTime(local_now.0.saturating_sub(self.clock.0) * 1_000_000 / self.clock.1)
    }

    /// Answers another agent's query for a leader. A paused process does not answer.
    pub(crate) fn witness(&self, now: SimTime) -> Option<LeaderStatus> {
        match (self.destroyed, self.is_up()) {
            (true, _) => None,
            (_, false) => Some(LeaderStatus::NoLeader),
            _ => (self.paused_until <= now).then(|| self.lease_tracker.witness(self.clock(now))),
        }
    }

    /// Handles the answer to a query for a leader.
    pub(crate) fn on_leader_answer(
        &mut self,
        round: u64,
        address: &str,
        answer: LeaderStatus,
        now: SimTime,
    ) -> Vec<AgentEffect> {
        if self.replicas.is_none() || self.paused_until > now {
            return Vec::new();
        }
        self.lease_tracker.record_answer(round, address, answer);
        self.update_deadlines(now)
    }

    /// Queries for a leader if the lease is lost, and extends the replicas' deadlines as far as is
    /// safe.
    fn update_deadlines(&mut self, now: SimTime) -> Vec<AgentEffect> {
        let local_now = self.clock(now);
        let live = self.processes.shims.iter().filter(|(_, shim)| !shim.has_ended());
        let jobs: Vec<(JobId, &[String])> = live
            .clone()
            .filter_map(|((id, fence), _)| {
                Some((id.job, self.replicas.as_ref()?.witnesses(*id, *fence)))
            })
            .collect();

        let questions = self.lease_tracker.poll(local_now, jobs);
        let due: Vec<_> =
            live.map(|(key, _)| (*key, self.lease_tracker.deadline(key.0.job))).collect();
        let mut effects = Vec::new();
        for (key, deadline) in due {
            if let Some(shim) = self.processes.shims.get_mut(&key) {
                shim.leader_contact = shim.leader_contact.max(self.lease_tracker.leader_contact());
            }
            let deadline = match deadline {
                Deadline::Unchanged => continue,
                Deadline::Never => None,
                Deadline::At(at) => {
                    Some(SimTime(self.to_sim_time(at).0.saturating_sub(KILL_MARGIN.0)))
                }
            };
            if self.processes.set_deadline(key, deadline)
                && let Some(at) = deadline
            {
                effects.push(AgentEffect::Deadline(key, at));
            }
        }

        if let Some(questions) = questions {
            let addresses = questions.members.into_iter().chain(questions.witnesses);
            effects.extend(addresses.map(|address| AgentEffect::Ask(questions.round, address)));
        }

        effects
    }

    /// Sends heartbeats and maintains the session.
    pub(crate) fn beat(&mut self, members: &[u64], now: SimTime) -> Vec<AgentEffect> {
        if self.replicas.is_none() || self.paused_until > now {
            return Vec::new();
        }
        let mut effects = self.catch_up(now);
        match self.link {
            Link::Up { session, to, heard } if heard + self.lease >= now => {
                let beat = self.lease_tracker.next_heartbeat(self.clock(now));
                effects.push(AgentEffect::Tell(to, session, ToMember::Beat(beat, Vec::new())));
            }
            Link::Opening { since, .. } if since + CONNECT_TIMEOUT >= now => {}
            Link::Up { .. } | Link::Opening { .. } => self.disconnect(None, now),
            Link::Down { retry_at } if retry_at <= now => {
                effects.extend(self.connect(members, now))
            }
            Link::Down { .. } => {}
        }
        effects.extend(self.update_deadlines(now));
        effects
    }

    fn connect(&mut self, members: &[u64], now: SimTime) -> Option<AgentEffect> {
        let named = self.leader.take().filter(|leader| members.contains(leader));
        self.next += usize::from(named.is_none());
        let to = named.or_else(|| members.get(self.next % members.len().max(1)).copied())?;
        self.sessions += 1;
        // The session ID includes the agent's index and is never reused.
        let session = SessionId(self.sessions << 8 | self.index as u64);
        self.link = Link::Opening { session, to, since: now };
        let hello = RegisterNode {
            name: self.name.clone(),
            address: format!("10.0.0.{}", self.index),
            capacity: self.broken_gpus.offer(&self.capacity),
            labels: BTreeMap::from([(muster_model::annotations::SERVICES.into(), "true".into())]),
            version: env!("CARGO_PKG_VERSION").into(),
            agent: format!("agent {}", self.index),
            cut_off: match self.promise {
                FencingPromise::StopAfter(after) => Some(after),
                _ => None,
            },
            peer_address: format!("agent {}", self.index),
            watch_address: self.watches.then(|| muster_model::WatchAddress {
                socket: format!("agent {}", self.index),
                key: String::new(),
            }),
            members: self.agreed.1.clone(),
        };
        Some(AgentEffect::Tell(to, session, ToMember::Hello(Box::new(hello))))
    }

    /// Ends the session, so that the next one announces the machine's capacity.
    pub(crate) fn announce_capacity(&mut self, now: SimTime) {
        self.disconnect(None, now);
    }

    fn disconnect(&mut self, leader: Option<u64>, now: SimTime) {
        self.leader = leader;
        if leader.is_some() {
            self.backoff = RECONNECT_BACKOFF.0;
        }
        self.lease_tracker.end_session();
        self.link =
            Link::Down { retry_at: now + self.rng.span(Span(self.backoff.0 / 2), self.backoff) };
        self.backoff = Span((self.backoff.0 * 2).min(RECONNECT_BACKOFF.1.0));
    }

    /// Handles the inputs that arrived during a pause, before any later ones.
    fn catch_up(&mut self, now: SimTime) -> Vec<AgentEffect> {
        let missed = std::mem::take(&mut self.missed);
        let mut effects = Vec::new();
        for input in missed {
            effects.extend(match input {
                Missed::Message(session, message) => self.receive(session, message, now),
                Missed::Seen(key, seen) => self.saw(key, seen, now),
            });
        }
        effects
    }

    /// Handles a message from a member.
    pub(crate) fn receive(
        &mut self,
        session: SessionId,
        message: ToAgent,
        now: SimTime,
    ) -> Vec<AgentEffect> {
        if self.paused_until > now {
            self.missed.push_back(Missed::Message(session, message));
            return Vec::new();
        }
        let mut effects = self.catch_up(now);
        effects.extend(self.handle_message(session, message, now));
        effects.extend(self.update_deadlines(now));
        effects
    }

    fn handle_message(
        &mut self,
        session: SessionId,
        message: ToAgent,
        now: SimTime,
    ) -> Vec<AgentEffect> {
        let local_now = self.clock(now);
        let (to, opened) = match self.link {
            Link::Opening { session: current, to, since } if current == session => {
                (to, Some(self.clock(since)))
            }
            Link::Up { session: current, to, .. } if current == session => (to, None),
            _ => return Vec::new(),
        };

        let Some(replicas) = &mut self.replicas else { return Vec::new() };
        let actions = match message {
            ToAgent::End { leader } => {
                self.disconnect(leader, now);
                return Vec::new();
            }
            ToAgent::Welcome => {
                self.backoff = RECONNECT_BACKOFF.0;
                if let Some(sent) = opened {
                    self.agreed.0 = self.promise;
                    let lease = Millis(self.lease.0 / 1000);
                    self.lease_tracker.open_session(lease, self.promise, sent, local_now);
                }
                replicas.reports()
            }
            ToAgent::Members(members) => {
                self.agreed.1.clone_from(&members);
                self.lease_tracker.set_members(members.clone());
                self.link = Link::Up { session, to, heard: now };
                return vec![AgentEffect::Tell(to, session, ToMember::Knows(members))];
            }
            ToAgent::Heard(number) => {
                self.lease_tracker.record_heartbeat_reply(number, local_now);
                Vec::new()
            }
            ToAgent::Orders { full, orders } => {
                for order in &orders {
                    if let AgentOrder::Order(ordered) = order
                        && let Some(shim) =
                            self.processes.shims.get_mut(&(ordered.id, ordered.fence))
                    {
                        shim.training = ordered.training.clone().or(shim.training.take());
                    }
                }
                replicas.apply_orders(full, orders.into_iter().map(to_agent))
            }
            ToAgent::Beat => Vec::new(),
        };

        self.link = Link::Up { session, to, heard: now };
        self.perform(actions)
    }

    /// Handles an observation from the runtime.
    pub(crate) fn saw(
        &mut self,
        (id, fence): Key,
        seen: Observation,
        now: SimTime,
    ) -> Vec<AgentEffect> {
        if self.paused_until > now && self.replicas.is_some() {
            self.missed.push_back(Missed::Seen((id, fence), seen));
            return Vec::new();
        }
        let mut effects = self.catch_up(now);
        let Some(replicas) = &mut self.replicas else { return effects };
        let shim = if seen == Observation::Running {
            self.processes.shims.get(&(id, fence))
        } else {
            None
        };
        let readiness = shim.and_then(|shim| shim.readiness());
        let mut actions = replicas.apply_observation(id, fence, seen);
        actions.extend(readiness.and_then(|update| replicas.apply_update(id, fence, update)));
        effects.extend(self.perform(actions));
        effects.extend(self.update_deadlines(now));
        effects
    }

    /// Handles a shim's training report.
    pub(crate) fn trained(
        &mut self,
        (id, fence): Key,
        report: TrainingReport,
        now: SimTime,
    ) -> Vec<AgentEffect> {
        let mut effects = self.catch_up(now);
        let update = Update::Training(Box::new(report));
        let action =
            self.replicas.as_mut().and_then(|replicas| replicas.apply_update(id, fence, update));
        effects.extend(self.perform(action.into_iter().collect()));
        effects
    }

    fn perform(&mut self, actions: Vec<Action>) -> Vec<AgentEffect> {
        let mut effects = Vec::new();
        let mut reports = Vec::new();
        for action in actions {
            match action {
                Action::Prepare(spec) => {
                    effects.push(AgentEffect::Plan(self.processes.prepare(*spec)))
                }
                Action::Start(id, fence, _) => {
                    if let Some(timer) = self.processes.start((id, fence)) {
                        effects.push(AgentEffect::Starts((id, fence)));
                        effects.push(AgentEffect::Plan(timer));
                    }
                }
                Action::Stop(id, fence, grace) => {
                    effects.extend(self.processes.stop((id, fence), grace).map(AgentEffect::Plan));
                }
                Action::Remove(id, fence) => self.processes.remove((id, fence)),
                Action::Update(id, fence, Update::Training(report)) => {
                    reports.push(ReplicaReport { id, fence, change: Reported::Training(report) });
                }
                Action::Update(id, fence, Update::Serving(serving)) => {
                    reports.push(ReplicaReport { id, fence, change: Reported::Serving(serving) });
                }
                // Nothing here reports its progress.
                Action::Update(..) => {}
                Action::Report(id, fence, seen) => {
                    let is_running = seen == Observation::Running;
                    let what = match seen {
                        Observation::Ready { store_port, free_port } => {
                            Reported::Ready { store_port, free_port }
                        }
                        Observation::Running => Reported::Running,
                        Observation::Exited(exit) => {
                            self.broken_gpus.report_exit((id, fence), exit)
                        }
                    };
                    reports.push(ReplicaReport { id, fence, change: what });
                    if is_running {
                        reports.extend(self.broken_gpus.drain_request((id, fence)));
                    }
                }
            }
        }

        if let Link::Up { session, to, .. } = self.link
            && !reports.is_empty()
        {
            effects.push(AgentEffect::Tell(to, session, ToMember::Reports(reports)));
        }

        effects
    }
}
