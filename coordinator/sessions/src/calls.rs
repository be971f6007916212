//! Calls to agents: logs, files, programs, ports and questions.
//!
//! The coordinator does not dial agents. It announces a call in the agent's session, and the agent
//! opens a new stream, which is passed to the caller unchanged. Nothing is buffered in between, so
//! a slow caller slows only its own call. A question is a request with a small response, which
//! comes back in the session.

mod curves;
mod downloads;
mod exec;
mod forwarded_ports;
mod outputs;
mod questions;
mod step_folders;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use muster_model::NodeId;
use muster_proto::v1 as wire;
use muster_proto::v1::call::Kind;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_proto::v1::{answer, call_input, call_output, question};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, Streaming};
use uuid::Uuid;

pub use self::curves::{CurveDetail, CurvePiece, CurveQuery, CurveSource};
pub use self::downloads::LogReader;
pub use self::exec::{ExecInputs, ExecOutputs, first_input};
pub use self::forwarded_ports::{port_from_member, port_to_member};
pub use self::step_folders::{FolderSurvey, Missing, Whereabouts};
use crate::convert;
use crate::hub::{Hub, Inbox, SessionChanges};
use crate::location::ReplicaLocation;

/// How long an agent may take to open the stream for a program or a port.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The input stream from a caller to a program or a port.
pub type CallInputs = BoxStream<'static, call_input::Body>;

/// The output stream from an agent to a caller. Dropping it cancels a log or a file transfer.
pub type CallOutputs = BoxStream<'static, Result<CallOutput, CallError>>;

/// A request to an agent.
pub enum Call {
    /// Yields [`CallOutput::Lines`].
    Log(wire::LogCall),
    /// Yields the answer to a question about files as [`CallOutput::Data`].
    Files(wire::FilesCall),
    /// Yields the points of curves as [`CallOutput::Data`].
    Points(wire::PointsCall),
    /// Yields the index or parts of a data set as [`CallOutput::Data`].
    DataSet(wire::DataSetRead),
    /// Stores a data set, and yields each encoded reply as [`CallOutput::Data`].
    DataSetUpload { upload: wire::DataSetUpload, inputs: CallInputs },
    /// Runs a program, and yields [`CallOutput::Exec`]. The call ends when `inputs` ends.
    Exec { replica: ReplicaLocation, inputs: CallInputs },
    /// Connects to a TCP port, and yields [`CallOutput::Data`]. The call ends when `inputs` ends.
    Port { replica: ReplicaLocation, port: u32, inputs: CallInputs },
    /// Yields one [`CallOutput::Answer`]. An agent that does not support the question does not
    /// respond.
    Question(question::About),
}

/// A part of an agent's response.
#[derive(Debug, Clone, PartialEq)]
pub enum CallOutput {
    Lines(Vec<wire::LogLine>),
    Data(Bytes),
    Exec(wire::ExecOutput),
    Answer(answer::What),
}

/// Why a call has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("the agent of the replica's node is not connected")]
    NotConnected,
    #[error("the connection to the replica's node was lost")]
    Disconnected,
    /// The agent could not perform the call, and sent this message.
    #[error("{0}")]
    Failed(String),
}

/// The calls that this member makes to agents.
#[derive(derive_more::Debug)]
#[debug("AgentCalls {{ .. }}")]
pub struct AgentCalls {
    hub: Arc<Hub>,
    stop: CancellationToken,
    pending: Mutex<BTreeMap<u64, PendingCall>>,
}

/// A call that depends on its agent's session. A download (a log or files) does so until it ends,
/// and any other call until the agent has responded.
struct PendingCall {
    session: Arc<Inbox<SessionChanges>>,
    is_download: bool,
    /// Taken when the agent responds.
    caller: Option<Caller>,
    /// Ends both streams of a download when the call is removed.
    _close: DropGuard,
}

struct Caller {
    inputs: CallInputs,
    outputs: oneshot::Sender<CallOutputs>,
}

/// Removes a call from the table when it is dropped.
struct Registration {
    calls: Arc<AgentCalls>,
    id: u64,
}

impl AgentCalls {
    /// Creates an empty table. All streams end when `stop` is cancelled.
    pub fn new(hub: Arc<Hub>, stop: CancellationToken) -> Self {
        Self { hub, stop, pending: Mutex::default() }
    }

    /// Calls the agent of a node, and waits until it responds.
    ///
    /// # Errors
    /// If the agent has no session, or the session ends first.
    pub async fn open(
        self: &Arc<Self>,
        node: NodeId,
        call: Call,
    ) -> Result<CallOutputs, CallError> {
        // The id is random, so that no other agent can respond.
        let (id, _) = Uuid::new_v4().as_u64_pair();
        let is_download =
            matches!(call, Call::Log(_) | Call::Files(_) | Call::Points(_) | Call::DataSet(_));
        let is_interactive =
            matches!(call, Call::Exec { .. } | Call::Port { .. } | Call::DataSetUpload { .. });
        let (order, inputs) = call.into_order(id);
        let closed = CancellationToken::new();
        let until_closed =
            || stream::pending().take_until(closed.clone().cancelled_owned()).boxed();
        let inputs = inputs.unwrap_or_else(until_closed);

        let (outputs, response) = oneshot::channel();
        {
            // The lookup happens under the lock, so that `session_ended` cannot miss this call.
            let mut pending = self.pending.lock();
            let session = self.hub.session(node).ok_or(CallError::NotConnected)?;
            session.put(|changes| changes.calls.push(order));
            let caller = Some(Caller { inputs, outputs });
            let _close = closed.clone().drop_guard();
            pending.insert(id, PendingCall { session, is_download, caller, _close });
        }

        let registration = Registration { calls: Arc::clone(self), id };
        let response = if is_interactive {
            timeout(CONNECT_TIMEOUT, response).await.map_err(|_| CallError::NotConnected)?
        } else {
            response.await
        };

        let outputs = response.map_err(|_| CallError::Disconnected)?;
        if !is_download {
            return Ok(outputs);
        }

        let download = stream::unfold(Some((outputs, closed, registration)), |state| async {
            let (mut outputs, closed, registration) = state?;
            match closed.run_until_cancelled(outputs.next()).await {
                Some(output) => Some((output?, Some((outputs, closed, registration)))),
                None => Some((Err(CallError::Disconnected), None)),
            }
        });

        Ok(download.fuse().boxed())
    }

