//! The coordinator's state machine, with one job in one generation and without a log.
//!
//! Barriers, requests, retention, pins, verification and hangs thus follow the same rules as on a
//! Muster cluster. Restarts are left to the operator.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use muster_model::{
    Action, Admission, Attempt, Checkpoint, Exit, ExitStatus, GangSpec, Generation, JobId, JobKey,
    JobKind, JobName, MemberId, Namespace, Naming, NodeId, NodeName, Placement, PodSpec, Rank,
    Rendezvous, ReplicaId, Resources, RestartPolicy, RoleIndex, RoleSpec, RunPolicy,
    SchedulingPolicy, SuccessRule, Timestamp, Uid,
};
use muster_state::{
    AnnounceMember, Apply, Body, Change, Changes, Command, CreateJob, Gang, Index, Policy,
    RegisterNode, ReplicaReport, ReportReplicas, Reported, State, Training, UpdateJob, decide,
};

use crate::config::Role;
use crate::error::Error;
use crate::messages::{Order, PodPhase, Status};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// All replicas count as being on one node. Messages name it, as in `worker-1 on kubernetes`.
const NODE_NAME: &str = "kubernetes";
const HANG_EVENT: &str = "Hang";
/// The other events are about a life cycle that the operator has taken over.
const CHECKPOINT_EVENT_PREFIX: &str = "Checkpoint";

#[derive(Debug)]
pub(crate) struct Coordinator {
    state: State,
    policy: Policy,
    job: JobId,
    node: NodeId,
    started: Instant,
    /// The time of day at `started`. Timeouts do not follow later changes of that clock.
    epoch: Timestamp,
}

impl Coordinator {
    /// Opens a generation that resumes from the checkpoints in `kept`.
    pub(crate) fn new(
        roles: &[Role],
        generation: Generation,
        kept: Vec<Checkpoint>,
    ) -> Result<Self, Error> {
        if let Some(latest) = kept.last().filter(|latest| latest.id.generation >= generation) {
            return Err(Error::RepeatedGeneration { generation, checkpoint: latest.id });
        }
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut coordinator = Self {
            state: State::new(),
            policy: Policy::default(),
            job: JobId::default(),
            node: NodeId::default(),
            started: Instant::now(),
            epoch: Timestamp(0).plus(since_epoch.into()),
        };
        let spec = gang_spec(roles);
        let size = spec.size();
        coordinator.create_job(spec)?;
        coordinator.inherit(generation, kept);
        coordinator.start_replicas(size)?;
        Ok(coordinator)
    }

    fn create_job(&mut self, gang: GangSpec) -> Result<(), Error> {
        let member =
            AnnounceMember { id: MemberId(1), address: String::new(), version: VERSION.into() };
        self.execute(Body::AnnounceMember(member))?;
        let node = RegisterNode {
            version: VERSION.into(),
            ..RegisterNode::new(
                NodeName::new(NODE_NAME).expect("the name is valid"),
                String::new(),
                Resources::new(),
            )
        };
        self.execute(Body::RegisterNode(node))?;

        self.node = self.state.node_id(NODE_NAME).expect("the node was registered");
        let job = CreateJob::new(job_key(), Uid("job".into()), "{}".into(), gang);
        self.execute(Body::Apply(vec![Apply::Create(Box::new(job))]))?;
        self.job = self.state.job_id(&job_key()).expect("the job was created");
        Ok(())
    }

    /// Writes the records that the previous generation would have left.
    fn inherit(&mut self, generation: Generation, kept: Vec<Checkpoint>) {
        let gang = Gang { generation: Generation(generation.0 - 1), ..self.gang().clone() };
        let mut training = Training::default();
        training.kept = kept;
        self.apply(&Changes::new(vec![
            Change::Gang(self.job, Some(Arc::new(gang))),
            Change::Training(self.job, Some(Arc::new(training))),
        ]));
    }

    fn start_replicas(&mut self, size: u32) -> Result<(), Error> {
        let placement = Placement {
            job: self.job,
            attempt: Attempt::default(),
            slots: vec![self.node.into(); size as usize],
            admission: Admission::default(),
        };
        self.execute(Body::Schedule(Box::new(Action::Bind(placement))))?;
        for change in [Reported::Ready { store_port: None, free_port: None }, Reported::Running] {
            (0..size).try_for_each(|rank| self.report(Rank(rank), change.clone()))?;
        }
        Ok(())
    }

