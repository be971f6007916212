//! The host of a simulated member: its disk, and its outputs with the time of each.
//!
//! A sync takes time and blocks the member. Outputs after a sync are therefore delayed by that
//! time, and are lost if the member crashes first.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::rc::Rc;

use muster_consensus::{Index, Message, Position, Snapshot, SnapshotMeta, Write};
use muster_coordinator_core::{Host, NoRoom, Outcome, Refused, RoleView, UnreachableNode};
use muster_model::{JobKey, NodeId, ReplicaId, seeded_bug};
use muster_state::{Changes, Digest, Effect, Order, ReplicaOrder, State};

use crate::disk::Disk;
use crate::time::{SimTime, Span};
use crate::wire::{AgentOrder, Read, SessionId, SnapshotData, Ticket};

/// A round that checks for disk space this often is considered to be spinning.
const MAX_SPACE_CHECKS: u32 = 10_000;

/// The recipient of a command's outcome.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reply {
    Client(Ticket),
    /// A session whose node is to be registered.
    Register(SessionId),
    /// A session whose node turned out to be unreachable after it was registered.
    RegisterAgain(SessionId),
    Reports(SessionId),
    Bind,
    Unreachable(NodeId),
    /// The member itself, which announced its address.
    Announced,
    /// A step of a controller.
    Controller(u64),
    Nobody,
}

/// A read of the state, and its purpose.
#[derive(Debug, Clone)]
pub(crate) enum Query {
    Client(Ticket, Option<JobKey>),
    AllOrders(SessionId, NodeId),
    Orders(SessionId, NodeId, Vec<ReplicaId>),
    /// The scheduler's view, limited to nodes that have a session.
    Plan(BTreeSet<NodeId>),
    Nodes,
    /// The members' addresses.
    Members,
    /// A check that this member still leads, to confirm the heartbeats received so far.
    Leads,
    /// The jobs that unreachable nodes are blocking.
    UnreachableNode(Vec<NodeId>),
    /// The whole state, for the controllers.
    State,
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum QueryResult {
    Read(Ticket, Read),
    /// All orders for a session's node, and whether the node is usable.
    AllOrders(SessionId, Vec<AgentOrder>, bool),
    Orders(SessionId, Vec<AgentOrder>),
    Plan(Box<State>, BTreeSet<NodeId>),
    /// All nodes, and whether each is ready.
    Nodes(Vec<(NodeId, bool)>),
    Members(Vec<String>),
    Leads,
    UnreachableNode(Vec<UnreachableNode>),
    State(Box<State>),
}

/// An output of a member.
#[derive(Debug)]
pub(crate) enum Output {
    Send(Message, Option<SnapshotData>),
    Applied { at: Position, changes: Changes, digest: Digest },
    Installed { index: u64, digest: Digest },
    Answer(Reply, Outcome, muster_state::Index),
    Found(QueryResult),
    NotFound(Query),
    Effects(Vec<Effect>),
    Role(RoleView),
}

/// The host of one simulated member.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    /// When the present round of work began, and how long it has waited for the disk.
    pub(crate) now: SimTime,
    pub(crate) waited: Span,
    /// How often it has checked for disk space in that round.
    pub(crate) space_checks: u32,
    pub(crate) outputs: Vec<(Span, Output)>,
    /// Snapshots that arrived along with messages.
    pub(crate) arrived: BTreeMap<Position, SnapshotData>,
    pub(crate) snapshot_every: u64,
    pub(crate) snapshot_tail: u64,
    /// The last applied index, and the index of the last snapshot attempt.
    pub(crate) applied: u64,
    pub(crate) snapshot_at: u64,
    /// A snapshot that is being written, and when that will be done.
    pub(crate) writing: Option<(SnapshotData, SimTime)>,
}

impl Machine {
    fn emit(&mut self, output: Output) {
        self.outputs.push((self.waited, output));
    }

    fn sync(&mut self, is_needed: bool) -> SimTime {
        if is_needed {
            self.waited = self.waited + self.disk.sync_takes(self.now);
        }
        self.now + self.waited
    }
}

