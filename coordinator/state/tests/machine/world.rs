//! A test harness for the state machine: agents that follow orders, a scheduler, and a
//! follower that applies the committed changes. All invariants are checked after every command.

use std::collections::BTreeMap;

use muster_coordinator_core::Planner;
use muster_model::{
    Action, ArrayPolicy, ConditionType, ContainerSpec, Elastic, Exit, ExitStatus, Fence, GangPhase,
    GangSpec, GenerationContext, JobId, JobKey, JobKind, JobName, JobPhase, LabelChange, MemberId,
    Millis, Namespace, Naming, NodeId, NodeName, PodSpec, Reason, Rendezvous, ReplicaId, RequestId,
    Resources, RestartPolicy, RoleIndex, RoleName, RoleSpec, RunPolicy, SchedulingPolicy,
    SuccessRule, Timestamp, Toleration, Uid,
};
use muster_state::{
    Accepted, AnnounceMember, Apply, Body, Changes, Command, CordonNode, CreateJob, CutOff,
    DeleteJob, Effect, EvictGang, Index, LabelNode, Level, NodePhase, NodeUnreachable, Order,
    Policy, RegisterNode, RemoveNode, ReplicaReport, Reply, ReportReplicas, Reported, State,
    TaintNode, UpdateJob, decide, effects, invariants,
};

use crate::first_fit;
use crate::stored_schema::Schema;

/// The version of members and agents, unless a test sets another.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns a version of the previous release.
pub(crate) fn previous_version() -> String {
    format!("{}.0", Level::PREVIOUS)
}

/// The self-fencing timeout of every agent.
pub(crate) const CUT_OFF: Millis = Millis(60_000);

/// What an agent knows of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Local {
    Preparing,
    Ready,
    Running(GenerationContext),
    Exited(Exit),
}

#[derive(Debug, Default)]
pub(crate) struct Agent {
    pub(crate) replicas: BTreeMap<ReplicaId, (Fence, Local)>,
    pub(crate) connected: bool,
}

pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) follower: State,
    pub(crate) policy: Policy,
    pub(crate) now: Timestamp,
    pub(crate) agents: BTreeMap<NodeId, Agent>,
    /// The effects of the last command.
    pub(crate) effects: Vec<Effect>,
    /// The real scheduler. Without it, gangs are placed by first fit.
    planner: Option<Planner>,
    /// Whether the scheduler may be refused, as when two jobs are the first users of a claim.
    pub(crate) tolerates_stale_plans: bool,
    /// Whether the invariants were checked in this state. Clear it after replacing the state.
    pub(crate) is_checked: bool,
    /// Whether commands are only applied, which is many times faster.
    pub(crate) skips_checks: bool,
    uids: u32,
}

/// A test gang with the given numbers of masters and workers, each with one core.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    pub(crate) masters: u32,
    pub(crate) workers: u32,
    pub(crate) restart: RestartPolicy,
    pub(crate) run_policy: RunPolicy,
    pub(crate) cpu: u64,
    pub(crate) selector: BTreeMap<String, String>,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) parallelism: Option<u32>,
    /// The fewest workers of an elastic gang.
    pub(crate) min_workers: Option<u32>,
    pub(crate) preflight: bool,
    pub(crate) priority_class: Option<&'static str>,
    pub(crate) array: Option<ArrayPolicy>,
    /// The job's dependencies, as they are written in an annotation.
    pub(crate) after: Vec<String>,
}

impl Shape {
    pub(crate) fn ddp(workers: u32) -> Self {
        Self {
            masters: 1,
            workers,
            restart: RestartPolicy::OnFailure,
            run_policy: RunPolicy::default(),
            cpu: 1000,
            selector: BTreeMap::new(),
            tolerations: Vec::new(),
            parallelism: None,
            min_workers: None,
            preflight: false,
            priority_class: None,
            array: None,
            after: Vec::new(),
        }
    }

    /// An array with the default limits.
    pub(crate) fn array(indexes: u32, parallelism: u32) -> Self {
        let parallelism = Some(parallelism);
        let array = Some(ArrayPolicy::default());
        Self { masters: indexes, parallelism, array, ..Self::ddp(0) }
    }

