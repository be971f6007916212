//! Drives [`LeaderServices`] while this member is the leader: performs the tasks that they return,
//! and reports the results back. See `docs/development/adr/0014-cut-off-agents.md` for leases and
//! their expiry.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::PendingReasons;
use muster_coordinator_core::{
    Heartbeat, LeaderServices, Planner, SilentReplica, Task, UnreachableNode,
};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::{Action, Millis, NodeId};
use muster_proto::v1 as wire;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_sessions::Hub;
use muster_state::{Body, CutOff, NodeUnreachable, State};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use tracing::{debug, info, warn};

/// The shortest pause between two outlooks.
const MIN_OUTLOOK_PAUSE: Duration = Duration::from_millis(20);
/// The pause after an outlook is this many times as long as the outlook took.
const OUTLOOK_PAUSE_FACTOR: u32 = 9;

/// A planner that is used on the threads for blocking work. It belongs to one term of leadership.
type SharedPlanner = Arc<Mutex<Planner>>;

/// The sending side of an agent's session.
pub(crate) type Outbound = mpsc::Sender<Result<wire::CoordinatorMessage, Status>>;

/// The I/O side of the leader's lease tracking and planning.
#[derive(Debug)]
pub(crate) struct Leader {
    driver: Driver,
    hub: Arc<Hub>,
    pending_reasons: Arc<PendingReasons>,
    lease: Duration,
    /// The origin of the timestamps that are passed to the services.
    epoch: Instant,
    services: Mutex<LeaderServices<Outbound>>,
    changed: Notify,
    round_ended: Notify,
}

impl Leader {
    /// Creates the services of a member that is not yet the leader. `lease` is the duration of
    /// agent leases.
    pub(crate) fn new(
        driver: Driver,
        hub: Arc<Hub>,
        pending_reasons: Arc<PendingReasons>,
        lease: Duration,
    ) -> Self {
        let services = Mutex::new(LeaderServices::new(lease.into()));
        let epoch = Instant::now();
        let changed = Notify::new();
        let round_ended = Notify::new();
        Self { driver, hub, pending_reasons, lease, epoch, services, changed, round_ended }
    }

    /// Returns the duration of agent leases.
    pub(crate) fn lease(&self) -> Duration {
        self.lease
    }

    /// Records that a node's session has started.
    pub(crate) fn attached(&self, node: NodeId) {
        self.lock().attached(node, self.now());
        self.changed.notify_one();
    }

    /// Records that a node's session has ended.
    pub(crate) fn detached(&self, node: NodeId) {
        self.lock().detached(node, self.now());
        self.changed.notify_one();
    }

    /// Records that a node was registered for a session that had already ended.
    pub(crate) fn registered(&self, node: NodeId) {
        self.lock().registered(node, self.now());
        self.changed.notify_one();
    }

    /// Records a heartbeat. Its acknowledgement is sent on `outbound`.
    pub(crate) fn record_heartbeat(&self, node: NodeId, beat: Heartbeat, outbound: Outbound) {
        self.lock().heartbeat_received(node, beat, outbound, self.now());
        self.changed.notify_one();
    }

    /// Records the replicas that a heartbeat reports as silent.
    pub(crate) fn record_silence(
        &self,
        watcher: NodeId,
        beat: Heartbeat,
        silent: &[SilentReplica],
    ) {
        let newly_silent = self.lock().silence_reported(watcher, beat, silent, self.now());
        for node in newly_silent {
            info!(muster.node.id = %node, %watcher, "the node does not answer its watcher either");
        }
    }

    fn now(&self) -> Millis {
        self.epoch.elapsed().into()
    }

    fn lock(&self) -> MutexGuard<'_, LeaderServices<Outbound>> {
        self.services.lock()
    }
}

impl Leader {
    /// Performs the leader's duties whenever this member is the leader, until the driver stops.
    pub(crate) async fn run(self: Arc<Self>) -> Result<Infallible, DriverError> {
        loop {
            self.driver.leads().await?;
            let ended = tokio::select! {
                deposed = self.driver.deposed() => deposed,
                ended = self.lead() => match ended {
                    Ok(never) => never,
                    Err(error) => error,
                },
            };
            self.lock().stop_leading();
            match ended {
                DriverError::Stopping => return Err(ended),
                _ => debug!(error = %ended, "this member is no longer the leader"),
            }
        }
    }

    /// Runs for one term of leadership.
    async fn lead(self: &Arc<Self>) -> Result<Infallible, DriverError> {
        let nodes = |state: &State| {
            let nodes = state.tables().nodes.iter();
            nodes.map(|(id, node)| (*id, node.phase.is_ready())).collect::<Vec<_>>()
        };
        let nodes = self.driver.read_linearizable(nodes).await?;
        {
            let mut services = self.lock();
            services.start_leading(nodes, self.hub.connected(), self.now());
        }

        // These tasks are dropped when leadership is lost. The next leader derives them again.
        let mut running = JoinSet::new();
        let planner = SharedPlanner::default();
        running.spawn(Arc::clone(self).publish_outlooks(Arc::clone(&planner)));
        loop {
            let (due, wakes_at) = {
                let mut services = self.lock();
                (services.due(self.now(), self.hub.submissions()), services.next_deadline())
            };
            for task in due {
                running.spawn(Arc::clone(self).perform_all(task, Arc::clone(&planner)));
            }
            tokio::select! {
                () = self.changed.notified() => {}
                () = self.hub.plan_needed() => self.lock().request_plan(self.now()),
                Some(done) = running.join_next() => done.map_err(|_| DriverError::Stopping)??,
                () = self.sleep_until(wakes_at) => {}
            }
        }
    }

