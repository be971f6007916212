//! The leader's background duties. It declares a node unreachable when the agent's lease expires,
//! gives up the jobs that such an agent must have stopped by now, acknowledges heartbeats, and
//! decides when to run the planner.
//!
//! Nothing here blocks. The daemon and the simulator report events, run the returned [`Task`]s and
//! report their results. All state belongs to one term of leadership.

mod contacts;
mod pace;
mod silences;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, NodeId};
use muster_state::{BlockedJobs, CutOff, State};

use contacts::Contacts;
pub use contacts::Heartbeat;
use pace::PlanPacer;
use silences::Silences;
pub use silences::SilentReplica;

/// Heartbeats are batched for this long, so that even a thousand agents cause only twenty quorum
/// rounds per second.
const HEARTBEAT_WINDOW: Millis = Millis(50);
/// Delay before planning is retried after a transient failure, such as a full disk.
const PLAN_RETRY_INTERVAL: Millis = Millis(500);
/// Limits for the time until a round that the scheduler asks for. It measures by the wall clock,
/// which may be set in the meantime.
const MIN_WAKE_DELAY: Millis = Millis(10);
const MAX_WAKE_DELAY: Millis = Millis(60_000);
/// How many times per lease duration the leader checks leases and the jobs on unreachable nodes.
const CHECKS_PER_LEASE: u64 = 8;

/// Work that the leader must do now. `A` is the handle for acknowledging an agent's heartbeat.
#[derive(Debug)]
pub enum Task<A> {
    /// Confirm leadership with a majority, then call [`LeaderServices::confirmed`].
    ConfirmLeadership,
    /// Acknowledge the heartbeat with this number.
    Acknowledge(A, u64),
    /// Commit that a node is unreachable, then call [`LeaderServices::declared`].
    DeclareUnreachable(NodeId),
    /// An agent reconnected just as its node was declared unreachable. If the node is still not
    /// ready, the agent must open a new session.
    RenewSession(NodeId),
    /// Call [`UnreachableNode::find`] for these nodes and pass the result to
    /// [`LeaderServices::found`].
    FindBlockedJobs(Vec<NodeId>),
    /// Commit that these jobs are given up. The task is issued again if the commit fails.
    GiveUp(CutOff),
    /// Place gangs on these nodes, which have a session, then call [`LeaderServices::planned`].
    /// Readiness is not enough: a node stays ready for a whole lease after its agent was last
    /// heard, and a missing agent would block the whole gang.
    Plan(BTreeSet<NodeId>),
}

/// A node that was declared unreachable, and the jobs that it blocks.
#[derive(Debug, Clone)]
pub struct UnreachableNode {
    node: NodeId,
    is_known: bool,
    blocked: Option<BlockedJobs>,
}

impl UnreachableNode {
    /// Looks up the jobs that each of `nodes` blocks.
    pub fn find(state: &State, nodes: &[NodeId]) -> Vec<Self> {
        let lookup = |node: &NodeId| Self {
            node: *node,
            is_known: state.node(*node).is_some(),
            blocked: state.blocked_jobs(*node),
        };
        nodes.iter().map(lookup).collect()
    }
}

/// A heartbeat that is not acknowledged yet.
#[derive(Debug)]
struct PendingHeartbeat<A> {
    number: u64,
    answer: A,
}

/// Schedules the leader's background duties. Times are milliseconds of a monotonic clock with an
/// arbitrary origin.
#[derive(Debug)]
pub struct LeaderServices<A> {
    leads: bool,
    contacts: Contacts,
    silences: Silences,
    /// When to check leases next. Set while any agent has no session.
    check_at: Option<Millis>,
    lookup_running: bool,
    /// The newest unacknowledged heartbeat of each node.
    heartbeats: BTreeMap<NodeId, PendingHeartbeat<A>>,
    confirm_at: Option<Millis>,
    /// Heartbeats that wait for the running leadership confirmation.
    confirming: Option<BTreeMap<NodeId, PendingHeartbeat<A>>>,
    pace: PlanPacer,
    plan_at: Option<Millis>,
    /// When the last round asked for the next one, if nothing changes before.
    wake_at: Option<Millis>,
    planning: bool,
}

impl<A> LeaderServices<A> {
    /// Creates the services of a member that is not the leader yet. `lease` is the agents'
    /// lease duration.
    pub fn new(lease: Millis) -> Self {
        Self {
            leads: false,
            contacts: Contacts::new(lease),
            silences: Silences::default(),
            check_at: None,
            lookup_running: false,
            heartbeats: BTreeMap::new(),
            confirm_at: None,
            confirming: None,
            pace: PlanPacer::default(),
            plan_at: None,
            wake_at: None,
            planning: false,
        }
    }

