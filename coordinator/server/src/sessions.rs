//! The `Agents` gRPC service, which runs agent sessions.
//!
//! A session is a long-lived bidirectional stream. The reader submits the agent's reports, and
//! applies backpressure by waiting for each batch to commit. The writer sends orders for the
//! replicas that have changed. When either side ends, or the agent is silent for a whole lease, the
//! session ends and the node's lease starts to expire.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::BoxStream;
use muster_apiserver::{AuthCache, Caller, DISK_PRESSURE, caller, status_of, with_code};
use muster_diagnosis::reports::Reports;
use muster_driver::{Driver, DriverError};
use muster_model::{
    ErrorCode, Millis, NodeId, NodeName, Reason, Release, Taint, TaintChange, TaintEffect, Uid,
};
use muster_proto::v1 as wire;
use muster_proto::v1::agent_message::Body as FromAgent;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::{
    AgentCalls, ExecOutputs, Hub, Inbox, PreparationProgress, SessionChanges, StoreKeys, convert,
};
use muster_state::{Accepted, Body, NodeMembers, NodeTopology, ReportReplicas, State, TaintNode};
use muster_trust::{Issuance, Peer, Subject};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};
use tracing::{Instrument, info, info_span, warn};

use crate::backup::{check_epoch, skip_used_accounts};
use crate::data_sets::relay;
use crate::folders::observed_code;
use crate::grpc::{Chunks, exec_in_peer, parent_folder};
use crate::leader::{Leader, Outbound};
use crate::lighthouses::{self, Lighthouses};
use crate::{findings, node_faults};

/// The number of messages buffered for an agent before the writer waits.
const CHANNEL_CAPACITY: usize = 32;
/// Timeout for an agent's `Hello`.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits the reports in one command, so that the resulting changes fit in a log entry.
const MAX_REPORTS_PER_COMMAND: usize = 1000;
/// Further messages of reports are added to a command until it has this size.
const MAX_MERGED_REPORTS_BYTES: usize = 64 << 10;
/// The approximate maximum size of a message of orders.
const MAX_ORDERS_BYTES: usize = 1 << 20;