impl Host for Machine {
    type Reply = Reply;
    type Read = Query;
    type Error = Infallible;

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let newest = self.disk.newest();
            let snapshot_data =
                message.snapshot.filter(|index| newest.0.at.index == *index).map(|_| newest);
            self.emit(Output::Send(message, snapshot_data));
        }
    }

    fn persist(&mut self, write: &Write) -> Result<(), Infallible> {
        let durable_at = self.sync(write.sync);
        self.disk.write(write, write.sync.then_some(durable_at));
        Ok(())
    }

    fn install(&mut self, snapshot: &Snapshot, write: &Write) -> Result<State, Infallible> {
        let at = snapshot.meta.at;
        let (_, sent) = self.arrived.get(&at).expect("a snapshot arrives before its message");
        let applied = muster_state::Index(at.index.0);
        let rows: Vec<_> = sent.export().collect();
        let state = State::import(applied, rows).expect("what a member exports can be imported");
        let durable_at = self.sync(true);
        let snapshot_data = (snapshot.meta.clone(), Rc::new(state.clone()));
        self.disk.install(snapshot_data, write, durable_at);
        self.writing = None;
        self.applied = at.index.0;
        self.snapshot_at = at.index.0;
        self.emit(Output::Installed { index: at.index.0, digest: state.digest() });
        Ok(state)
    }

    fn applied(&mut self, at: Position, changes: &Changes, state: &State) {
        self.applied = at.index.0;
        self.disk.record(at.index, changes);
        self.emit(Output::Applied { at, changes: changes.clone(), digest: state.digest() });
    }

    fn check_free_space(&mut self) -> Result<(), NoRoom> {
        self.space_checks += 1;
        assert!(
            self.space_checks < MAX_SPACE_CHECKS,
            "the member spins: it asks for room again and again"
        );
        let is_full = self.disk.full_until > self.now;
        if is_full { Err(NoRoom { directory: "disk".into(), free_bytes: 0 }) } else { Ok(()) }
    }

    fn preallocated_bytes(&self) -> u64 {
        // Some outages find the log without room, and some with room for deletions only.
        [0, 1 << 20, 16 << 20][(self.disk.full_until.as_millis() % 3) as usize]
    }

    fn snapshot_is_due(&self) -> bool {
        self.applied - self.snapshot_at >= self.snapshot_every
    }

    fn snapshot(&mut self, meta: &SnapshotMeta, state: &State) {
        if self.writing.is_some() {
            return;
        }
        self.snapshot_at = self.applied;
        if self.check_free_space().is_err() {
            return;
        }
        let done = self.now + self.waited + self.disk.snapshot_takes(self.now);
        self.writing = Some(((meta.clone(), Rc::new(state.clone())), done));
    }

    fn snapshot_written(&mut self) -> Result<Option<Index>, Infallible> {
        let now = self.now + self.waited;
        let Some((snapshot_data, _)) = self.writing.take_if(|(_, done)| *done <= now) else {
            return Ok(None);
        };
        let durable_at = self.sync(true);
        Ok(Some(self.disk.save(snapshot_data, self.snapshot_tail, durable_at)))
    }

    fn newest_snapshot(&self) -> Option<SnapshotMeta> {
        let (meta, _) = self.disk.newest();
        (meta.at.index.0 > 0).then_some(meta)
    }

    fn answer(&mut self, reply: Reply, outcome: Outcome) {
        let applied = muster_state::Index(self.applied);
        self.emit(Output::Answer(reply, outcome, applied));
    }

    /// Reads are evaluated on another thread in production, so they take no time here.
    fn answer_read(&mut self, query: Query, state: Result<&State, Refused>) {
        if seeded_bug("render_on_raft_thread") && matches!(query, Query::Plan(_) | Query::State) {
            self.waited = self.waited + Span::millis(600);
        }
        let output = match state {
            Ok(state) => Output::Found(find(query, state)),
            Err(_) => Output::NotFound(query),
        };
        self.emit(output);
    }

    fn publish(&mut self, effects: &[Effect]) {
        self.emit(Output::Effects(effects.to_vec()));
    }

    fn role_changed(&mut self, view: RoleView) {
        self.emit(Output::Role(view));
    }
}

fn find(query: Query, state: &State) -> QueryResult {
    match query {
        Query::Client(ticket, key) => {
            let id = key.and_then(|key| state.job_id(&key));
            let job = id.and_then(|id| {
                let version = state.tables().jobs.version(&id)?;
                Some((id, version, Box::new(state.job(id)?.gang.clone())))
            });
            QueryResult::Read(ticket, Read { index: state.applied(), digest: state.digest(), job })
        }
        Query::AllOrders(session, node) => {
            let orders = state.orders_for(node).into_iter().map(AgentOrder::Order).collect();
            let is_ready = state.node(node).is_some_and(|node| node.phase.is_ready());
            QueryResult::AllOrders(session, orders, is_ready)
        }
        Query::Orders(session, node, replicas) => {
            let order = |id| match state.order(id) {
                Some((of, ordered)) if of == node => AgentOrder::Order(ordered),
                _ => AgentOrder::Clear(id),
            };
            QueryResult::Orders(session, replicas.into_iter().map(order).collect())
        }
        Query::Plan(connected) => QueryResult::Plan(Box::new(state.clone()), connected),
        Query::Nodes => {
            let nodes = state.tables().nodes.iter();
            QueryResult::Nodes(nodes.map(|(id, node)| (*id, node.phase.is_ready())).collect())
        }
        Query::Members => {
            let members = state.tables().members.iter();
            QueryResult::Members(members.map(|(_, member)| member.address.clone()).collect())
        }
        Query::Leads => QueryResult::Leads,
        Query::State => QueryResult::State(Box::new(state.clone())),
        Query::UnreachableNode(nodes) => {
            QueryResult::UnreachableNode(UnreachableNode::find(state, &nodes))
        }
    }
}

/// Converts an order to the type of the agent's core.
pub(crate) fn to_agent(
    order: AgentOrder,
) -> (ReplicaId, muster_model::Fence, muster_agent_core::Order) {
    use muster_agent_core::Order as Agent;
    use muster_model::{Attempt, Fence, Generation};
    match order {
        AgentOrder::Order(ReplicaOrder { id, fence, order, .. }) => {
            let order = match order {
                Order::Prepare(spec) => Agent::Prepare(spec),
                Order::Run(context) => Agent::Run(context),
                Order::Stop { grace } => Agent::Stop(grace),
                Order::Clear => Agent::Clear,
            };
            (id, fence, order)
        }
        AgentOrder::Clear(id) => {
            let newest = Fence { attempt: Attempt(u32::MAX), generation: Generation(u32::MAX) };
            (id, newest, Agent::Clear)
        }
    }
}