    /// Starts leading. `nodes` lists all nodes with their readiness; `connected` have a session.
    pub fn start_leading(
        &mut self,
        nodes: impl IntoIterator<Item = (NodeId, bool)>,
        connected: impl IntoIterator<Item = NodeId>,
        now: Millis,
    ) {
        self.leads = true;
        for node in connected {
            if !self.contacts.is_present(node) {
                self.contacts.attached(node);
            }
        }
        self.contacts.start_leading(nodes, now);
        self.silences = Silences::new(now);
        self.schedule_lease_check(now);
        // The new leader plans all pending jobs.
        self.plan_at = Some(now);
    }

    /// Resets everything after this member has lost leadership.
    pub fn stop_leading(&mut self) {
        *self = Self::new(self.contacts.lease());
    }

    /// Records that a node's agent has opened a session.
    pub fn attached(&mut self, node: NodeId, now: Millis) {
        self.contacts.attached(node);
        self.silences.record_contact(node, now);
        // Pending gangs may fit on this node.
        self.request_plan(now);
    }

    /// Records that a node's session has ended.
    pub fn detached(&mut self, node: NodeId, now: Millis) {
        self.contacts.detached(node, now);
        self.schedule_lease_check(now);
    }

    /// Records that a node's registration was committed after its session had ended.
    pub fn registered(&mut self, node: NodeId, now: Millis) {
        self.contacts.registered(node, now);
        self.schedule_lease_check(now);
    }

    /// Records a heartbeat, to be acknowledged through `answer`.
    pub fn heartbeat_received(&mut self, node: NodeId, beat: Heartbeat, answer: A, now: Millis) {
        self.contacts.heartbeat_received(node, beat, now);
        self.silences.record_contact(node, now);
        self.heartbeats.insert(node, PendingHeartbeat { number: beat.number, answer });
        self.confirm_at.get_or_insert(Millis(now.0 + HEARTBEAT_WINDOW.0));
    }

    /// Records the replicas that a heartbeat of `watcher` reports as silent. Returns the nodes that
    /// are newly known to be silent.
    pub fn silence_reported(
        &mut self,
        watcher: NodeId,
        beat: Heartbeat,
        silent: &[SilentReplica],
        now: Millis,
    ) -> Vec<NodeId> {
        let mut newly_silent = Vec::new();
        // A heartbeat may have been delayed, but it was sent after the acknowledgement that it
        // names.
        let Some(not_before) = self.contacts.acknowledged_at(watcher, beat) else {
            return newly_silent;
        };
        for replica in silent {
            let is_new = self.silences.nodes().all(|node| node != replica.node);
            if self.contacts.is_absent(replica.node)
                && self.silences.record_report(*replica, not_before)
            {
                self.check_at = Some(now);
                newly_silent.extend(is_new.then_some(replica.node));
            }
        }
        newly_silent
    }

    /// Requests a planning round.
    pub fn request_plan(&mut self, now: Millis) {
        self.plan_at.get_or_insert(now);
    }

    fn schedule_lease_check(&mut self, now: Millis) {
        if self.contacts.any_absent() {
            let pause = self.contacts.lease().0 / CHECKS_PER_LEASE;
            self.check_at.get_or_insert(Millis(now.0 + pause));
        }
    }
}

impl<A> LeaderServices<A> {
    /// Returns the tasks that are due. `submissions` is the total number of client submissions
    /// so far.
    pub fn due(&mut self, now: Millis, submissions: u64) -> Vec<Task<A>> {
        let mut tasks = Vec::new();
        if !self.leads {
            return tasks;
        }

        let is_due = |at: &mut Millis| *at <= now;
        if self.check_at.take_if(is_due).is_some() {
            tasks.extend(self.contacts.take_expired(now).into_iter().map(Task::DeclareUnreachable));
            let silent = self.silences.nodes().filter(|node| self.contacts.expire(*node));
            tasks.extend(silent.map(Task::DeclareUnreachable));
            let unreachable: Vec<NodeId> = self.contacts.declared().collect();
            if !unreachable.is_empty() && !std::mem::replace(&mut self.lookup_running, true) {
                tasks.push(Task::FindBlockedJobs(unreachable));
            }
            self.schedule_lease_check(now);
        }

        if self.confirming.is_none() && self.confirm_at.take_if(is_due).is_some() {
            self.confirming = Some(std::mem::take(&mut self.heartbeats));
            tasks.push(Task::ConfirmLeadership);
        }

        if self.wake_at.take_if(is_due).is_some() {
            self.request_plan(now);
        }
        if !self.planning && self.plan_at.take_if(is_due).is_some() {
            match self.pace.plan_now(now, submissions) {
                Ok(()) => {
                    self.planning = true;
                    tasks.push(Task::Plan(self.contacts.present().collect()));
                }
                Err(pause) => self.plan_at = Some(Millis(now.0 + pause.0)),
            }
        }

        tasks
    }

