//! Relays exec streams: between the coordinator and the shims that start the programs, and between
//! this node's ranks and the coordinator (`muster rsh`).
//!
//! The protocol is defined in `muster/v1/exec.proto`; the agent only forwards its messages. When a
//! connection breaks, the client reconnects and the shim resumes the stream.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use muster_model::Uid;
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_output::Body;
use muster_proto::v1::{call_input, call_output};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::frame::{Frames, encode};
use muster_shim::machine::socket;
use muster_shim::{AGENT_SOCKET, BINARY_VARIABLE};
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Code, Response, Status};
use tracing::warn;

use super::calls::{CHANNEL_CAPACITY, Inputs, Responder};
use super::convert;
use super::link::{Link, explain};
use crate::runtime::Runtime;

/// The directory of the ranks' socket. It contains nothing else because it is mounted into
/// containers.
pub(super) const RANKS_DIRECTORY: &str = "ranks";
const RANKS_SOCKET: &str = "agent.sock";

/// How long the coordinator may keep sending after the local socket has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RANK_CONNECTIONS: usize = 1_024;

const PROGRAM: TaskKind = TaskKind { name: "program", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const LISTENER: TaskKind = TaskKind { name: "ranks", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Returns the environment variables with which ranks find their agent.
pub(super) fn variables(data: &Path) -> Vec<(String, String)> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let mut variables =
        vec![(AGENT_SOCKET.to_owned(), text(&data.join(RANKS_DIRECTORY).join(RANKS_SOCKET)))];
    variables.extend(std::env::current_exe().map(|file| (BINARY_VARIABLE.to_owned(), text(&file))));
    variables
}

/// Connects to the shim of a replica that runs on this node.
pub(super) fn connect_to_shim(
    runtime: &dyn Runtime,
    replica: Option<wire::ReplicaRef>,
) -> io::Result<UnixStream> {
    let socket = match convert::replica(replica) {
        Some((id, fence)) => runtime.connect_exec(id, fence).and_then(into_async),
        None => Err(io::ErrorKind::NotFound.into()),
    };
    socket.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("the replica does not run on this node any more ({error})"),
        )
    })
}

/// Connects a caller to a shim. If `shim` is an error, the caller gets it.
pub(super) async fn serve(shim: io::Result<UnixStream>, responder: Responder) {
    let (sender, outputs) = mpsc::channel(CHANNEL_CAPACITY);
    let inputs = responder.respond(ReceiverStream::new(outputs).map(call_output::Body::Exec));
    match shim {
        Ok(shim) => {
            let inputs = async { inputs.await.map(|inputs| Response::new(exec_inputs(inputs))) };
            // Errors from the coordinator are not forwarded to the shim.
            let _ = relay(shim, Frames::default(), sender, inputs, |_| true, |_| None).await;
        }
        Err(error) => {
            let _ = sender.try_send(end_message(How::Gone(error.to_string())));
            drop(sender);
            let _ = inputs.await;
        }
    }
}

fn exec_inputs(
    inputs: Inputs,
) -> Pin<Box<dyn Stream<Item = Result<wire::ExecInput, Status>> + Send>> {
    Box::pin(inputs.filter_map(|input| match input {
        Ok(call_input::Body::Exec(input)) => Some(Ok(input)),
        Ok(_) => None,
        Err(status) => Some(Err(status)),
    }))
}

