//! Drives [`LeaderServices`] whenever this member leads: does what they name, and tells them what has come of it. See
//! `docs/adr/0014-cut-off-agents.md` for leases and what follows when they end.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::PendingReasons;
use muster_coordinator_core::{Beat, LeaderServices, Lost, Task};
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

/// What goes to an agent.
pub(crate) type Outbound = mpsc::Sender<Result<wire::CoordinatorMessage, Status>>;

/// See the module.
#[derive(Debug)]
pub(crate) struct Leader {
    driver: Driver,
    hub: Arc<Hub>,
    waits: Arc<PendingReasons>,
    lease: Duration,
    /// What the moments of the services are counted from.
    zero: Instant,
    services: Mutex<LeaderServices<Outbound>>,
    changed: Notify,
}

// === impl Leader: what sessions tell ===

impl Leader {
    /// Of a member that does not lead yet, with leases of this length for agents.
    pub(crate) fn new(
        driver: Driver,
        hub: Arc<Hub>,
        waits: Arc<PendingReasons>,
        lease: Duration,
    ) -> Self {
        let services = Mutex::new(LeaderServices::new(lease.into()));
        let (zero, changed) = (Instant::now(), Notify::new());
        Self { driver, hub, waits, lease, zero, services, changed }
    }

    /// The length of a lease.
    pub(crate) fn lease(&self) -> Duration {
        self.lease
    }

    /// A node has a session.
    pub(crate) fn attached(&self, node: NodeId) {
        self.lock().attached(node, self.now());
        self.changed.notify_one();
    }

    /// A node's session has ended.
    pub(crate) fn detached(&self, node: NodeId) {
        self.lock().detached(node, self.now());
        self.changed.notify_one();
    }

    /// A node was registered for a session that had ended by then.
    pub(crate) fn registered(&self, node: NodeId) {
        self.lock().registered(node, self.now());
        self.changed.notify_one();
    }

    /// A heartbeat has come.
    pub(crate) fn heard(&self, node: NodeId, beat: Beat, answer: Outbound) {
        self.lock().heard(node, beat, answer, self.now());
        self.changed.notify_one();
    }

    fn now(&self) -> Millis {
        self.zero.elapsed().into()
    }

    fn lock(&self) -> MutexGuard<'_, LeaderServices<Outbound>> {
        self.services.lock()
    }
}

// === impl Leader: the loop ===