    /// Returns when the next task is due, if no event arrives first.
    pub fn next_deadline(&self) -> Option<Millis> {
        if !self.leads {
            return None;
        }
        let confirm = if self.confirming.is_none() { self.confirm_at } else { None };
        let plan = if self.planning { None } else { self.plan_at };
        [self.check_at, confirm, plan, self.wake_at].into_iter().flatten().min()
    }

    /// Records whether a majority has confirmed this member's leadership. If so, acknowledges the
    /// heartbeats that arrived before the confirmation started. An agent takes the acknowledgement
    /// as proof that this member was the leader when the heartbeat was sent, so no other member can
    /// give up its replicas.
    pub fn confirmed(&mut self, leads: bool, now: Millis) -> Vec<Task<A>> {
        let confirmed = self.confirming.take().unwrap_or_default();
        if !leads {
            // Leadership is not confirmed. The agents will contact the actual leader.
            return Vec::new();
        }
        let answer = |(node, PendingHeartbeat { number, answer })| {
            self.contacts.heartbeat_acknowledged(node, number, now);
            Task::Acknowledge(answer, number)
        };
        confirmed.into_iter().map(answer).collect()
    }

    /// Records the result of [`Task::DeclareUnreachable`]. A failed commit is retried.
    pub fn declared(&mut self, node: NodeId, is_committed: bool) -> Option<Task<A>> {
        if !is_committed {
            self.contacts.declaration_failed(node);
        }
        // The agent may have reconnected and seen its node still ready just before the declaration
        // was committed.
        (is_committed && self.contacts.is_present(node)).then_some(Task::RenewSession(node))
    }

    /// Takes the result of [`Task::FindBlockedJobs`], which is empty if the lookup failed, and
    /// gives up the jobs that the agents must have stopped.
    pub fn found(&mut self, unreachable: Vec<UnreachableNode>, now: Millis) -> Vec<Task<A>> {
        self.lookup_running = false;
        unreachable
            .into_iter()
            .filter_map(|unreachable| self.give_up(unreachable, now))
            .map(Task::GiveUp)
            .collect()
    }

    /// Returns the command that gives up those of the node's jobs that its agent must have stopped
    /// by `now`, if there are any.
    fn give_up(&mut self, unreachable: UnreachableNode, now: Millis) -> Option<CutOff> {
        let UnreachableNode { node, is_known, blocked } = unreachable;
        if !is_known {
            self.contacts.removed(node);
            self.silences.removed(node);
        }
        let BlockedJobs { since, cut_off, jobs, watched } = blocked?;
        let stopped = |witnesses: &[NodeId]| {
            self.contacts.stopped_at(node, cut_off, witnesses).is_some_and(|at| at <= now)
        };
        let killed = |job: &JobId| {
            watched.get(job).is_some_and(|replicas| self.silences.are_killed(node, replicas))
        };
        let jobs = jobs.into_iter().filter(|(job, witnesses)| killed(job) || stopped(witnesses));
        let jobs: Vec<_> = jobs.map(|(job, _)| job).collect();
        (!jobs.is_empty()).then_some(CutOff { node, since, jobs })
    }

    /// Records after how long the scheduler wants its next round, even if nothing changes.
    pub fn plan_after(&mut self, delay: Option<Millis>, now: Millis) {
        let at = |delay: Millis| Millis(now.0.saturating_add(delay.max(MIN_WAKE_DELAY).0));
        self.wake_at = delay.map(|delay| at(delay.min(MAX_WAKE_DELAY)));
    }

    /// Records the end of a planning round. `is_done` means that all placements were committed or
    /// superseded; otherwise the round is retried.
    pub fn planned(&mut self, is_done: bool, now: Millis) {
        self.planning = false;
        if !is_done {
            self.plan_at.get_or_insert(Millis(now.0 + PLAN_RETRY_INTERVAL.0));
        }
    }
}

#[cfg(test)]
mod tests;
