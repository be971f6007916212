//! `pods/exec`, which runs a command in a replica.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::HeaderMap;
use futures_util::{FutureExt as _, StreamExt as _};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_kinds::notebooks::NOTEBOOKS;
use muster_kinds::tensorboards::TENSORBOARDS;
use muster_model::{JobId, ObjectMeta, ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_input::Body as Input;
use muster_proto::v1::exec_output::Body as Output;
use muster_sessions::{
    Call, CallInputs, CallOutputs, ExecInputs, ExecOutputs, ReplicaLocation, first_input,
    locate_running, port_from_member, port_to_member,
};
use muster_state::{Owned, State};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use uuid::Uuid;

use super::super::context::{ResourceRequest, RestContext};
use super::super::response::{HttpResponse, driver_status};
use super::super::route::{self, Target};
use super::super::{forward, read};
use super::channels;
use super::request::ConnectRequest;
use crate::access::{Caller, require_entry, until_ended};

/// Number of input messages buffered for the agent.
const CHANNEL_CAPACITY: usize = 8;
/// Received output is acknowledged after this many bytes.
const ACK_INTERVAL_BYTES: u64 = 64 << 10;
/// Input is not read while this many bytes have not been consumed by the process.
const STDIN_WINDOW_BYTES: u64 = 128 << 10;
/// Interval between pongs. Clients treat a silent connection as broken.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// The metadata key with the user of a forwarded call. Without it, the caller is the owner of the
/// data directory.
const USER_KEY: &str = "muster-user-bin";
/// The metadata key that is repeated for each group of an impersonated user.
const GROUP_KEY: &str = "muster-group-bin";

pub(super) async fn serve(
    context: &RestContext,
    request: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<HttpResponse, ApiStatus> {
    let upgrade = channels::negotiate(upgrade)?;
    let ConnectRequest { caller, target, query } = request;
    let command: Vec<String> = query.all("command").map(ToOwned::to_owned).collect();
    if command.is_empty() {
        return Err(ApiStatus::bad_request(
            "you must specify at least one command for the container",
        ));
    }
    let open = wire::ExecOpen {
        id: Uuid::new_v4().to_string(),
        target: Some(target_of(&target)),
        container: query.get("container").unwrap_or_default().into(),
        command,
        stdin: query.flag("stdin"),
        tty: query.flag("tty"),
        ..wire::ExecOpen::default()
    };
    let (inputs, outputs) = connect(context, &caller, open).await?;
    let ended = context.guard.ended(&caller);
    Ok(upgrade.on_upgrade(move |socket| until_ended(ended, relay(socket, inputs, outputs))))
}

/// Returns the exec target for the pod that a path names.
pub(super) fn target_of(target: &Target) -> wire::ExecTarget {
    wire::ExecTarget {
        kind: "pods".into(),
        namespace: target.namespace_text().into(),
        name: target.name.clone(),
        ..wire::ExecTarget::default()
    }
}

/// Starts a process in a pod, through the leader if this member is a follower.
async fn connect(
    context: &RestContext,
    caller: &Caller,
    open: wire::ExecOpen,
) -> Result<(mpsc::Sender<wire::ExecInput>, ExecOutputs), ApiStatus> {
    let (inputs, stream) = mpsc::channel(CHANNEL_CAPACITY);
    // The new channel has capacity, so this cannot fail.
    let _ = inputs.try_send(wire::ExecInput { body: Some(Input::Open(open.clone())) });
    let stream = Box::pin(ReceiverStream::new(stream));
    let outputs = match forward::leader(context) {
        Some(leader) => connect_via_leader(context, &leader, caller, stream).await,
        None => connect_locally(context, caller, &open, stream).await,
    }?;
    Ok((inputs, outputs))
}

/// Connects to a port of a pod, through the leader if this member is a follower.
pub(super) async fn connect_port(
    context: &RestContext,
    request: &ConnectRequest,
    port: u32,
    inputs: CallInputs,
) -> Result<CallOutputs, ApiStatus> {
    let target = target_of(&request.target);
    if let Some(leader) = forward::leader(context) {
        let inputs = port_to_member(target, port, inputs);
        return connect_via_leader(context, &leader, &request.caller, inputs)
            .await
            .map(port_from_member);
    }
    let replica = locate_pod(context, &request.caller, &target).await?;
    require_port_access(context, &request.caller, &replica)?;
    let outputs = context.calls.open(replica.node, Call::Port { replica, port, inputs }).await;
    outputs.map_err(|error| ApiStatus::unavailable(error.to_string(), 1))
}

/// Forwards a call to the leader, which holds the connections to the agents.
async fn connect_via_leader(
    context: &RestContext,
    leader: &str,
    caller: &Caller,
    inputs: ExecInputs,
) -> Result<ExecOutputs, ApiStatus> {
    let unreachable = |reason: &dyn std::fmt::Display| {
        ApiStatus::unavailable(format!("the leader at {leader} cannot be reached: {reason}"), 1)
    };
    let mut client = context.dial.client(leader).map_err(|error| unreachable(&error))?;
    let mut request = Request::new(inputs);
    if let Some(name) = caller.forwarded_name().filter(|name| !name.is_empty()) {
        request.metadata_mut().insert_bin(USER_KEY, MetadataValue::from_bytes(name.as_bytes()));
    }
    for group in caller.impersonated_groups() {
        request.metadata_mut().append_bin(GROUP_KEY, MetadataValue::from_bytes(group.as_bytes()));
    }
    // Without the box, the compiler cannot prove that a future that holds `inputs` is `Send`.
    let response = client.exec(request).boxed().await.map_err(|status| {
        let reason = match status.code() {
            Code::NotFound => StatusReason::NotFound,
            Code::PermissionDenied => StatusReason::Forbidden,
            Code::InvalidArgument | Code::FailedPrecondition => StatusReason::BadRequest,
            _ => return unreachable(&status.message()),
        };
        ApiStatus::new(reason, status.message())
    })?;
    Ok(context.calls.until_stop(response.into_inner()))
}

/// Handles an exec call that another member forwarded.
///
/// # Errors
/// When the pod is not running or its agent cannot be reached.
pub async fn serve_forwarded_exec(
    context: &RestContext,
    request: Request<Streaming<wire::ExecInput>>,
) -> Result<ExecOutputs, Status> {
    let user = request.metadata().get_bin(USER_KEY).and_then(|value| value.to_bytes().ok());
    let name = user.map(|name| String::from_utf8_lossy(&name).into_owned());
    let groups: Vec<String> = request
        .metadata()
        .get_all_bin(GROUP_KEY)
        .iter()
        .filter_map(|value| String::from_utf8(value.to_bytes().ok()?.into()).ok())
        .collect();
    let caller = context.guard.forwarded_caller(&name.unwrap_or_default(), &groups);
    let (open, inputs) = first_input(request.into_inner()).await?;
    let inputs = inputs.take_until(context.guard.ended(&caller)).boxed();
    let outputs = connect_locally(context, &caller, &open, inputs).await.map_err(|status| {
        let code = match status.reason {
            StatusReason::NotFound => Code::NotFound,
            StatusReason::Forbidden => Code::PermissionDenied,
            StatusReason::BadRequest => Code::InvalidArgument,
            _ => Code::Unavailable,
        };
        Status::new(code, status.message)
    })?;
    Ok(outputs.take_until(context.guard.ended(&caller)).boxed())
}

/// Starts a process or connects to a port through this member's connection to the agent.
async fn connect_locally(
    context: &RestContext,
    caller: &Caller,
    open: &wire::ExecOpen,
    inputs: ExecInputs,
) -> Result<ExecOutputs, ApiStatus> {
    let exec_target = open.target.clone().unwrap_or_default();
    let location = locate_pod(context, caller, &exec_target).await?;
    let outputs = match open.port {
        0 => {
            require_account(context, caller, &location)?;
            context.calls.exec(location, inputs).await
        }
        port => {
            require_port_access(context, caller, &location)?;
            context.calls.port_for_member(location, port, inputs).await
        }
    };
    outputs.map_err(|status| ApiStatus::unavailable(status.message(), 1))
}

/// Treats the ports of a notebook or a Tensorboard like `exec`, because their servers run programs
/// or read files for their clients.
fn require_port_access(
    context: &RestContext,
    caller: &Caller,
    location: &ReplicaLocation,
) -> Result<(), ApiStatus> {
    if serves_its_account(&context.driver.applied(), location.id.job) {
        return require_account(context, caller, location);
    }
    Ok(())
}

fn serves_its_account(state: &State, job: JobId) -> bool {
    let mut owners =
        state.owners_of(&Owned::Job(job)).iter().filter_map(|uid| state.object_by_uid(uid));
    owners.any(|key| key.resource == NOTEBOOKS || key.resource == TENSORBOARDS)
}

/// Requires that the caller may run programs as the Unix account of a replica.
pub(super) fn require_account(
    context: &RestContext,
    caller: &Caller,
    location: &ReplicaLocation,
) -> Result<(), ApiStatus> {
    let state = context.driver.applied();
    let job =
        state.job(location.id.job).ok_or_else(|| ApiStatus::bad_request("the pod is gone"))?;
    require_entry(caller, &state, job)
        .map_err(|status| ApiStatus::new(StatusReason::Forbidden, status.message()))
}

/// Finds where a pod is running. This works only on the leader.
pub(super) async fn locate_pod(
    context: &RestContext,
    caller: &Caller,
    exec_target: &wire::ExecTarget,
) -> Result<ReplicaLocation, ApiStatus> {
    let path = ["namespaces", &exec_target.namespace, "pods", &exec_target.name];
    let target = route::target("", "v1", &path)?;
    let request = ResourceRequest {
        caller: caller.clone(),
        target,
        query: Query::default(),
        headers: HeaderMap::new(),
        bytes: Vec::new(),
    };
    let entry = read::target_entry(context, &request).await?;
    let uid = Uid(entry.object.uid().to_owned());
    let replica = entry.replica;
    let location = context.driver.read_linearizable(move |state| {
        // A standalone pod has exactly one replica.
        let standalone =
            || Some(ReplicaId { job: state.job_by_uid(&uid)?, rank: muster_model::Rank(0) });
        replica.or_else(standalone).map(|id| locate_running(state, id))
    });
    let location = location.await.map_err(|error| driver_status(&error))?;
    let location = location.ok_or_else(|| ApiStatus::bad_request("the pod is gone"))?;
    location.map_err(|error| ApiStatus::bad_request(error.to_string()))
}

/// Relays input and output between the client and the process.
async fn relay(
    mut socket: WebSocket,
    inputs: mpsc::Sender<wire::ExecInput>,
    mut outputs: ExecOutputs,
) {
    let mut keepalive = tokio::time::interval(KEEPALIVE_INTERVAL);
    let mut received = wire::ExecReceived::default();
    let mut acknowledged = 0;
    let mut stdin_sent = 0;

    let mut stdin_consumed = 0;
    let exit = loop {
        let reply = tokio::select! {
            output = outputs.next() => match output.and_then(|output| output.ok()?.body) {
                Some(Output::Stdout(bytes)) => {
                    received.stdout += bytes.len() as u64;
                    Some(channels::output(channels::STDOUT_CHANNEL, &bytes))
                }
                Some(Output::Stderr(bytes)) => {
                    received.stderr += bytes.len() as u64;
                    Some(channels::output(channels::STDERR_CHANNEL, &bytes))
                }
                Some(Output::StdinTaken(upto)) => {
                    stdin_consumed = upto;
                    None
                }
                Some(Output::Opened(_)) => None,
                Some(Output::End(end)) => break end.how.unwrap_or(How::Code(0)),
                None => break How::Gone("the connection with the program broke".into()),
            },
            message = socket.recv(), if stdin_sent - stdin_consumed < STDIN_WINDOW_BYTES => {
                let Some(Ok(message)) = message else { return };
                if let Some(input) = channels::input(message) {
                    if let Input::Stdin(bytes) = &input {
                        stdin_sent += bytes.len() as u64;
                    }
                    if inputs.send(wire::ExecInput { body: Some(input) }).await.is_err() {
                        break How::Gone("the program's agent has gone away".into());
                    }
                }
                None
            }
            _ = keepalive.tick() => Some(Message::Pong(Vec::new().into())),
        };

        if let Some(reply) = reply
            && socket.send(reply).await.is_err()
        {
            return;
        }

        let total = received.stdout + received.stderr;
        if total - acknowledged >= ACK_INTERVAL_BYTES {
            acknowledged = total;
            let _ = inputs.send(wire::ExecInput { body: Some(Input::Received(received)) }).await;
        }
    };

    let last = wire::ExecReceived { end: true, ..received };
    let _ = inputs.send(wire::ExecInput { body: Some(Input::Received(last)) }).await;
    channels::end(socket, &exit).await;
}