impl Leader {
    /// Does what a leader has to whenever this member is one, until the driver stops.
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
            self.lock().ended();
            match ended {
                DriverError::Stopping => return Err(ended),
                _ => debug!(error = %ended, "this member leads no longer"),
            }
        }
    }

    /// As long as this member leads.
    async fn lead(self: &Arc<Self>) -> Result<Infallible, DriverError> {
        let nodes = |state: &State| {
            let nodes = state.tables().nodes.iter();
            nodes.map(|(id, node)| (*id, node.phase.is_ready())).collect::<Vec<_>>()
        };
        let nodes = self.driver.read_linearizable(nodes).await?;
        {
            let mut services = self.lock();
            services.began(nodes, self.hub.connected(), self.now());
        }
        // Dropped with the leadership: whatever is on its way then follows again at the next leader.
        let mut running = JoinSet::new();
        loop {
            let (due, wakes_at) = {
                let mut services = self.lock();
                (services.due(self.now(), self.hub.submissions()), services.wakes_at())
            };
            for task in due {
                running.spawn(Arc::clone(self).work(task));
            }
            tokio::select! {
                () = self.changed.notified() => {}
                () = self.hub.plan_needed() => self.lock().ask_for_plan(self.now()),
                Some(done) = running.join_next() => done.map_err(|_| DriverError::Stopping)??,
                () = self.until(wakes_at) => {}
            }
        }
    }

    async fn until(&self, at: Option<Millis>) {
        match at {
            Some(at) => tokio::time::sleep_until(self.zero + Duration::from_millis(at.0)).await,
            None => std::future::pending().await,
        }
    }

    /// Does a task, and all that follows from it.
    async fn work(self: Arc<Self>, task: Task<Outbound>) -> Result<(), DriverError> {
        let mut tasks = vec![task];
        while let Some(task) = tasks.pop() {
            tasks.extend(self.perform(task).await?);
        }
        Ok(())
    }

    async fn perform(&self, task: Task<Outbound>) -> Result<Vec<Task<Outbound>>, DriverError> {
        match task {
            Task::Confirm => {
                let leads = passed(self.driver.read_linearizable(|_| ()).await)?.is_some();
                return Ok(self.lock().confirmed(leads, self.now()));
            }
            Task::Answer(agent, number) => {
                let body = Some(ToAgent::Heard(wire::Heard { number }));
                // One that takes nothing more is told next time.
                let _ = agent.try_send(Ok(wire::CoordinatorMessage { body }));
            }
            Task::Declare(node) => {
                info!(muster.node.id = %node, "no session within the lease");
                let body = Body::NodeUnreachable(NodeUnreachable { node });
                let is_committed = passed(self.driver.submit(None, body).await)?.is_some();
                return Ok(self.lock().declared(node, is_committed).into_iter().collect());
            }
            Task::Renew(node) => {
                let is_ready =
                    move |state: &State| state.node(node).is_none_or(|node| node.phase.is_ready());
                if !self.driver.read_linearizable(is_ready).await? {
                    self.hub.renew_session(node);
                }
            }
            Task::FindLost(nodes) => {
                let find = move |state: &State| Lost::find(state, &nodes);
                let found = passed(self.driver.read_linearizable(find).await)?;
                return Ok(self.lock().found(found.unwrap_or_default(), self.now()));
            }
            Task::GiveUp(CutOff { node, since, jobs }) => {
                info!(muster.node.id = %node, jobs = jobs.len(), "cut off for so long that its agent has stopped what it ran");
                let body = Body::CutOff(CutOff { node, since, jobs });
                passed(self.driver.submit(None, body).await)?;
            }
            Task::Plan(connected) => {
                let is_done = match passed(self.find_places(connected).await)? {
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
    /// Plans on a snapshot, where nothing else waits, and says why other gangs have to.
    async fn find_places(
        &self,
        connected: BTreeSet<NodeId>,
    ) -> Result<Vec<Placement>, DriverError> {
        let planned = self.driver.render(move |state| {
            let mut view = state.has_waiting().then(|| state.view())?;
            view.retain_usable(&connected);
            Some(plan(&view, &Policy::default(), Clock.now()))
        });
        let Plan { placements, waits } = planned.await?.unwrap_or_default();
        for job in self.waits.replace(waits) {
            self.hub.job_detail_changed(job);
        }
        Ok(placements)
    }

    /// Commits placements, many in one entry; decide() checks each again. One that is refused was overtaken by something that
    /// asked for planning again; one that failed otherwise, as on a full disk, must be asked for: the answer is then no.
    async fn bind(&self, placements: Vec<Placement>) -> Result<bool, DriverError> {
        let mut is_done = true;
        let jobs: Vec<JobId> = placements.iter().map(|placement| placement.job).collect();
        let bodies = placements.into_iter().map(|placement| Body::BindGang(BindGang { placement }));
        for (job, outcome) in jobs.into_iter().zip(self.driver.submit_all(bodies).await) {
            match outcome {
                Err(DriverError::Rejected(reason)) => {
                    debug!(muster.job.id = %job, %reason, "overtaken");
                }
                outcome => is_done &= passed(outcome)?.is_some(),
            }
        }
        Ok(is_done)
    }
}

/// What has come of something that a leader does by itself; nothing when it failed and is to be tried again. An error ends the
/// leadership.
fn passed<T>(outcome: Result<T, DriverError>) -> Result<Option<T>, DriverError> {
    match outcome {
        Ok(value) => Ok(Some(value)),
        Err(error @ (DriverError::Stopping | DriverError::NotLeader { .. })) => Err(error),
        Err(error) => {
            warn!(%error, "something that a leader does by itself has failed; trying again");
            Ok(None)
        }
    }
}
