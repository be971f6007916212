//! Programs that somebody runs in replicas: between the coordinator and the shims that start them, and between the ranks of
//! this node and the coordinator (`muster rsh`).
//!
//! What is said is `muster/v1/exec.proto`, and this agent only carries it. When a connection breaks, the client comes back
//! by another one, and the shim knows where it was.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::exec_output::Body;
use muster_proto::v1::{call_input, call_output};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::frame::{Frames, encode};
use muster_shim::machine::socket;
use muster_shim::{AGENT_SOCKET, BINARY};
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

/// The folder has nothing else in it: containers are shown it.
const RANKS: &str = "ranks";
const RANKS_SOCKET: &str = "agent.sock";

/// What one side may still say when the other has said everything.
const LAST_WORDS: Duration = Duration::from_secs(5);
/// How many ranks may talk through this agent at a time.
const MOST: usize = 1_024;

const PROGRAM: TaskKind = TaskKind { name: "program", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const LISTENER: TaskKind = TaskKind { name: "ranks", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Variables by which ranks find their agent.
pub(super) fn variables(data: &Path) -> Vec<(String, String)> {
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let mut variables = vec![(AGENT_SOCKET.to_owned(), text(&data.join(RANKS).join(RANKS_SOCKET)))];
    variables.extend(std::env::current_exe().map(|file| (BINARY.to_owned(), text(&file))));
    variables
}

/// Connects to the shim of a replica that runs on this node.
pub(super) fn shim_of(
    runtime: &dyn Runtime,
    replica: Option<wire::ReplicaRef>,
) -> io::Result<UnixStream> {
    let socket = match convert::replica(replica) {
        Some((id, fence)) => runtime.programs(id, fence).and_then(as_async),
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
            // The shim is not told about errors of the coordinator.
            let _ = carry(shim, Frames::default(), sender, inputs, |_| None).await;
        }
        Err(error) => {
            let _ = sender.try_send(ended(How::Gone(error.to_string())));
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

/// Opens the socket at which ranks of this node ask for programs in other replicas of their gangs. Containers may run as any
/// user, and are shown its folder; others of this machine cannot go into the data directory.
pub(super) fn listen_for_ranks(data: &Path, link: &Link, tasks: &Tasks) {
    let folder = data.join(RANKS);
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
    let (link, inner) = (link.clone(), tasks.clone());
    let room = Arc::new(tokio::sync::Semaphore::new(MOST));
    tasks.spawn(LISTENER, async move {
        loop {
            let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return Ok(()) };
            let (stream, _) = listener.accept().await?;
            let mut client = link.client();
            inner.spawn(PROGRAM, async move {
                let _permit = permit;
                let (outbound, inputs) = mpsc::channel(CHANNEL_CAPACITY);
                let answer = client.exec_in_peer(ReceiverStream::new(inputs));
                let _ = carry(stream, Frames::default(), outbound, answer, refusal).await;
                Ok::<(), Infallible>(())
            });
        }
        #[expect(unreachable_code, reason = "it names the type of the errors")]
        Ok::<(), io::Error>(())
    });
}

fn as_async(stream: std::os::unix::net::UnixStream) -> io::Result<UnixStream> {
    stream.set_nonblocking(true)?;
    UnixStream::from_std(stream)
}

fn ended(how: How) -> wire::ExecOutput {
    wire::ExecOutput { body: Some(Body::End(wire::ExecEnd { how: Some(how) })) }
}

/// What a rank is told when the coordinator refuses; nothing when trying again may help.
fn refusal(status: &Status) -> Option<wire::ExecOutput> {
    let is_final = matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
    );
    is_final.then(|| ended(How::NotStarted(explain(status))))
}

/// Carries messages between a socket and the coordinator until either side is gone.
pub(super) async fn carry<In, Out, S>(
    socket: UnixStream,
    mut frames: Frames,
    outbound: mpsc::Sender<Out>,
    answer: impl Future<Output = Result<Response<S>, Status>>,
    refusal: impl Fn(&Status) -> Option<In>,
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
                if outbound.send(message).await.is_err() {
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
        let ended = async {
            let mut inbound = answer.await?.into_inner();
            while let Some(message) = inbound.try_next().await? {
                if write.write_all(&encode(&message)).await.is_err() {
                    break;
                }
            }
            Ok::<(), Status>(())
        };
        let ended = ended.await;
        if let Some(last) = ended.err().and_then(|status| refusal(&status)) {
            write.write_all(&encode(&last)).await?;
        }
        Ok(())
    };
    let (mut up, mut down) = (pin!(up), pin!(down));
    tokio::select! {
        ended = &mut up => {
            let last = tokio::time::timeout(LAST_WORDS, down).await;
            ended.and(last.unwrap_or(Ok(())))
        }
        ended = &mut down => ended,
    }
}