    /// Accepts the stream with which an agent responds to a call, and returns the caller's inputs.
    pub async fn accept(
        &self,
        mut outputs: Streaming<wire::CallOutput>,
    ) -> Result<BoxStream<'static, Result<wire::CallInput, Status>>, Status> {
        let Some(call_output::Body::Call(id)) = first_message(&mut outputs).await?.body else {
            return Err(Status::invalid_argument("the first message must name the call"));
        };
        let bodies = until_error(outputs).filter_map(|output| std::future::ready(output.body));
        let inputs = self.connect(id, decode(bodies))?;
        Ok(inputs.map(|body| Ok(wire::CallInput { body: Some(body) })).boxed())
    }

    /// Hands an agent's outputs to the caller that waits for them, and returns the caller's inputs.
    fn connect(&self, id: u64, outputs: CallOutputs) -> Result<CallInputs, Status> {
        let cancelled = || Status::cancelled("nobody waits for this call any more");
        let caller = self.pending.lock().get_mut(&id).and_then(|call| call.caller.take());
        let caller = caller.ok_or_else(cancelled)?;
        caller.outputs.send(outputs).map_err(|_| cancelled())?;
        Ok(self.until_stop(caller.inputs))
    }

    /// Fails the calls that depend on a session. Programs and ports that are already connected
    /// continue.
    pub fn session_ended(&self, session: &Arc<Inbox<SessionChanges>>) {
        self.pending.lock().retain(|_, call| !Arc::ptr_eq(&call.session, session));
    }

    /// Returns how many logs and files are being read.
    pub fn download_count(&self) -> usize {
        self.pending.lock().values().filter(|call| call.is_download).count()
    }

    /// Ends a stream when this member stops, so that its client reconnects to another member.
    pub fn until_stop<S: Stream + Send + 'static>(&self, stream: S) -> BoxStream<'static, S::Item> {
        stream.take_until(self.stop.clone().cancelled_owned()).boxed()
    }
}

impl Call {
    fn into_order(self, id: u64) -> (ToAgent, Option<CallInputs>) {
        let (kind, inputs) = match self {
            Self::Log(log) => (Kind::Log(log), None),
            Self::Files(files) => (Kind::Files(files), None),
            Self::Points(points) => (Kind::Points(points), None),
            Self::DataSet(read) => (Kind::DataSet(read), None),
            Self::DataSetUpload { upload, inputs } => (Kind::DataSetUpload(upload), Some(inputs)),
            Self::Exec { replica, inputs } => (
                Kind::Exec(wire::ExecCall {
                    replica: Some(convert::reference(replica.id, replica.fence)),
                }),
                Some(inputs),
            ),
            Self::Port { replica, port, inputs } => (
                Kind::Port(wire::PortCall {
                    replica: Some(convert::reference(replica.id, replica.fence)),
                    port,
                }),
                Some(inputs),
            ),
            Self::Question(about) => {
                let question = wire::Question { number: id, about: Some(about) };
                return (ToAgent::Question(question), None);
            }
        };
        (ToAgent::Call(wire::Call { id, kind: Some(kind) }), inputs)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.calls.pending.lock().remove(&self.id);
    }
}

async fn first_message<T: Default>(stream: &mut Streaming<T>) -> Result<T, Status> {
    let first = timeout(CONNECT_TIMEOUT, stream.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("the agent has not named its call"))?;
    Ok(first?.unwrap_or_default())
}

/// The messages of a gRPC stream, up to its end or its first error.
fn until_error<T>(stream: impl Stream<Item = Result<T, Status>>) -> impl Stream<Item = T> {
    tokio_stream::StreamExt::map_while(stream, Result::ok)
}

/// Reads an agent's messages up to `CallEnd`. A stream that ends without it was broken.
fn decode(bodies: impl Stream<Item = call_output::Body> + Send + 'static) -> CallOutputs {
    use call_output::Body;
    let outputs = stream::unfold(Some(bodies.boxed()), |bodies| async {
        let mut bodies = bodies?;
        let output = match bodies.next().await {
            Some(Body::Lines(log)) => CallOutput::Lines(log.lines),
            Some(Body::Data(bytes)) => CallOutput::Data(bytes),
            Some(Body::Exec(output)) => CallOutput::Exec(output),
            Some(Body::End(end)) => return Some((Err(CallError::Failed(end.error?)), None)),
            Some(Body::Call(_)) | None => return Some((Err(CallError::Disconnected), None)),
        };
        Some((Ok(output), Some(bodies)))
    });
    outputs.fuse().boxed()
}