    pub(crate) fn apply_status(&mut self, rank: Rank, status: Status) -> Result<(), Error> {
        if let Some(report) = status.report {
            self.report(rank, Reported::Training(Box::new(report)))?;
        }
        match status.phase {
            PodPhase::Running => Ok(()),
            PodPhase::Stopping => self.suspend(),
            // The sidecar does not learn the exit code. Any exit ends the waits for that rank.
            PodPhase::Exited => {
                let exit = Exit { status: ExitStatus::Code(0), after_stop: false, message: None };
                self.report(rank, Reported::Exited(exit))
            }
        }
    }

    /// Requests the last checkpoint, once however many pods stop.
    fn suspend(&mut self) -> Result<(), Error> {
        let has_ended = self.state.status(self.job).is_some_and(|status| status.phase.is_final());
        if has_ended || self.spec().run_policy.suspend {
            return Ok(());
        }
        let mut gang = self.spec().clone();
        gang.run_policy.suspend = true;
        let update = UpdateJob {
            spec_changed: true,
            ..UpdateJob::new(
                job_key(),
                self.state.tables().jobs.version(&self.job).unwrap_or_default(),
                "{}".into(),
                gang,
            )
        };
        self.execute(Body::Apply(vec![Apply::Update(Box::new(update))]))
    }

    pub(crate) fn fire_timers(&mut self) -> Result<(), Error> {
        if self.state.next_due().is_some_and(|at| at <= self.now()) {
            self.execute(Body::Tick)?;
        }
        Ok(())
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let after_start = self.state.next_due()?.since(self.epoch);
        self.started.checked_add(Duration::from_millis(after_start.0))
    }

    pub(crate) fn kept(&self) -> &[Checkpoint] {
        &self.training().kept
    }

    pub(crate) fn order(&self) -> Order {
        Order { training: self.training().order(), is_stopping: self.spec().run_policy.suspend }
    }

    fn report(&mut self, rank: Rank, change: Reported) -> Result<(), Error> {
        let id = ReplicaId { job: self.job, rank };
        let Some(fence) = self.state.replica(id).map(|replica| replica.fence) else {
            return Ok(());
        };
        let reports = vec![ReplicaReport { id, fence, change }];
        self.execute(Body::ReportReplicas(ReportReplicas { node: self.node, reports }))
    }

    /// Decides and applies a command, and logs its events. A hang is returned as an error.
    fn execute(&mut self, body: Body) -> Result<(), Error> {
        let command = Command { request: None, at: self.now(), body };
        let decision = decide(&self.state, &self.policy, &command);
        self.apply(&decision.changes);
        for change in decision.changes.iter() {
            let Change::Event(_, Some(event)) = change else { continue };
            if event.reason.0 == HANG_EVENT {
                return Err(Error::Hang(event.message.clone()));
            }
            if event.reason.0.starts_with(CHECKPOINT_EVENT_PREFIX) {
                eprintln!("{}: {}", event.reason.0, event.message);
            }
        }
        decision.reply.into_result().map(drop).map_err(|reason| Error::Refused(Box::new(reason)))
    }

    fn apply(&mut self, changes: &Changes) {
        self.state.apply(Index(self.state.applied().0 + 1), changes);
    }

    fn now(&self) -> Timestamp {
        self.epoch.plus(self.started.elapsed().into())
    }

    fn spec(&self) -> &GangSpec {
        &self.state.job(self.job).expect("the job is never deleted").gang
    }

    fn gang(&self) -> &Gang {
        self.state.gang(self.job).expect("the job is never deleted")
    }

    fn training(&self) -> &Training {
        self.state.tables().trainings.get(&self.job).expect("the job is never deleted")
    }
}

fn job_key() -> JobKey {
    JobKey {
        namespace: Namespace::default_namespace(),
        kind: JobKind("Job".into()),
        name: JobName::new("job").expect("the name is valid"),
    }
}

fn gang_spec(roles: &[Role]) -> GangSpec {
    let role_spec = |role: &Role| RoleSpec {
        name: role.name.clone(),
        replicas: role.replicas,
        restart: RestartPolicy::OnFailure,
        pod: PodSpec::default(),
        env: Vec::new(),
        main_env: Vec::new(),
        files: Vec::new(),
        processes: 1,
        naming: Naming::default(),
        serves: false,
    };
    GangSpec {
        // The first role must be that of rank 0, so that the job does not end before the leader.
        roles: roles.iter().filter(|role| role.replicas > 0).map(role_spec).collect(),
        rendezvous: Rendezvous::None,
        success: SuccessRule::All(RoleIndex(0)),
        run_policy: RunPolicy::default(),
        scheduling: SchedulingPolicy::default(),
        parallelism: None,
        metrics: None,
        elastic: None,
        steps: None,
    }
}
