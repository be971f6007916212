//! The agent's main loop.

mod faults;
mod shutdown;
mod startup;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::{
    Action, Deadline, FencingPromise, Heartbeat, LeaseTracker, PULSE_INTERVAL, Replicas, Update,
};
use muster_machine::{self as machine, GpuOffer};
use muster_model::{Fence, Millis, ReplicaId, Topology, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::agent_message::Body as ToCoordinator;
use muster_proto::v1::coordinator_message::Body as FromCoordinator;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::machine::clock::since_boot;
use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior};
use tracing::warn;

use self::faults::Faults;
use super::all_reduce::AllReduces;
use super::calls::Calls;
use super::config::Error as ConfigError;
use super::convert;
use super::enrol;
use super::environments::{Error as ImagesError, MappedImages, gpu_target};
use super::fencing_times::{self, shim_deadlines};
use super::gpus::GpuWatch;
use super::health::InvalidHealthCheck;
use super::identity::Identity;
use super::leader_probe::{self, ProbeReply};
use super::link::{InvalidAddress, Link, LinkEvent};
use super::tunnels::Tunnels;
use super::usage::NodeInspector;
use super::watcher::Watcher;
use super::witness::SharedLeaseTracker;
use crate::runtime::{
    Error as RuntimeError, EventKind, Events, LeaseDeadline, Runtime, RuntimeEvent,
};