    pub(crate) fn gang(&self) -> GangSpec {
        let preflight = self.preflight.then(|| ("muster.dev/preflight".into(), "true".into()));
        let role = |name: &str, replicas| RoleSpec {
            name: RoleName(name.into()),
            replicas,
            restart: self.restart,
            pod: PodSpec {
                annotations: preflight.clone().into_iter().collect(),
                containers: vec![ContainerSpec {
                    name: "pytorch".into(),
                    requests: Resources::new().with("cpu", self.cpu),
                    ..ContainerSpec::default()
                }],
                termination_grace: Millis::from_secs(30),
                node_selector: self.selector.clone(),
                tolerations: self.tolerations.clone(),
                ..PodSpec::default()
            },
            env: Vec::new(),
            main_env: Vec::new(),
            files: Vec::new(),
            processes: 1,
            naming: Naming::default(),
            serves: false,
        };

        let mut roles = Vec::new();
        if self.masters > 0 {
            roles.push(role("Master", self.masters));
        }
        if self.workers > 0 {
            roles.push(role("Worker", self.workers));
        }

        GangSpec {
            roles,
            rendezvous: Rendezvous::TorchStore,
            success: SuccessRule::All(RoleIndex(0)),
            run_policy: self.run_policy.clone(),
            scheduling: SchedulingPolicy {
                priority_class: self.priority_class.map(String::from),
                array: self.array,
                dependencies: self
                    .after
                    .iter()
                    .map(|text| text.parse().expect("a dependency"))
                    .collect(),
                ..SchedulingPolicy::default()
            },
            parallelism: self.parallelism,
            metrics: None,
            steps: None,
            elastic: self.min_workers.map(|min_workers| Elastic {
                min: min_workers,
                desired: self.workers,
                variables: BTreeMap::new(),
            }),
        }
    }
}

pub(crate) fn key(name: &str) -> JobKey {
    JobKey {
        namespace: Namespace::default_namespace(),
        kind: JobKind("PyTorchJob".into()),
        name: JobName::new(name).expect("test names are labels"),
    }
}

impl World {
    pub(crate) fn new() -> Self {
        Self {
            state: State::new(),
            follower: State::new(),
            policy: Policy::default(),
            now: Timestamp(1_000),
            agents: BTreeMap::new(),
            effects: Vec::new(),
            planner: None,
            tolerates_stale_plans: false,
            is_checked: false,
            skips_checks: false,
            uids: 0,
        }
    }

    pub(crate) fn with_nodes(cores: &[u64]) -> Self {
        let mut world = Self::new();
        for (index, cores) in cores.iter().enumerate() {
            world.register(&format!("n{index}"), *cores);
        }
        world
    }

    /// Creates a world with the real scheduler, and one member of this version.
    pub(crate) fn with_scheduler(cores: &[u64]) -> Self {
        Self::of_version(cores, VERSION)
    }

    /// Like [`Self::with_scheduler`], with a member of the given version.
    pub(crate) fn of_version(cores: &[u64], version: &str) -> Self {
        let mut world = Self { planner: Some(Planner::default()), ..Self::with_nodes(cores) };
        world.announce(version).expect("the first member may have this or the previous version");
        world
    }

    /// Writes records as an earlier release would have left them.
    pub(crate) fn overwrite(&mut self, changes: Vec<muster_state::Change>) {
        let changes = muster_state::Changes::new(changes);
        let index = muster_state::Index(self.state.applied().0 + 1);
        self.state.apply(index, &changes);
        self.follower.apply(index, &changes);
    }

    /// Sets the version of the first member.
    pub(crate) fn announce(&mut self, version: &str) -> Result<Accepted, Reason> {
        let member =
            AnnounceMember { id: MemberId(1), address: "a:1".into(), version: version.into() };
        self.command(Body::AnnounceMember(member)).into_result()
    }

    pub(crate) fn schedule(&mut self, action: Action) -> Result<Accepted, Reason> {
        self.command(Body::Schedule(Box::new(action))).into_result()
    }

    pub(crate) fn command(&mut self, body: Body) -> Reply {
        self.request(None, body)
    }

