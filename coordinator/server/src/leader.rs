//! Drives [`LeaderServices`] while this member is the leader: performs the tasks that they return,
//! and reports the results back. See `docs/adr/0014-cut-off-agents.md` for leases and their expiry.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::PendingReasons;
use muster_coordinator_core::{Heartbeat, LeaderServices, SilentReplica, Task, UnreachableNode};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::{JobId, Millis, NodeId, Placement};
use muster_proto::v1 as wire;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_scheduler::{Plan, Policy, plan};
use muster_sessions::Hub;
use muster_state::{BindGang, Body, CutOff, NodeUnreachable, State};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use tracing::{debug, info, warn};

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
}

// === impl Leader: session events ===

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
        let (epoch, changed) = (Instant::now(), Notify::new());
        Self { driver, hub, pending_reasons, lease, epoch, services, changed }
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

// === impl Leader: the loop ===

impl Leader {
    /// Performs the leader's duties whenever this member is the leader, until the driver stops.
    pub(crate) async fn run(self: Arc<Self>) -> Result<Infallible, DriverError> {
        loop {
            self.driver.leads().await?;
            let ended = tokio::select! {
                deposed = self.driver.deposed() => deposed,
                ended = self.lead() => match ended {
                    Ok(never) => match never {},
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
        loop {
            let (due, wakes_at) = {
                let mut services = self.lock();
                (services.due(self.now(), self.hub.submissions()), services.next_deadline())
            };
            for task in due {
                running.spawn(Arc::clone(self).perform_all(task));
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
        match at {
            Some(at) => tokio::time::sleep_until(self.epoch + Duration::from_millis(at.0)).await,
            None => std::future::pending().await,
        }
    }

    /// Performs a task and all of its follow-up tasks.
    async fn perform_all(self: Arc<Self>, task: Task<Outbound>) -> Result<(), DriverError> {
        let mut tasks = vec![task];
        while let Some(task) = tasks.pop() {
            tasks.extend(self.perform(task).await?);
        }
        Ok(())
    }

    /// Performs one task, and returns its follow-up tasks.
    async fn perform(&self, task: Task<Outbound>) -> Result<Vec<Task<Outbound>>, DriverError> {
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
                info!(muster.node.id = %node, jobs = jobs.len(), "the node has been cut off for so long that its replicas have stopped");
                let body = Body::CutOff(CutOff { node, since, jobs });
                ok_or_retry(self.driver.submit(None, body).await)?;
            }
            Task::Plan(connected) => {
                let is_done = match ok_or_retry(self.plan_placements(connected).await)? {
                    Some(placements) => self.bind(placements).await?,
                    None => false,
                };
                self.lock().planned(is_done, self.now());
            }
        }
        Ok(Vec::new())
    }
}

// === impl Leader: planning ===

impl Leader {
    /// Plans placements on a snapshot, off the async runtime, and publishes why the remaining
    /// gangs wait.
    async fn plan_placements(
        &self,
        connected: BTreeSet<NodeId>,
    ) -> Result<Vec<Placement>, DriverError> {
        let planned = self.driver.render(move |state| {
            let mut view = state.has_waiting().then(|| state.view())?;
            view.retain_usable(&connected);
            Some(plan(&view, &Policy::default(), Clock.now()))
        });
        let Plan { placements, waits } = planned.await?.unwrap_or_default();
        for job in self.pending_reasons.replace(waits) {
            self.hub.job_detail_changed(job);
        }
        Ok(placements)
    }

    /// Commits placements in a batch; `decide` validates each one again. Returns `false` if
    /// planning must be retried because a commit failed, for example on a full disk. A rejected
    /// placement needs no retry: the change that invalidated it has already requested a new plan.
    async fn bind(&self, placements: Vec<Placement>) -> Result<bool, DriverError> {
        let mut is_done = true;
        let jobs: Vec<JobId> = placements.iter().map(|placement| placement.job).collect();
        let bodies = placements.into_iter().map(|placement| Body::BindGang(BindGang { placement }));
        for (job, outcome) in jobs.into_iter().zip(self.driver.submit_all(bodies).await) {
            match outcome {
                Err(DriverError::Rejected(reason)) => {
                    debug!(muster.job.id = %job, %reason, "the placement is out of date");
                }
                outcome => is_done &= ok_or_retry(outcome)?.is_some(),
            }
        }
        Ok(is_done)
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