const SESSION_TASK: TaskKind =
    TaskKind { name: "agent-session", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The state that all sessions share.
#[derive(Debug, Clone)]
pub(crate) struct SessionContext {
    pub(crate) driver: Driver,
    pub(crate) authorities: AuthCache,
    pub(crate) hub: Arc<Hub>,
    pub(crate) leader: Arc<Leader>,
    pub(crate) preparation: Arc<PreparationProgress>,
    pub(crate) health: Arc<Mutex<Reports>>,
    pub(crate) calls: Arc<AgentCalls>,
    pub(crate) tasks: Tasks,
    /// The cluster's uid: an agent of another cluster is refused.
    pub(crate) cluster: Uid,
    pub(crate) store_keys: Arc<StoreKeys>,
    pub(crate) folders: muster_folders::Store,
}

/// The gRPC service that agents connect to.
#[derive(Debug, Clone)]
pub(crate) struct AgentService {
    context: SessionContext,
    lighthouses: Lighthouses,
    instances: Arc<Mutex<BTreeMap<NodeId, Vec<u8>>>>,
}

impl AgentService {
    pub(crate) fn new(context: SessionContext) -> Self {
        let lighthouses = Lighthouses::new(context.driver.clone(), context.tasks.clone());
        Self { context, lighthouses, instances: Arc::default() }
    }

    /// Validates an agent's `Hello` and registers its node.
    async fn admit(&self, hello: &wire::Hello) -> Result<NodeId, Status> {
        let own_version = env!("CARGO_PKG_VERSION");
        Release::check_peer("the agent", &hello.version).map_err(|error| {
            with_code(Code::FailedPrecondition, ErrorCode::MEMBERS_TOO_OLD, error.to_string())
        })?;
        if hello.protocol != muster_proto::SESSION_PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "this coordinator ({own_version}) speaks session protocol {}, the agent ({}) \
                 speaks {}; install the same minor version on both",
                muster_proto::SESSION_PROTOCOL,
                hello.version,
                hello.protocol
            )));
        }
        if !hello.cluster.is_empty() && hello.cluster != self.context.cluster.0 {
            return Err(Status::failed_precondition(format!(
                "the agent's data directory belongs to cluster {}, this is cluster {}; start it \
                 with an empty --data-dir to let it join",
                hello.cluster, self.context.cluster
            )));
        }
        let name = NodeName::new(hello.node_name.clone())
            .map_err(|error| Status::invalid_argument(format!("node name: {error}")))?;
        check_epoch(&self.context.driver, hello).await?;
        self.reject_duplicate_name(hello, &name).await?;
        skip_used_accounts(&self.context.driver, hello).await?;
        let body = Body::RegisterNode(convert::register(hello, name));
        match self.context.driver.submit(None, body).await {
            Ok(Accepted::Registered(node)) => Ok(node),
            Ok(_) => Err(Status::internal("unexpected result of registering a node")),
            Err(error) => Err(status_of(&error)),
        }
    }

    /// Rejects an agent if a different agent process has a live session under the same node name.
    async fn reject_duplicate_name(
        &self,
        hello: &wire::Hello,
        name: &NodeName,
    ) -> Result<(), Status> {
        let wanted = name.clone();
        let known = self
            .context
            .driver
            .read_linearizable(move |state| {
                let id = state.node_id(wanted.as_str())?;
                Some((id, state.node(id)?.address.clone()))
            })
            .await
            .map_err(|error| status_of(&error))?;
        let Some((node, address)) = known else { return Ok(()) };
        let holder = self.instances().get(&node).cloned();
        match holder {
            Some(holder) if holder != hello.instance => {
                let reason = Reason::NodeNameTaken { node: name.clone(), address };
                Err(status_of(&DriverError::Rejected(reason)))
            }
            _ => Ok(()),
        }
    }

    /// Registers the node again if its lease expired between the registration and the start of the
    /// session. It cannot expire after that.
    async fn ensure_registered(&self, node: NodeId, hello: &wire::Hello) -> Result<(), Status> {
        let is_ready = self
            .context
            .driver
            .read_linearizable(move |state| {
                state.node(node).is_some_and(|node| node.phase.is_ready())
            })
            .await
            .map_err(|error| status_of(&error))?;
        if is_ready {
            return Ok(());
        }
        match self.admit(hello).await? {
            same if same == node => Ok(()),
            other => {
                self.context.leader.registered(other);
                Err(Status::aborted("the node was removed meanwhile; connect again"))
            }
        }
    }

    fn instances(&self) -> parking_lot::MutexGuard<'_, BTreeMap<NodeId, Vec<u8>>> {
        self.instances.lock()
    }

    /// Runs a session until it ends. `certificate` holds the subject and issuance of the agent's
    /// certificate.
    async fn run(
        self,
        node: NodeId,
        certificate: Option<(String, Issuance)>,
        hello: wire::Hello,
        inbound: Streaming<wire::AgentMessage>,
        outbound: Outbound,
    ) -> Result<(), Status> {
        let context = &self.context;
        let (inbox, replaced) = {
            // The lock serializes the starts and ends of a node's sessions, so that the recorded
            // state belongs to the latest one.
            let mut instances = self.instances();
            instances.insert(node, hello.instance.clone());
            let attached = context.hub.attach_session(node);
            context.leader.attached(node);
            attached
        };

        info!(node.name = %hello.node_name, "agent connected");
        let ended = tokio::select! {
            Err(status) = self.ensure_registered(node, &hello) => Err(status),
            ended = run_writer(context, node, &hello, &inbox, &outbound) => {
                ended.map(|never| match never {})
            }
            ended = run_reader(context, node, inbound, &outbound) => ended,
            deposed = context.driver.deposed() => Err(status_of(&deposed)),
            status = wait_until_revoked(context, certificate) => Err(status),
            // The agent may still be using this session if its replacement was a delayed older
            // attempt, so it must be notified.
            Err(_) = replaced => Err(Status::aborted("the node has another session or needs one; \
                connect again")),
        };

        // Detach only if no newer session has taken over the node.
        {
            let mut instances = self.instances();
            if context.hub.detach_session(node, &inbox) {
                instances.remove(&node);
                context.leader.detached(node);
            }
        }

        context.calls.session_ended(&inbox);
        // A killed agent or a network failure is not an error of the coordinator.
        let ended = match ended {
            Err(status) if std::error::Error::source(&status).is_some() => {
                info!(
                    node.name = %hello.node_name,
                    reason = %status.message(),
                    "the agent's connection broke"
                );
                return Ok(());
            }
            ended => ended,
        };

        info!(node.name = %hello.node_name, "agent disconnected");
        if let Err(status) = &ended {
            // Send the reason, so that the agent can log it before it reconnects.
            let _ = outbound.try_send(Err(status.clone()));
        }

        ended
    }
}