    /// Decides a command, checks the result, and applies it locally and, in encoded form, on a
    /// follower.
    pub(crate) fn request(&mut self, request: Option<RequestId>, body: Body) -> Reply {
        let command = Command { request, at: self.now, body };
        let decision = decide(&self.state, &self.policy, &command);
        if self.skips_checks {
            self.state.apply(Index(self.state.applied().0 + 1), &decision.changes);
            return decision.reply;
        }
        assert_eq!(decision, decide(&self.state, &self.policy, &command), "decide is not pure");
        if matches!(decision.reply, Reply::Rejected(_)) {
            assert!(decision.changes.is_empty(), "a refusal must not change anything");
        }
        let before = self.state.clone();
        self.effects = effects(&before, &decision.changes);
        let index = Index(self.state.applied().0 + 1);
        self.state.apply(index, &decision.changes);
        let copy = Changes::decode(&decision.changes.encode()).expect("own changes decode");
        self.follower.apply(index, &copy);

        // Many commands change nothing, and this check encodes and decodes the whole state.
        let is_known = self.is_checked && decision.changes.is_empty();
        let state_check = if is_known { Ok(()) } else { invariants::check(&self.state) };
        self.is_checked = true;
        let checks = state_check
            .and_then(|()| invariants::check_step(&before, &self.state))
            .and_then(|()| invariants::check_capacity(&before, &self.state));
        if let Err(violation) = checks {
            panic!("{violation}\nafter {command:?}\nchanges {:#?}", decision.changes);
        }
        let schema = Schema::of_oldest_member(&self.state);
        let unreadable: Vec<String> =
            decision.changes.writes().flat_map(|write| schema.unreadable(write)).collect();
        assert!(unreadable.is_empty(), "{unreadable:?} (see stored_schema.txt)\nafter {command:?}");
        assert_eq!(self.state.digest(), self.follower.digest());
        assert_eq!(self.state, self.follower);
        decision.reply
    }

    pub(crate) fn register(&mut self, name: &str, cores: u64) -> NodeId {
        let agent = format!("agent of {name}");
        self.register_agent(name, &agent, cores).unwrap_or_else(|reason| panic!("{reason}"))
    }

    /// Registers a node with 16 cores and some GPUs.
    pub(crate) fn register_with_gpus(
        &mut self,
        name: &str,
        gpus: u64,
        labels: BTreeMap<String, String>,
    ) -> NodeId {
        let capacity = Resources::new().with("cpu", 16_000).with("nvidia.com/gpu", gpus);
        let node = RegisterNode::new(NodeName::new(name).unwrap(), "10.0.0.1".into(), capacity);
        let node = RegisterNode { labels, version: VERSION.into(), agent: name.into(), ..node };
        let reply = self.command(Body::RegisterNode(node)).into_result();
        let Ok(Accepted::Registered(id)) = reply else { panic!("not registered") };
        self.agents.entry(id).or_default().connected = true;
        id
    }

    /// Registers a node for an agent of the given id.
    pub(crate) fn register_agent(
        &mut self,
        name: &str,
        agent: &str,
        cores: u64,
    ) -> Result<NodeId, Reason> {
        let reply = self.command(Body::RegisterNode(RegisterNode {
            name: NodeName::new(name).expect("test names are subdomains"),
            address: format!("10.0.0.{}", self.agents.len() + 1),
            capacity: Resources::new().with("cpu", cores * 1000),
            labels: BTreeMap::new(),
            version: VERSION.into(),
            agent: agent.into(),
            cut_off: Some(CUT_OFF),
            peer_address: format!("{name}:1"),
            watch_address: Some(muster_model::WatchAddress {
                socket: format!("{name}:2"),
                key: "key".into(),
            }),
            members: Vec::new(),
        }));
        let Accepted::Registered(id) = reply.into_result()? else { panic!("registered otherwise") };
        self.agents.entry(id).or_default().connected = true;
        Ok(id)
    }

    pub(crate) fn submit(&mut self, name: &str, shape: &Shape) -> JobId {
        match self.try_submit(name, shape) {
            Ok(id) => id,
            Err(reason) => panic!("{reason}"),
        }
    }

    pub(crate) fn try_submit(&mut self, name: &str, shape: &Shape) -> Result<JobId, Reason> {
        self.uids += 1;
        self.submit_job(self.new_job(name, shape))
    }

