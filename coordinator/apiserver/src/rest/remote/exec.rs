//! `pods/exec`: a program in a replica.

use std::time::Duration;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::HeaderMap;
use futures_util::FutureExt as _;
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_model::{ReplicaId, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_input::Body as Input;
use muster_proto::v1::exec_output::Body as Output;
use muster_sessions::{
    Call, CallInputs, CallOutputs, ExecInputs, ExecOutputs, ReplicaLocation, first_input,
    port_from_member, port_to_member, running,
};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use uuid::Uuid;

use super::super::answer::{Answer, driver_status};
use super::super::context::{ResourceRequest, RestContext};
use super::super::route::{self, Target};
use super::super::{forward, read, write};
use super::channels;
use super::request::ConnectRequest;
use crate::access::Caller;

/// How many messages may wait for the agent.
const WAITING: usize = 8;
/// Output that has come is told after so many bytes.
const TOLD_EVERY: u64 = 64 << 10;
/// No more input is read while the program has yet to take so much, in bytes.
const WINDOW: u64 = 128 << 10;
/// Clients take a silent connection for a broken one.
const ALIVE: Duration = Duration::from_secs(10);
/// Who vouches for a user names him here; nobody is the owner of the data directory.
const USER: &str = "muster-user-bin";
/// Once for each group of an impersonated user.
const GROUP: &str = "muster-group-bin";

pub(super) async fn serve(
    context: &RestContext,
    wanted: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<Answer, ApiStatus> {
    let upgrade = channels::settle(upgrade)?;
    let ConnectRequest { caller, target, query } = wanted;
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
    Ok(upgrade.on_upgrade(async move |socket| carry(socket, inputs, outputs).await))
}

/// The pod of a path.
pub(super) fn target_of(target: &Target) -> wire::ExecTarget {
    wire::ExecTarget {
        kind: "pods".into(),
        namespace: target.namespace_text().into(),
        name: target.name.clone(),
        ..wire::ExecTarget::default()
    }
}

/// Connects with a program in a pod, wherever the leader is.
async fn connect(
    context: &RestContext,
    caller: &Caller,
    open: wire::ExecOpen,
) -> Result<(mpsc::Sender<wire::ExecInput>, ExecOutputs), ApiStatus> {
    let (inputs, stream) = mpsc::channel(WAITING);
    // It has room.
    let _ = inputs.try_send(wire::ExecInput { body: Some(Input::Open(open.clone())) });
    let stream = Box::pin(ReceiverStream::new(stream));
    let outputs = match forward::leader(context) {
        Some(leader) => at_leader(context, &leader, caller, stream).await,
        None => here(context, caller, &open, stream).await,
    }?;
    Ok((inputs, outputs))
}

/// Connects with a port of a pod, wherever the leader is.
pub(super) async fn connect_port(
    context: &RestContext,
    request: &ConnectRequest,
    port: u32,
    inputs: CallInputs,
) -> Result<CallOutputs, ApiStatus> {
    let target = target_of(&request.target);
    if let Some(leader) = forward::leader(context) {
        let inputs = port_to_member(target, port, inputs);
        return at_leader(context, &leader, &request.caller, inputs).await.map(port_from_member);
    }
    let replica = place(context, &request.caller, &target).await?;
    let outputs = context.calls.open(replica.node, Call::Port { replica, port, inputs }).await;
    outputs.map_err(|error| ApiStatus::unavailable(error.to_string(), 1))
}

/// Lets the leader run it: the agents talk with that one.
async fn at_leader(
    context: &RestContext,
    leader: &str,
    caller: &Caller,
    inputs: ExecInputs,
) -> Result<ExecOutputs, ApiStatus> {
    let away = |why: &dyn std::fmt::Display| {
        ApiStatus::unavailable(format!("the leader at {leader} cannot be reached: {why}"), 1)
    };
    let mut client = context.dial.client(leader).map_err(|error| away(&error))?;
    let mut request = Request::new(inputs);
    if let Caller::User { name, .. } = caller {
        request.metadata_mut().insert_bin(USER, MetadataValue::from_bytes(name.as_bytes()));
    }
    for group in caller.named_groups() {
        request.metadata_mut().append_bin(GROUP, MetadataValue::from_bytes(group.as_bytes()));
    }
    // Without the box, the compiler cannot prove that a future that holds `inputs` is `Send`.
    let answer = client.exec(request).boxed().await.map_err(|status| {
        let reason = match status.code() {
            Code::NotFound => StatusReason::NotFound,
            Code::PermissionDenied => StatusReason::Forbidden,
            Code::InvalidArgument | Code::FailedPrecondition => StatusReason::BadRequest,
            _ => return away(&status.message()),
        };
        ApiStatus::new(reason, status.message())
    })?;
    Ok(context.calls.until_stop(answer.into_inner()))
}

/// Runs a program for a client of another member.
///
/// # Errors
/// When it cannot be run.
pub async fn forwarded_program(
    context: &RestContext,
    request: Request<Streaming<wire::ExecInput>>,
) -> Result<ExecOutputs, Status> {
    let named = request.metadata().get_bin(USER).and_then(|value| value.to_bytes().ok());
    let name = named.map(|name| String::from_utf8_lossy(&name).into_owned());
    let groups: Vec<String> = request
        .metadata()
        .get_all_bin(GROUP)
        .iter()
        .filter_map(|value| String::from_utf8(value.to_bytes().ok()?.into()).ok())
        .collect();
    let caller = context.guard.vouched(&name.unwrap_or_default(), &groups);
    let (open, inputs) = first_input(request.into_inner()).await?;
    here(context, &caller, &open, inputs).await.map_err(|status| {
        let code = match status.reason {
            StatusReason::NotFound => Code::NotFound,
            StatusReason::Forbidden => Code::PermissionDenied,
            StatusReason::BadRequest => Code::InvalidArgument,
            _ => Code::Unavailable,
        };
        Status::new(code, status.message)
    })
}

/// Runs a program in the pod that it names.
async fn here(
    context: &RestContext,
    caller: &Caller,
    open: &wire::ExecOpen,
    inputs: ExecInputs,
) -> Result<ExecOutputs, ApiStatus> {
    let named = open.target.clone().unwrap_or_default();
    let place = place(context, caller, &named).await?;
    let outputs = match open.port {
        0 => context.calls.exec(place, inputs).await,
        port => context.calls.port_for_member(place, port, inputs).await,
    };
    outputs.map_err(|status| ApiStatus::unavailable(status.message(), 1))
}

/// Where a pod runs. Only the leader can say it.
pub(super) async fn place(
    context: &RestContext,
    caller: &Caller,
    named: &wire::ExecTarget,
) -> Result<ReplicaLocation, ApiStatus> {
    let path = ["namespaces", &named.namespace, "pods", &named.name];
    let target = route::target("", "v1", &path)?;
    let asked = ResourceRequest {
        caller: caller.clone(),
        target,
        query: Query::default(),
        headers: HeaderMap::new(),
        bytes: Vec::new(),
    };
    let entry = read::entry(context, &asked).await?;
    let uid = Uid(write::uid(&entry.object).to_owned());
    let replica = entry.replica;
    let place = context.driver.read_linearizable(move |state| {
        // A job that is a pod has one replica.
        let alone =
            || Some(ReplicaId { job: state.job_by_uid(&uid)?, rank: muster_model::Rank(0) });
        replica.or_else(alone).map(|id| running(state, id))
    });
    let place = place.await.map_err(|error| driver_status(&error))?;
    let place = place.ok_or_else(|| ApiStatus::bad_request("the pod is gone"))?;
    place.map_err(|error| ApiStatus::bad_request(error.to_string()))
}

/// Carries everything between the client and the program.
async fn carry(
    mut socket: WebSocket,
    inputs: mpsc::Sender<wire::ExecInput>,
    mut outputs: ExecOutputs,
) {
    let mut alive = tokio::time::interval(ALIVE);
    let mut received = wire::ExecReceived::default();
    let (mut told, mut given, mut taken) = (0, 0, 0);
    let how = loop {
        let answer = tokio::select! {
            output = outputs.next() => match output.and_then(Result::ok).and_then(|one| one.body) {
                Some(Output::Stdout(bytes)) => {
                    received.stdout += bytes.len() as u64;
                    Some(channels::output(channels::STDOUT, &bytes))
                }
                Some(Output::Stderr(bytes)) => {
                    received.stderr += bytes.len() as u64;
                    Some(channels::output(channels::STDERR, &bytes))
                }
                Some(Output::StdinTaken(upto)) => {
                    taken = upto;
                    None
                }
                Some(Output::Opened(_) | Output::Stream(_)) => None,
                Some(Output::End(end)) => break end.how.unwrap_or(How::Code(0)),
                None => break How::Gone("the connection with the program broke".into()),
            },
            said = socket.recv(), if given - taken < WINDOW => {
                let Some(Ok(said)) = said else { return };
                if let Some(input) = channels::input(said) {
                    if let Input::Stdin(bytes) = &input {
                        given += bytes.len() as u64;
                    }
                    if inputs.send(wire::ExecInput { body: Some(input) }).await.is_err() {
                        break How::Gone("the program's agent has gone away".into());
                    }
                }
                None
            }
            _ = alive.tick() => Some(Message::Pong(Vec::new().into())),
        };
        if let Some(answer) = answer
            && socket.send(answer).await.is_err()
        {
            return;
        }
        let all = received.stdout + received.stderr;
        if all - told >= TOLD_EVERY {
            told = all;
            let _ = inputs.send(wire::ExecInput { body: Some(Input::Received(received)) }).await;
        }
    };
    let last = wire::ExecReceived { end: true, ..received };
    let _ = inputs.send(wire::ExecInput { body: Some(Input::Received(last)) }).await;
    channels::end(socket, &how).await;
}