#[tonic::async_trait]
impl wire::agents_server::Agents for AgentService {
    type SessionStream = ReceiverStream<Result<wire::CoordinatorMessage, Status>>;
    type ServeCallStream = BoxStream<'static, Result<wire::CallInput, Status>>;
    type GetParentFolderStream = Chunks;
    type RelayDataSetStream = relay::Pieces;
    type ExecInPeerStream = ExecOutputs;
    type LighthouseStream = lighthouses::Replies;

    async fn session(
        &self,
        request: Request<Streaming<wire::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = caller(&request)?;
        let issued = request.extensions().get::<Peer>().map(|peer| peer.issued);
        let mut inbound = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, inbound.message()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("timed out waiting for Hello"))??;
        let Some(FromAgent::Hello(hello)) = first.and_then(|message| message.body) else {
            return Err(Status::invalid_argument("a session starts with Hello"));
        };

        let certificate =
            verify_identity(&caller, &hello)?.map(|subject| (subject, issued.unwrap_or_default()));
        let (outbound, stream) = mpsc::channel(CHANNEL_CAPACITY);
        let (admitted, answer) = oneshot::channel();
        let service = self.clone();

        // Run in a separate task: this call is dropped with its connection, but the registration
        // may still commit.
        let session = async move {
            let node = match service.admit(&hello).await {
                Ok(node) => node,
                Err(status) => {
                    // The caller may already be gone.
                    let _ = admitted.send(Err(status));
                    return Ok(());
                }
            };
            if admitted.send(Ok(())).is_err() {
                service.context.leader.registered(node);
                return Ok(());
            }
            let span = info_span!("session", muster.node.id = %node);
            service.run(node, certificate, hello, inbound, outbound).instrument(span).await
        };
        self.context.tasks.spawn(SESSION_TASK, session.in_current_span());
        answer.await.map_err(|_| status_of(&DriverError::Stopping))??;
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn serve_call(
        &self,
        request: Request<Streaming<wire::CallOutput>>,
    ) -> Result<Response<Self::ServeCallStream>, Status> {
        self.context.calls.accept(request.into_inner()).await.map(Response::new)
    }