const LINK: TaskKind = TaskKind { name: "link", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// Capacity of the channels for link events and probe replies.
const EVENT_CHANNEL_CAPACITY: usize = 64;
/// The number of heartbeats sent per lease period.
const HEARTBEATS_PER_LEASE: u32 = 4;
/// The lease duration until a coordinator sets one.
const INITIAL_LEASE: Duration = Duration::from_secs(10);

/// Why an agent cannot start or continue.
#[derive(Debug, Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The machine's resources cannot be detected.
    #[error(transparent)]
    Machine(#[from] machine::Error),
    /// The list of fatal XIDs is malformed.
    #[error(transparent)]
    Xids(#[from] machine::InvalidXids),
    /// The owner's health check cannot be run.
    #[error(transparent)]
    HealthCheck(#[from] InvalidHealthCheck),
    /// The node's identity for buckets cannot be lent.
    #[error(transparent)]
    BucketIdentity(#[from] crate::bucket_identity::Error),
    /// The runtime cannot be opened.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// Images cannot be mapped.
    #[error(transparent)]
    Images(#[from] ImagesError),
    /// The data directory cannot be created.
    #[error("the data directory {}: {source}", path.display())]
    DataDirectory { path: PathBuf, source: std::io::Error },
    /// The address of the coordinator is malformed.
    #[error(transparent)]
    Coordinator(#[from] InvalidAddress),
    /// The port that was requested for other agents cannot be bound.
    #[error("--witness-port {port} at {ip}: {source}")]
    PeerPort { ip: IpAddr, port: u16, source: std::io::Error },
    /// The store of folders cannot be opened.
    #[error(transparent)]
    Folders(#[from] muster_folders::Error),
    /// The agent cannot obtain its credentials.
    #[error(transparent)]
    Enrol(#[from] enrol::Error),
    /// The agent's identity file cannot be read or written.
    #[error("the agent's identity: {0}")]
    Identity(std::io::Error),
    /// The runtime's event channel has closed.
    #[error("the runtime has stopped sending events")]
    RuntimeGone,
}

/// An agent that is ready to run.
pub struct Agent {
    hello: Arc<Mutex<wire::Hello>>,
    identity: Identity,
    node_name: muster_model::NodeName,
    replicas: Replicas,
    runtime: Arc<dyn Runtime>,
    events: Events,
    link: Link,
    tasks: Tasks,
    calls: Calls,
    tunnels: Tunnels,
    /// The open session, and the time at which its first message was sent.
    session: Option<(mpsc::Sender<wire::AgentMessage>, Millis)>,
    /// Whether the coordinator of this session has sent its `Welcome`.
    is_welcomed: bool,
    /// Notified each time a coordinator has accepted a session.
    connected: Arc<Notify>,
    shutdown: shutdown::Shutdown,
    /// The chunks received so far of an incomplete batch of orders.
    pending_orders: wire::Orders,
    data: PathBuf,
    /// Whether the data directory's file system was almost full at the last check.
    disk_full: bool,
    /// The self-fencing promise that applies once a session is open.
    promise: FencingPromise,
    lease_tracker: SharedLeaseTracker,
    watcher: Option<Watcher>,
    /// The lease deadline that was last sent to each replica's shim.
    leases: BTreeMap<(ReplicaId, Fence), Option<LeaseDeadline>>,
    probe_replies: (mpsc::Sender<ProbeReply>, mpsc::Receiver<ProbeReply>),
    gpus: GpuWatch,
    faults: Faults,
    /// When GPUs were last added or withdrawn.
    capacity_changed_at: Millis,
    /// Whether replicas are isolated from the GPUs of other jobs.
    isolates_gpus: bool,
    sysfs: PathBuf,
    images: Arc<MappedImages>,
    topology: Topology,
    inspector: NodeInspector,
    all_reduces: Arc<AllReduces>,
}

impl Agent {
    /// Returns a future that completes once a coordinator has accepted this node.
    pub fn connected(&self) -> impl Future<Output = ()> + use<> {
        let connected = Arc::clone(&self.connected);
        async move { connected.notified().await }
    }

    /// Runs the main loop until the daemon stops.
    ///
    /// # Errors
    /// When the runtime fails. An unreachable coordinator is not an error.
    pub async fn run(mut self) -> Result<Infallible, Error> {
        let (link_sender, mut link_events) = mpsc::channel(EVENT_CHANNEL_CAPACITY);
        self.apply_initial_health().await;
        self.connect(link_sender);
        let mut heartbeat = tokio::time::interval(self.heartbeat_interval());
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut pulse = tokio::time::interval(Duration::from_millis(PULSE_INTERVAL.0));
        pulse.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                event = self.events.next() => {
                    let event = event.ok_or(Error::RuntimeGone)?;
                    self.handle_runtime_events(event).await;
                }
                event = link_events.recv() => match event {
                    Some(event) => {
                        self.handle_link_event(event).await;
                        let interval = self.heartbeat_interval();
                        if heartbeat.period() != interval {
                            heartbeat = tokio::time::interval_at(Instant::now(), interval);
                            heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
                        }
                    }
                    // The supervisor stops the daemon when the link's task ends.
                    None => std::future::pending().await,
                },
                Some(reply) = self.probe_replies.1.recv() => {
                    let ProbeReply { round, address, answer } = reply;
                    self.lease_tracker().record_answer(round, &address, answer);
                }
                Ok(()) = self.gpus.machine.changed() => {
                    self.apply_health().await;
                    self.offer_gpus();
                }
                Ok(()) = self.faults.changes.changed() => self.apply_health().await,
                () = self.shutdown.requested.notified() => self.begin_shutdown().await,
                _ = heartbeat.tick() => self.send_heartbeat().await,
                _ = pulse.tick(), if self.watcher.is_some() => {
                    if !self.silent_replicas().is_empty() {
                        self.send_heartbeat().await;
                    }
                }
            }

            self.check_shutdown();
            self.update_leases();
            self.tunnels.update(self.replicas.live(), || {
                // An agent that has restarted needs no leader to find the members again.
                self.link
                    .addresses()
                    .into_iter()
                    .chain(self.lease_tracker().members().to_vec())
                    .collect()
            });
        }
    }

    fn connect(&self, events: mpsc::Sender<LinkEvent>) {
        let link = self.link.clone();
        let hello = Arc::clone(&self.hello);
        let known_cluster = self.identity.known_cluster();
        let data = self.data.clone();
        let runtime = Arc::clone(&self.runtime);
        let lease_tracker = Arc::clone(&self.lease_tracker);
        let promise = self.promise;
        self.tasks.spawn(LINK, async move {
            let hello = move || {
                let mut lease_tracker = lease_tracker.lock();
                lease_tracker.announce_promise(promise, since_boot());
                let cluster = known_cluster.lock().clone();
                let highest_account = muster_files::highest_account(&data).unwrap_or_else(|error| {
                    tracing::error!(%error, "a restored cluster may reuse this node's accounts");
                    None
                });
                wire::Hello {
                    cluster: cluster.uid,
                    epoch: Some(cluster.epoch),
                    highest_account,
                    log_jobs: runtime.jobs_with_logs().into_iter().map(|uid| uid.0).collect(),
                    members: lease_tracker.members().to_vec(),
                    ..hello.lock().clone()
                }
            };
            let max_delay = fencing_times::max_reconnect_delay(promise);
            link.run(hello, events, max_delay).await.map(|never| match never {})
        });
    }

    /// Handles an event and all events queued behind it, and sends their reports in one batch.
    async fn handle_runtime_events(&mut self, first: RuntimeEvent) {
        let mut reports = Vec::new();
        let mut next = Some(first);
        while let Some(RuntimeEvent { id, fence, kind }) = next {
            match kind {
                EventKind::State(observation) => {
                    reports.extend(self.observe((id, fence), observation))
                }
                EventKind::Update(update) => {
                    let action = self.replicas.apply_update(id, fence, update);
                    reports.extend(self.perform(action.into_iter().collect()));
                }
                EventKind::Notice { text } => {
                    self.check_after_notice((id, fence));
                    reports.push(convert::notice(id, fence, text));
                }
                EventKind::Progress { text } => {
                    let replica = Some(convert::reference(id, fence));
                    self.send(ToCoordinator::Progress(wire::Progress { replica, text })).await;
                }
            }
            next = self.events.try_next();
        }
        self.report(reports).await;
    }

    async fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up(session, sent) => {
                // A session that began with an outdated capacity is ended at once.
                self.session = (sent > self.capacity_changed_at).then_some((session, sent));
                self.is_welcomed = false;
            }
            LinkEvent::Down => {
                self.session = None;
                self.lease_tracker().end_session();
                self.pending_orders = wire::Orders::default();
                self.calls.close_uploads();
            }
            LinkEvent::Message(message) => match message.body {
                Some(FromCoordinator::Welcome(welcome)) => self.handle_welcome(welcome).await,
                Some(FromCoordinator::Orders(orders)) => self.handle_orders(orders).await,
                Some(FromCoordinator::Call(call)) => self.calls.open(call),
                Some(FromCoordinator::Question(question)) => self.answer(question),
                Some(FromCoordinator::Members(members)) => {
                    self.handle_members(members.addresses).await
                }
                Some(FromCoordinator::Heard(heard)) => {
                    self.lease_tracker().record_heartbeat_reply(heard.number, since_boot());
                }
                Some(FromCoordinator::ForgetJobs(forget)) => {
                    for uid in forget.uids {
                        if forget.keep_files {
                            self.runtime.orphan_files(&Uid(uid));
                        } else {
                            self.runtime.forget_logs(&Uid(uid));
                        }
                    }
                }
                None => warn!("the coordinator sent a message that this version does not know"),
            },
        }
    }

    /// Answers a diagnostic request of the coordinator: an all-reduce round or a node inspection.
    fn answer(&self, question: wire::Question) {
        let Some((session, _)) = self.session.clone() else { return };
        match &question.about {
            Some(wire::question::About::AllReduce(round)) => {
                Arc::clone(&self.all_reduces).answer(question.number, round, session, &self.tasks);
            }
            Some(wire::question::About::ClearFaults(_)) => {
                self.clear_faults(question.number, session)
            }
            _ => self.inspector.answer(question, session, &self.tasks),
        }
    }

    /// Locks the lease tracker.
    fn lease_tracker(&self) -> MutexGuard<'_, LeaseTracker> {
        self.lease_tracker.lock()
    }

    /// A long lease does not slow down heartbeats, because their answers keep watched replicas
    /// alive.
    fn heartbeat_interval(&self) -> Duration {
        let lease = Duration::from_millis(self.lease_tracker().lease().0);
        lease.min(INITIAL_LEASE) / HEARTBEATS_PER_LEASE
    }

    /// Serves the watched replicas, and returns those that are silent.
    fn silent_replicas(&mut self) -> Vec<wire::SilentReplica> {
        let Some(watcher) = &mut self.watcher else { return Vec::new() };
        let has_job = |uid: &Uid| self.replicas.live().any(|(_, _, spec)| spec.job_uid == *uid);
        let silent = watcher.poll(has_job).into_iter().map(|request| wire::SilentReplica {
            replica: Some(convert::reference(request.id, request.fence)),
            node: request.node.0,
        });
        silent.collect()
    }

    async fn send_heartbeat(&mut self) {
        if self.session.is_none() {
            return;
        }
        let Heartbeat { number, hearing, lapses, heard } =
            self.lease_tracker().next_heartbeat(since_boot());
        let is_full = machine::is_disk_full(&self.data, self.disk_full);
        if is_full == Some(true) && !self.disk_full {
            warn!(data = %self.data.display(), "the disk is almost full; this node takes no new \
                jobs until there is room");
        }
        self.disk_full = is_full.unwrap_or(self.disk_full);
        let silent = self.silent_replicas();
        let faults = self.faults.applied.faults_json();
        let beat =
            wire::Heartbeat { number, hearing, lapses, heard, disk_full: is_full, silent, faults };
        self.send(ToCoordinator::Heartbeat(beat)).await;
    }

    /// Adds the GPUs that have become usable since the agent started to the node.
    fn offer_gpus(&mut self) {
        let machine = self.gpus.machine.borrow_and_update().clone();
        self.topology = machine::topology(&machine.gpus, &self.sysfs);
        self.images.set_gpu(gpu_target(&machine));
        self.runtime.offer_gpus(GpuOffer::new(&machine, self.topology.clone(), self.isolates_gpus));
        let mut hello = self.hello.lock();
        hello.capacity = convert::capacity(&machine.capacity);
        for (name, value) in machine.labels {
            hello.labels.entry(name).or_insert(value);
        }
        drop(hello);
        self.withdraw_from_new_offer();
        // End the session, so that the next one announces the GPUs.
        self.session = None;
        self.capacity_changed_at = since_boot();
    }

    /// Probes for a leader if none is reachable, and sends changed lease deadlines to the shims.
    fn update_leases(&mut self) {
        let live: Vec<_> = self.replicas.live().collect();
        let jobs = live.iter().map(|(id, fence, _)| (id.job, self.replicas.witnesses(*id, *fence)));
        let mut lease_tracker = self.lease_tracker.lock();
        let leader_query = lease_tracker.poll(since_boot(), jobs);

        let mut leases = BTreeMap::new();
        for (id, fence, spec) in live {
            let previous = self.leases.get(&(id, fence)).copied();
            let until = match lease_tracker.deadline(id.job) {
                Deadline::Unchanged => match previous {
                    Some(previous) => previous,
                    None => continue,
                },
                Deadline::Never => None,
                Deadline::At(at) => {
                    Some(shim_deadlines(at, &lease_tracker, spec.role.pod.termination_grace))
                }
            };
            if previous != Some(until) {
                self.runtime.lease(id, fence, until);
            }
            leases.insert((id, fence), until);
        }

        drop(lease_tracker);
        self.leases = leases;
        if let Some(leader_query) = leader_query {
            leader_probe::probe_all(
                leader_query,
                self.link.credentials(),
                &self.probe_replies.0,
                &self.tasks,
            );
        }
    }

    /// Stores and acknowledges the member addresses that the coordinator has sent.
    async fn handle_members(&mut self, addresses: Vec<String>) {
        self.link.set_members(addresses.clone());
        if let Err(error) = self.identity.set_members(addresses.clone()) {
            // Do not acknowledge addresses that would be lost in a restart.
            warn!(%error, "the members' addresses could not be stored");
            return;
        }
        self.lease_tracker().set_members(addresses.clone());
        self.send(ToCoordinator::Knows(wire::Knows { members: addresses })).await;
    }

    async fn handle_welcome(&mut self, welcome: wire::Welcome) {
        let lease = Duration::from_millis(welcome.lease_ms.max(100));
        self.is_welcomed = true;
        if let Some((_, sent)) = self.session {
            self.lease_tracker().open_session(lease.into(), self.promise, sent, since_boot());
            if let Err(error) = self.identity.set_promise(self.promise) {
                warn!(%error, "the self-fencing timeout could not be stored");
            }
            self.connected.notify_one();
        }
        self.link.set_members(welcome.members);
        if let Err(error) = self.identity.set_cluster(&welcome.cluster) {
            warn!(%error, "the cluster's name could not be stored");
        }
        if let Err(error) = self.identity.set_node(&self.node_name) {
            warn!(%error, "the node's name could not be stored");
        }
        if let Err(error) = self.identity.raise_epoch(welcome.epoch) {
            warn!(%error, "the cluster's epoch could not be stored");
        }

        // The coordinator matches exits with the faults that it knows, so these come first.
        if !self.faults.applied.findings.is_empty() {
            self.send_heartbeat().await;
        }
        let actions = self.replicas.reports();
        let mut reports = self.perform(actions);
        reports.extend(self.vacate_broken_gpus());
        self.report(reports).await;
        self.send_topology().await;
    }

    async fn send_topology(&mut self) {
        let topology = serde_json::json!(self.topology).to_string();
        self.send(ToCoordinator::Topology(topology.into())).await;
    }

    /// Applies a batch of orders once its last chunk has arrived. Applying a partial batch would
    /// clear the replicas that it does not mention.
    async fn handle_orders(&mut self, orders: wire::Orders) {
        self.pending_orders.full |= orders.full;
        self.pending_orders.orders.extend(orders.orders);
        if orders.more {
            return;
        }
        let orders = std::mem::take(&mut self.pending_orders);
        for order in &orders.orders {
            if let Some((id, fence)) = convert::replica(order.replica)
                && let Ok(training) = serde_json::from_slice(&order.training)
            {
                self.runtime.training(id, fence, training);
            }
        }
        let actions = self
            .replicas
            .apply_orders(orders.full, orders.orders.into_iter().filter_map(convert::order));
        let reports = self.perform(actions);
        self.report(reports).await;
    }

    /// Passes actions to the runtime and returns the reports to send.
    fn perform(&mut self, actions: Vec<Action>) -> Vec<wire::Report> {
        let mut reports = Vec::new();
        for action in actions {
            if !self.shutdown.admit(&action) {
                continue;
            }
            match action {
                Action::Prepare(spec) => self.runtime.prepare(*spec),
                Action::Start(id, fence, context) => self.runtime.start(id, fence, context),
                Action::Stop(id, fence, grace) => self.tunnels.drain_and_stop(id, fence, grace),
                Action::Remove(id, fence) => {
                    self.faults.forget((id, fence));
                    self.runtime.remove(id, fence);
                }
                Action::Report(id, fence, observation) => {
                    reports.extend(self.faults.warning((id, fence), &observation));
                    let report = self.faults.report((id, fence), &observation);
                    reports.extend(convert::with_pins(report, self.runtime.directory(id, fence)));
                }
                Action::Update(id, fence, Update::Serving(true)) => {
                    reports.push(convert::serving(id, fence, &self.runtime.launches(id.job)));
                }
                Action::Update(id, fence, update) => {
                    reports.push(convert::update(id, fence, update));
                }
            }
        }
        reports
    }

    /// Sends reports, but none before the full state, which answers the `Welcome`. Otherwise an
    /// exit could overtake metrics or outputs that the coordinator has missed, and it would ignore
    /// them.
    async fn report(&mut self, reports: Vec<wire::Report>) {
        if self.is_welcomed {
            for batch in convert::batches(reports) {
                self.send(ToCoordinator::Reports(batch)).await;
            }
        }
    }

    /// Sends a message to the coordinator. Without a session the message is dropped, because each
    /// new session starts by sending the full state.
    async fn send(&mut self, body: ToCoordinator) {
        let Some((session, _)) = &self.session else { return };
        if session.send(wire::AgentMessage { body: Some(body) }).await.is_err() {
            self.session = None;
        }
    }
}