/// Opens the socket on which this node's ranks request programs in other replicas of their gang.
/// The socket is world-writable because containers may run as any user. Other users of the machine
/// cannot reach it because they cannot enter the data directory. If the node isolates users, a
/// caller can speak only for the jobs of its account, which `isolated` knows.
pub(super) fn listen_for_ranks(
    data: &Path,
    link: &Link,
    isolated: Option<Arc<dyn Runtime>>,
    tasks: &Tasks,
) {
    let folder = data.join(RANKS_DIRECTORY);
    let listen = || {
        let allow = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
        allow(data, 0o700)?;
        fs::create_dir_all(&folder)?;
        allow(&folder, 0o755)?;
        let _ = fs::remove_file(folder.join(RANKS_SOCKET));
        let listener = socket::listen(&folder, RANKS_SOCKET)?;
        allow(&folder.join(RANKS_SOCKET), 0o666)?;
        listener.set_nonblocking(true)?;
        UnixListener::from_std(listener)
    };

    let listener = match listen() {
        Ok(listener) => listener,
        Err(error) => {
            warn!(%error, "no socket for ranks: mpirun cannot start ranks in other replicas");
            return;
        }
    };

    let link = link.clone();
    let connection_tasks = tasks.clone();
    let permits = Arc::new(tokio::sync::Semaphore::new(MAX_RANK_CONNECTIONS));
    tasks.spawn(LISTENER, async move {
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return Ok(()) };
            let (stream, _) = listener.accept().await?;
            let mut client = link.client();
            let isolated = isolated.clone();

            let caller = stream.peer_cred().ok().map(|peer| peer.uid());
            connection_tasks.spawn(PROGRAM, async move {
                let _permit = permit;
                let (outbound, inputs) = mpsc::channel(CHANNEL_CAPACITY);
                let response = client.exec_in_peer(ReceiverStream::new(inputs));
                let is_allowed = move |input: &wire::ExecInput| {
                    isolated.as_deref().is_none_or(|runtime| may_send(runtime, caller, input))
                };
                let frames = Frames::default();
                let _ =
                    relay(stream, frames, outbound, response, is_allowed, refusal_message).await;
                Ok::<(), Infallible>(())
            });
        }

        #[expect(unreachable_code, reason = "it names the type of the errors")]
        Ok::<(), io::Error>(())
    });
}

/// Whether the process with the uid `caller` may send this message on the ranks' socket.
fn may_send(runtime: &dyn Runtime, caller: Option<u32>, input: &wire::ExecInput) -> bool {
    let Some(wire::exec_input::Body::Open(open)) = &input.body else { return true };
    let source = open.target.as_ref().and_then(|target| target.from.as_ref());
    let account = source.and_then(|source| runtime.account(&Uid(source.job_uid.clone())));
    caller == Some(0) || account.is_some_and(|account| caller == Some(account.uid))
}

fn into_async(stream: std::os::unix::net::UnixStream) -> io::Result<UnixStream> {
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

fn end_message(how: How) -> wire::ExecOutput {
    wire::ExecOutput { body: Some(Body::End(wire::ExecEnd { how: Some(how) })) }
}

/// Returns the message for a rank whose request the coordinator has refused, or `None` if a retry
/// may succeed.
fn refusal_message(status: &Status) -> Option<wire::ExecOutput> {
    let is_final = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
    );
    is_final.then(|| end_message(How::NotStarted(explain(status))))
}

/// Relays messages between a socket and the coordinator until either side disconnects, or the
/// socket sends a message that is not allowed.
pub(super) async fn relay<In, Out, S>(
    socket: UnixStream,
    mut frames: Frames,
    outbound: mpsc::Sender<Out>,
    response: impl Future<Output = Result<Response<S>, Status>>,
    mut is_allowed: impl FnMut(&Out) -> bool,
    refusal_message: impl Fn(&Status) -> Option<In>,
) -> io::Result<()>
where
    In: Message,
    Out: Message + Default,
    S: Stream<Item = Result<In, Status>> + Unpin,
{
    let (mut read, mut write) = socket.into_split();
    let up = async move {
        let mut chunk = vec![0; 32 << 10];
        loop {
            while let Some(message) = frames.take()? {
                if !is_allowed(&message) || outbound.send(message).await.is_err() {
                    return Ok(());
                }
            }
            match read.read(&mut chunk).await? {
                0 => return Ok(()),
                length => frames.extend(&chunk[..length]),
            }
        }
    };

    let down = async move {
        let result = async {
            let mut inbound = response.await?.into_inner();
            while let Some(message) = inbound.try_next().await? {
                if write.write_all(&encode(&message)).await.is_err() {
                    break;
                }
            }
            Ok::<(), Status>(())
        };
        let result = result.await;
        if let Some(last) = result.err().and_then(|status| refusal_message(&status)) {
            write.write_all(&encode(&last)).await?;
        }
        Ok(())
    };

    let mut up = pin!(up);
    let mut down = pin!(down);
    tokio::select! {
        result = &mut up => {
            let last = tokio::time::timeout(CLOSE_TIMEOUT, down).await;
            result.and(last.unwrap_or(Ok(())))
        }
        result = &mut down => result,
    }
}