    async fn exec_in_peer(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<Self::ExecInPeerStream>, Status> {
        let SessionContext { driver, calls, .. } = &self.context;
        exec_in_peer(driver, calls, request).await.map(Response::new)
    }

    async fn get_parent_folder(
        &self,
        request: Request<wire::ExecSource>,
    ) -> Result<Response<Chunks>, Status> {
        let SessionContext { driver, calls, .. } = &self.context;
        parent_folder(driver, calls, request).await.map(Response::new)
    }

    async fn locate_inputs(
        &self,
        request: Request<wire::LocateInputsRequest>,
    ) -> Result<Response<wire::LocateInputsReply>, Status> {
        let SessionContext { driver, calls, .. } = &self.context;
        crate::artifacts::locate_inputs(driver, calls, request).await.map(Response::new)
    }

    async fn locate_data_set(
        &self,
        request: Request<wire::DataSetId>,
    ) -> Result<Response<wire::DataSetPeers>, Status> {
        let SessionContext { driver, calls, .. } = &self.context;
        let state = driver.snapshot().await.map_err(|error| status_of(&error))?;
        relay::locate(calls, &state, request.get_ref()).await.map(Response::new)
    }

    async fn relay_data_set(
        &self,
        request: Request<wire::DataSetRead>,
    ) -> Result<Response<relay::Pieces>, Status> {
        let SessionContext { driver, calls, .. } = &self.context;
        let state = driver.snapshot().await.map_err(|error| status_of(&error))?;
        relay::read(calls, &state, request.into_inner()).await.map(Response::new)
    }

    async fn lighthouse(
        &self,
        request: Request<Streaming<wire::LighthouseReport>>,
    ) -> Result<Response<Self::LighthouseStream>, Status> {
        self.lighthouses.serve(request).await.map(Response::new)
    }
}

/// Checks that an agent's certificate names the node and agent in its `Hello`. Returns the
/// certificate's subject, or `None` if the caller has no agent certificate.
fn verify_identity(caller: &Caller, hello: &wire::Hello) -> Result<Option<String>, Status> {
    let Caller::Agent { node, agent } = caller else { return Ok(None) };
    if *node == hello.node_name && *agent == hello.agent {
        return Ok(Some(Subject::Agent { node: node.clone(), agent: agent.clone() }.to_string()));
    }
    Err(with_code(
        Code::PermissionDenied,
        ErrorCode::PERMISSION_DENIED,
        format!(
            "the certificate is for node {node}, and the agent says that it is {}; give it the \
             name back with --node-name, or let it join again with --join-token-file and an empty \
             data directory",
            hello.node_name
        ),
    ))
}

/// Waits until the certificate that the session was opened with is revoked.
async fn wait_until_revoked(
    context: &SessionContext,
    certificate: Option<(String, Issuance)>,
) -> Status {
    let Some((subject, issued)) = certificate else { return std::future::pending().await };
    if context.authorities.revoked(&subject, issued).await {
        with_code(
            Code::Unauthenticated,
            ErrorCode::UNAUTHENTICATED,
            format!("the certificate of {subject} was revoked"),
        )
    } else {
        status_of(&DriverError::Stopping)
    }
}

async fn send(outbound: &Outbound, body: ToAgent) -> Result<(), Status> {
    let message = wire::CoordinatorMessage { body: Some(body) };
    outbound.send(Ok(message)).await.map_err(|_| Status::cancelled("the agent is gone"))
}

/// Sends orders, split into messages of about [`MAX_ORDERS_BYTES`].
async fn send_orders(
    outbound: &Outbound,
    full: bool,
    orders: Vec<wire::Order>,
) -> Result<(), Status> {
    let mut batch = wire::Orders { full, ..wire::Orders::default() };
    let mut bytes = 0;
    for order in orders {
        let length = order.encoded_len();
        if bytes > 0 && bytes + length > MAX_ORDERS_BYTES {
            let sent = std::mem::take(&mut batch);
            send(outbound, ToAgent::Orders(wire::Orders { more: true, ..sent })).await?;
            bytes = 0;
        }
        bytes += length;
        batch.orders.push(order);
    }
    send(outbound, ToAgent::Orders(batch)).await
}

/// Sends the agent its `Welcome` and all of its orders, then every later change.
async fn run_writer(
    context: &SessionContext,
    node: NodeId,
    hello: &wire::Hello,
    inbox: &Arc<Inbox<SessionChanges>>,
    outbound: &Outbound,
) -> Result<Infallible, Status> {
    let logs = hello.log_jobs.clone();
    let store_keys = Arc::clone(&context.store_keys);
    let (orders, forgotten) = context
        .driver
        .render(move |state| {
            let gone = |uid: &String| state.job_by_uid(&Uid(uid.clone())).is_none();
            let forgotten: Vec<String> = logs.into_iter().filter(gone).collect();
            let orders = state.orders_for(node);
            (
                orders
                    .into_iter()
                    .map(|order| convert::order_for_agent(state, &store_keys, order))
                    .collect::<Vec<_>>(),
                forgotten,
            )
        })
        .await
        .map_err(|error| status_of(&error))?;

    // The read above has confirmed this member's leadership with a majority, which the agent
    // relies on.
    let epoch = context.driver.read_applied(State::epoch);
    let welcome = wire::Welcome {
        lease_ms: Millis::from(context.leader.lease()).0,
        cluster: context.cluster.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        answers: true,
        accepts_outputs: true,
        epoch,
        members: context.driver.members().borrow().values().cloned().collect(),
    };
    send(outbound, ToAgent::Welcome(welcome)).await?;
    send_orders(outbound, true, orders).await?;

    // After a restore, an unknown job may be newer than the backup.
    let keep_files = epoch > 0;
    if !forgotten.is_empty() {
        let forget = wire::ForgetJobs { uids: forgotten, keep_files };
        send(outbound, ToAgent::ForgetJobs(forget)).await?;
    }

    let mut address_book = context.driver.members();
    address_book.mark_changed();
    loop {
        tokio::select! {
            changes = inbox.take() => send_changes(context, node, changes, outbound).await?,
            changed = address_book.changed() => {
                changed.map_err(|_| status_of(&DriverError::Stopping))?;
                let addresses = address_book.borrow_and_update().values().cloned().collect();
                let members = wire::CoordinatorMembers { addresses };
                send(outbound, ToAgent::Members(members)).await?;
            }
        }
    }
}

/// Sends the changed orders, the deleted jobs and the new calls to the agent.
async fn send_changes(
    context: &SessionContext,
    node: NodeId,
    changes: SessionChanges,
    outbound: &Outbound,
) -> Result<(), Status> {
    let replicas = changes.replicas;
    if !replicas.is_empty() {
        let store_keys = Arc::clone(&context.store_keys);
        let orders = context
            .driver
            .read_linearizable(move |state| {
                let order = |id| match state.order(id) {
                    Some((assigned, ordered)) if assigned == node => {
                        convert::order_for_agent(state, &store_keys, ordered)
                    }
                    // The replica has been deleted or moved to another node.
                    _ => convert::clear(id),
                };
                replicas.into_iter().map(order).collect()
            })
            .await
            .map_err(|error| status_of(&error))?;
        send_orders(outbound, false, orders).await?;
    }

    if !changes.gone.is_empty() {
        let uids = changes.gone.into_iter().map(|uid| uid.0).collect();
        send(outbound, ToAgent::ForgetJobs(wire::ForgetJobs { uids, keep_files: false })).await?;
    }

    for call in changes.calls {
        send(outbound, call).await?;
    }

    Ok(())
}

/// Handles the agent's messages until the stream ends or the agent is silent for a whole lease.
async fn run_reader(
    context: &SessionContext,
    node: NodeId,
    mut inbound: Streaming<wire::AgentMessage>,
    outbound: &Outbound,
) -> Result<(), Status> {
    let mut read_ahead = None;
    loop {
        let next = match read_ahead.take() {
            Some(next) => next,
            None => tokio::time::timeout(context.leader.lease(), inbound.message()).await.map_err(
                |_| Status::deadline_exceeded("the agent sent nothing for a whole lease"),
            )?,
        };

        let Some(message) = next? else { return Ok(()) };
        match message.body {
            Some(FromAgent::Reports(mut reports)) => {
                read_ahead = merge_waiting_reports(&mut reports, &mut inbound);
                submit_reports(context, node, reports).await?;
            }
            Some(FromAgent::Progress(progress)) => {
                if let Some((id, fence)) = convert::replica(progress.replica)
                    && context.preparation.set(id, fence, &progress.text)
                {
                    context.hub.job_detail_changed(id.job);
                }
            }
            Some(FromAgent::Heartbeat(beat)) => {
                let heartbeat = convert::heartbeat(&beat);
                context.leader.record_silence(node, heartbeat, &convert::silent_replicas(&beat));
                context.leader.record_heartbeat(node, heartbeat, outbound.clone());
                node_faults::store(&context.driver, node, &beat.faults).await;
                if let Some(is_full) = beat.disk_full {
                    taint_full_disk(context, node, is_full).await;
                }
            }
            Some(FromAgent::Answer(answer)) => context.calls.accept_answer(answer),
            Some(FromAgent::Knows(knows)) => {
                let body = Body::NodeMembers(NodeMembers { node, members: knows.members });
                context.driver.submit(None, body).await.map_err(|error| status_of(&error))?;
            }
            Some(FromAgent::Topology(json)) => store_topology(context, node, &json).await,
            Some(FromAgent::Hello(_)) => {
                return Err(Status::invalid_argument("Hello may be sent only once"));
            }
            None => warn!("the agent sent something this version does not know"),
        }
    }
}

/// Adds the reports that have arrived meanwhile, so that they need no commit each. Returns what was
/// read after them.
fn merge_waiting_reports(
    merged: &mut wire::Reports,
    inbound: &mut Streaming<wire::AgentMessage>,
) -> Option<Result<Option<wire::AgentMessage>, Status>> {
    let mut bytes = merged.encoded_len();
    loop {
        match inbound.message().now_or_never()? {
            Ok(Some(wire::AgentMessage { body: Some(FromAgent::Reports(more)) }))
                if bytes + more.encoded_len() <= MAX_MERGED_REPORTS_BYTES =>
            {
                bytes += more.encoded_len();
                merged.reports.extend(more.reports);
            }
            other => return Some(other),
        }
    }
}

/// Stores a node's topology. It is only informational, so errors do not end the session.
async fn store_topology(context: &SessionContext, node: NodeId, json: &[u8]) {
    let Ok(topology) = serde_json::from_slice(json) else { return };
    let body = Body::NodeTopology(NodeTopology { node, topology });
    if let Err(error) = context.driver.submit(None, body).await {
        warn!(%error, "a node's topology could not be stored");
    }
}

/// Sets or removes the node's disk-pressure taint to match `is_full`.
async fn taint_full_disk(context: &SessionContext, node: NodeId, is_full: bool) {
    let known = context.driver.read_applied(|state| {
        let node = state.node(node)?;
        let is_tainted = node.taints.iter().any(|node_taint| node_taint.taint.key == DISK_PRESSURE);
        Some((node.name.to_string(), is_tainted))
    });
    let Some((name, _)) = known.filter(|(_, is_tainted)| *is_tainted != is_full) else { return };
    let key = DISK_PRESSURE.to_owned();
    let effect = TaintEffect::NoSchedule;
    let change = if is_full {
        TaintChange::Set(Taint { key, value: String::new(), effect })
    } else {
        TaintChange::Remove { key, effect: Some(effect) }
    };
    let taint = TaintNode { name, changes: vec![change], overwrite: true };
    if let Err(error) = context.driver.submit(None, Body::TaintNode(taint)).await {
        // The next heartbeat triggers a retry.
        warn!(%error, "cannot update a node's disk-pressure taint");
    }
}

async fn submit_reports(
    context: &SessionContext,
    node: NodeId,
    received: wire::Reports,
) -> Result<(), Status> {
    let mut reports = Vec::new();
    let mut bodies = Vec::new();
    for mut report in received.reports {
        bodies.extend(findings::note(&context.health, &context.driver, node, &report));
        let code = observed_code::take(&mut report);
        let Some(mut report) = convert::report(report) else { continue };
        if let Some(code) = code {
            reports.extend(code.store(&context.driver, &context.folders, node, &mut report).await);
        }
        reports.push(report);
    }
    for report in &reports {
        context.preparation.forget(report.id);
    }
    for batch in reports.chunks(MAX_REPORTS_PER_COMMAND) {
        bodies.push(Body::ReportReplicas(ReportReplicas { node, reports: batch.to_vec() }));
    }
    for outcome in context.driver.submit_all(bodies).await {
        outcome.map_err(|error| status_of(&error))?;
    }
    Ok(())
}