    async fn sleep_until(&self, at: Option<Millis>) {
        muster_service::sleep_until(at.map(|at| self.epoch + Duration::from_millis(at.0))).await;
    }

    /// Performs a task and all of its follow-up tasks.
    async fn perform_all(
        self: Arc<Self>,
        task: Task<Outbound>,
        planner: SharedPlanner,
    ) -> Result<(), DriverError> {
        let mut tasks = vec![task];
        while let Some(task) = tasks.pop() {
            tasks.extend(self.perform(task, &planner).await?);
        }
        Ok(())
    }

    /// Performs one task, and returns its follow-up tasks.
    async fn perform(
        &self,
        task: Task<Outbound>,
        planner: &SharedPlanner,
    ) -> Result<Vec<Task<Outbound>>, DriverError> {
        match task {
            Task::ConfirmLeadership => {
                let leads = ok_or_retry(self.driver.read_linearizable(|_| ()).await)?.is_some();
                return Ok(self.lock().confirmed(leads, self.now()));
            }
            Task::Acknowledge(agent, number) => {
                let body = Some(ToAgent::Heard(wire::Heard { number }));
                // If the channel is full, the next heartbeat is acknowledged instead.
                let _ = agent.try_send(Ok(wire::CoordinatorMessage { body }));
            }
            Task::DeclareUnreachable(node) => {
                info!(muster.node.id = %node, "no session within the lease");
                let body = Body::NodeUnreachable(NodeUnreachable { node });
                let is_committed = ok_or_retry(self.driver.submit(None, body).await)?.is_some();
                return Ok(self.lock().declared(node, is_committed).into_iter().collect());
            }
            Task::RenewSession(node) => {
                let is_ready =
                    move |state: &State| state.node(node).is_none_or(|node| node.phase.is_ready());
                if !self.driver.read_linearizable(is_ready).await? {
                    self.hub.renew_session(node);
                }
            }
            Task::FindBlockedJobs(nodes) => {
                let find = move |state: &State| UnreachableNode::find(state, &nodes);
                let found = ok_or_retry(self.driver.read_linearizable(find).await)?;
                return Ok(self.lock().found(found.unwrap_or_default(), self.now()));
            }
            Task::GiveUp(CutOff { node, since, jobs }) => {
                info!(
                    muster.node.id = %node,
                    jobs = jobs.len(),
                    "the node has been cut off for so long that its replicas have stopped"
                );
                let body = Body::CutOff(CutOff { node, since, jobs });
                ok_or_retry(self.driver.submit(None, body).await)?;
            }
            Task::Plan(connected) => {
                let is_done = match ok_or_retry(self.plan(planner, connected).await)? {
                    Some(actions) => self.commit(actions).await?,
                    None => false,
                };
                self.lock().planned(is_done, self.now());
                self.round_ended.notify_one();
            }
        }

        Ok(Vec::new())
    }
}

impl Leader {
    /// Runs a round of the scheduler on a snapshot, off the async runtime.
    async fn plan(
        &self,
        planner: &SharedPlanner,
        connected: BTreeSet<NodeId>,
    ) -> Result<Vec<Action>, DriverError> {
        let planner = Arc::clone(planner);
        let round = move |state: &State| planner.lock().plan(state, &connected, Clock.now());
        let plan = self.driver.render(round).await?;
        self.lock().plan_after(plan.wake.map(|wake| wake.since(Clock.now())), self.now());
        Ok(plan.actions)
    }

    /// Commits actions in a batch; `decide` validates each one again. Returns `false` if planning
    /// must be retried because a commit failed, for example on a full disk. A rejected action needs
    /// no retry: the change that invalidated it has already requested a new plan.
    async fn commit(&self, actions: Vec<Action>) -> Result<bool, DriverError> {
        let mut is_done = true;
        let bodies = actions.into_iter().map(|action| Body::Schedule(Box::new(action)));
        for outcome in self.driver.submit_all(bodies).await {
            match outcome {
                Err(DriverError::Rejected(reason)) => {
                    debug!(%reason, "an action of the scheduler is out of date");
                }
                outcome => is_done &= ok_or_retry(outcome)?.is_some(),
            }
        }
        Ok(is_done)
    }

    /// Publishes why jobs wait, after each round. This takes time in proportion to the waiting
    /// jobs, so it is paced, and has a planner of its own for which no placement has to wait.
    async fn publish_outlooks(self: Arc<Self>, deciding: SharedPlanner) -> Result<(), DriverError> {
        let shared = SharedPlanner::default();
        loop {
            self.round_ended.notified().await;
            let planner = Arc::clone(&shared);
            let reasons = Arc::clone(&self.pending_reasons);
            let connected = self.hub.connected();
            let deciding = Arc::clone(&deciding);
            let publish = move |state: &State| {
                planner.lock().follow(&deciding.lock());
                let started = std::time::Instant::now();
                let outlook = planner.lock().outlook(state, &connected, Clock.now());
                (reasons.replace(outlook), started.elapsed())
            };
            let (changed, cost) =
                ok_or_retry(self.driver.render(publish).await)?.unwrap_or_default();
            for job in changed {
                self.hub.job_detail_changed(job);
            }
            tokio::time::sleep(MIN_OUTLOOK_PAUSE.max(cost * OUTLOOK_PAUSE_FACTOR)).await;
        }
    }
}

/// Returns the value of a leader operation, or `None` if it failed and should be retried. Returns
/// an error only if leadership has ended.
fn ok_or_retry<T>(outcome: Result<T, DriverError>) -> Result<Option<T>, DriverError> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(error @ (DriverError::Stopping | DriverError::NotLeader { .. })) => Err(error),
        Err(error) => {
            warn!(%error, "a leader task failed; retrying");
            Ok(None)
        }
    }
}