    pub(crate) fn submit_job(&mut self, job: CreateJob) -> Result<JobId, Reason> {
        match self.command(Body::Apply(vec![Apply::Create(Box::new(job))])).into_result()? {
            Accepted::Applied(ids) => Ok(ids[0]),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn create(&self, name: &str, shape: &Shape) -> Body {
        Body::Apply(vec![Apply::Create(Box::new(self.new_job(name, shape)))])
    }

    pub(crate) fn new_job(&self, name: &str, shape: &Shape) -> CreateJob {
        CreateJob::new(
            key(name),
            Uid(format!("uid-{}-{name}", self.uids)),
            "{}".into(),
            shape.gang(),
        )
    }

    /// Runs one round of the scheduler, and returns whether it did anything. Nothing has changed
    /// since the scheduler's snapshot, so every action must be accepted.
    pub(crate) fn plan(&mut self) -> bool {
        let applied = self.state.applied();
        if let Some(planner) = &mut self.planner {
            let connected = self.agents.iter().filter(|(_, agent)| agent.connected);
            let connected = connected.map(|(id, _)| *id).collect();
            let plan = planner.plan(&self.state, &connected, self.now);
            plan.actions.into_iter().for_each(|action| self.expect_accepted(action));
        } else {
            let jobs: Vec<JobId> = self.state.tables().jobs.iter().map(|(id, _)| *id).collect();
            for job in jobs {
                if let Some(action) = first_fit::action(&self.state, job) {
                    self.expect_accepted(action);
                }
            }
        }
        self.state.applied() != applied
    }

    fn expect_accepted(&mut self, action: Action) {
        match self.schedule(action.clone()) {
            Ok(_) => {}
            Err(Reason::StalePlan { .. }) if self.tolerates_stale_plans => {}
            Err(reason) => panic!("{action:?} was refused: {reason}"),
        }
    }

    pub(crate) fn report(&mut self, node: NodeId, id: ReplicaId, fence: Fence, change: Reported) {
        let reports = vec![ReplicaReport { id, fence, change }];
        self.command(Body::ReportReplicas(ReportReplicas { node, reports }));
    }

    /// Lets one agent act on its orders once. `outcome` says how a running replica goes on.
    pub(crate) fn obey(
        &mut self,
        node: NodeId,
        mut outcome: impl FnMut(ReplicaId) -> Option<ExitStatus>,
    ) -> bool {
        if !self.agents.get(&node).is_some_and(|agent| agent.connected) {
            return false;
        }

        let orders = self.state.orders_for(node);
        let mut reports = Vec::new();
        let agent = self.agents.get_mut(&node).expect("checked above");
        let mut changed = false;
        let listed: Vec<ReplicaId> = orders.iter().map(|ordered| ordered.id).collect();
        agent.replicas.retain(|id, _| listed.contains(id));

        for ordered in orders {
            let known =
                agent.replicas.get(&ordered.id).filter(|(fence, _)| *fence == ordered.fence);
            let local = known.map(|(_, local)| local.clone());
            let next = match (&ordered.order, local) {
                (_, Some(Local::Exited(exit))) => Local::Exited(exit),
                (Order::Prepare(_), None) => Local::Preparing,
                (Order::Prepare(_), Some(Local::Preparing)) => Local::Ready,
                (Order::Prepare(_), Some(other)) => other,
                (Order::Run(context), Some(Local::Ready)) => Local::Running(context.clone()),
                (Order::Run(_), Some(Local::Running(context))) => match outcome(ordered.id) {
                    Some(status) => {
                        Local::Exited(Exit { status, after_stop: false, message: None })
                    }
                    None => Local::Running(context),
                },
                (Order::Run(_), _) => Local::Exited(Exit {
                    status: ExitStatus::Lost,
                    after_stop: false,
                    message: None,
                }),
                (Order::Stop { .. }, Some(Local::Running(_))) => Local::Exited(Exit {
                    status: ExitStatus::Signal(15),
                    after_stop: true,
                    message: None,
                }),
                (Order::Stop { .. }, _) => Local::Exited(Exit {
                    status: ExitStatus::NeverStarted,
                    after_stop: true,
                    message: None,
                }),
                (Order::Clear, _) => continue,
            };

            let change = match &next {
                Local::Preparing => None,
                Local::Ready => {
                    Some(Reported::Ready { store_port: Some(29_500), free_port: Some(29_501) })
                }
                Local::Running(_) => Some(Reported::Running),
                Local::Exited(exit) => Some(Reported::Exited(exit.clone())),
            };

            changed |= agent.replicas.get(&ordered.id) != Some(&(ordered.fence, next.clone()));
            agent.replicas.insert(ordered.id, (ordered.fence, next));
            if let Some(change) = change {
                reports.push(ReplicaReport { id: ordered.id, fence: ordered.fence, change });
            }
        }

        if !reports.is_empty() {
            self.command(Body::ReportReplicas(ReportReplicas { node, reports }));
        }
        changed
    }

    /// Lets all agents act until nothing moves any more; running replicas keep running.
    pub(crate) fn settle(&mut self) {
        let nodes: Vec<NodeId> = self.agents.keys().copied().collect();
        for _ in 0..100 {
            let has_planned = self.plan();
            let moved = nodes.iter().filter(|node| self.obey(**node, |_| None)).count();
            if moved == 0 && !has_planned {
                return;
            }
        }
        panic!("the world does not settle");
    }

    /// Ends one running replica.
    pub(crate) fn end(&mut self, id: ReplicaId, status: ExitStatus) {
        self.end_as(id, Exit { status, after_stop: false, message: None });
    }

    /// Ends one running replica with an exception.
    pub(crate) fn raise(&mut self, id: ReplicaId, exception: &str) {
        let message = Some(exception.into());
        self.end_as(id, Exit { status: ExitStatus::Code(1), after_stop: false, message });
    }

    /// Ends one replica as if it had been told to stop.
    pub(crate) fn end_stopped(&mut self, id: ReplicaId, status: ExitStatus) {
        self.end_as(id, Exit { status, after_stop: true, message: None });
    }

    /// Ends replicas of one node in one report.
    pub(crate) fn end_all(&mut self, ends: impl Iterator<Item = (ReplicaId, ExitStatus)>) {
        let mut node = None;
        let mut reports = Vec::new();
        for (id, status) in ends {
            let replica = self.state.replica(id).expect("the replica exists");
            let fence = replica.fence;
            let exit = Exit { status, after_stop: false, message: None };
            assert_eq!(*node.get_or_insert(replica.node), replica.node);
            reports.push(ReplicaReport { id, fence, change: Reported::Exited(exit) });
        }
        let node = node.expect("at least one replica ends");
        self.command(Body::ReportReplicas(ReportReplicas { node, reports }));
    }

    fn end_as(&mut self, id: ReplicaId, exit: Exit) {
        let replica = self.state.replica(id).expect("the replica exists").clone();
        let agent = self.agents.get_mut(&replica.node).expect("its node has an agent");
        agent.replicas.insert(id, (replica.fence, Local::Exited(exit.clone())));
        self.report(replica.node, id, replica.fence, Reported::Exited(exit));
    }

    pub(crate) fn advance(&mut self, by: Millis) {
        self.now = self.now.plus(by);
        self.command(Body::Tick);
    }

    pub(crate) fn delete(&mut self, name: &str) -> Result<Accepted, Reason> {
        self.command(Body::DeleteJob(DeleteJob::new(key(name)))).into_result()
    }

    pub(crate) fn suspend(&mut self, name: &str, suspend: bool) -> Result<Accepted, Reason> {
        self.change(name, |gang| gang.run_policy.suspend = suspend)
    }

    pub(crate) fn scale(&mut self, name: &str, desired: u32) -> Result<Accepted, Reason> {
        self.change(name, |gang| {
            gang.elastic.iter_mut().for_each(|elastic| elastic.desired = desired)
        })
    }

    pub(crate) fn change(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut GangSpec),
    ) -> Result<Accepted, Reason> {
        let id = self.state.job_id(&key(name)).ok_or(Reason::JobNotFound { job: key(name) })?;
        let mut gang = self.state.job(id).expect("indexed").gang.clone();
        change(&mut gang);
        let based_on = self.state.tables_of(id).jobs.version(&id).expect("indexed");
        let update = UpdateJob {
            spec_changed: true,
            ..UpdateJob::new(key(name), based_on, "{}".into(), gang)
        };
        self.command(Body::Apply(vec![Apply::Update(Box::new(update))])).into_result()
    }

    pub(crate) fn lose(&mut self, node: NodeId) {
        self.agents.get_mut(&node).expect("a known node").connected = false;
        self.command(Body::NodeUnreachable(NodeUnreachable { node }));
    }

    /// Reports that the node's self-fencing timeout has passed.
    pub(crate) fn give_up(&mut self, node: NodeId, jobs: Vec<JobId>) {
        let Some(NodePhase::Unreachable { since }) = self.state.node(node).map(|node| node.phase)
        else {
            panic!("the node can be reached");
        };
        self.command(Body::CutOff(CutOff { node, since, jobs }));
    }

    pub(crate) fn come_back(&mut self, node: NodeId, forgetful: bool) {
        let Some(record) = self.state.node(node) else {
            return;
        };
        let name = record.name.as_str().to_owned();
        let cores = record.capacity.clone();
        let agent = self.agents.get_mut(&node).expect("a known node");
        agent.connected = true;
        if forgetful {
            agent.replicas.clear();
        }
        let cores = cores.iter().next().map_or(0, |(_, amount)| amount / 1000);
        self.register(&name, cores);
    }

    pub(crate) fn remove_node(&mut self, node: NodeId) {
        let Some(record) = self.state.node(node) else {
            return;
        };
        let name = record.name.to_string();
        if self.command(Body::RemoveNode(RemoveNode { name })).into_result().is_ok() {
            self.agents.remove(&node);
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        self.state.node(node).map(|node| node.name.to_string()).unwrap_or_default()
    }

    pub(crate) fn cordon(&mut self, node: NodeId, cordon: bool) -> Result<Accepted, Reason> {
        let name = self.name_of(node);
        self.command(Body::CordonNode(CordonNode { name, cordon })).into_result()
    }

    /// Changes taints as they are written on the command line.
    pub(crate) fn taint(&mut self, node: NodeId, changes: &[&str]) -> Result<Accepted, Reason> {
        let name = self.name_of(node);
        let changes = changes.iter().map(|text| text.parse().expect("a change of a taint"));
        let change = TaintNode { name, changes: changes.collect(), overwrite: false };
        self.command(Body::TaintNode(change)).into_result()
    }

    /// Changes labels as they are written on the command line.
    pub(crate) fn label(&mut self, node: NodeId, changes: &[&str]) -> Result<Accepted, Reason> {
        let name = self.name_of(node);
        let changes = changes.iter().map(|text| {
            let change: LabelChange = text.parse().expect("a change of a label");
            (change.key, change.value)
        });
        let change = LabelNode { name, labels: changes.collect(), overwrite: false };
        self.command(Body::LabelNode(change)).into_result()
    }

    pub(crate) fn evict(
        &mut self,
        job: JobId,
        node: NodeId,
        grace: Option<Millis>,
    ) -> Result<Accepted, Reason> {
        let node = self.name_of(node);
        self.command(Body::EvictGang(EvictGang { job, node, grace, force: false })).into_result()
    }

    pub(crate) fn phase(&self, job: JobId) -> Option<JobPhase> {
        self.state.status(job).map(|status| status.phase)
    }

    pub(crate) fn gang_phase(&self, job: JobId) -> GangPhase {
        self.state.gang(job).expect("the job exists").phase
    }

    pub(crate) fn conditions(&self, job: JobId) -> Vec<(&'static str, bool, String)> {
        let status = self.state.status(job).expect("the job exists");
        let show = |c: &muster_model::Condition| (c.kind.as_str(), c.status, c.reason.clone());
        status.conditions.iter().map(show).collect()
    }

    pub(crate) fn message(&self, job: JobId, kind: ConditionType) -> String {
        let status = self.state.status(job).expect("the job exists");
        let found = status.conditions.iter().find(|condition| condition.kind == kind);
        found.map(|condition| condition.message.clone()).unwrap_or_default()
    }
}
