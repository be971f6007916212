//! Tunnels from this member to the replicas of services. They need no leader.
//!
//! An agent with such replicas keeps a control connection to every member. To open a tunnel, the
//! member names a replica there, and the agent dials back with a connection for just that stream.
//! So agents need not be reachable.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use muster_model::{JobId, Namespace, NodeId};
use muster_proto::v1 as wire;
use muster_proto::v1::tunnel_hello::Purpose;
use muster_state::{ReadyReplica, State};
use muster_trust::Connection;
use muster_trust::tunnel::{self, SILENCE_TIMEOUT};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use uuid::Uuid;

use crate::convert;

/// Half of the connections that the gRPC listener takes, so that tunnels leave room for sessions.
const MAX_TUNNELS: usize = 8_192;
/// How many upstream connections may wait for the gateway.
const UPSTREAM_BACKLOG: usize = 64;

/// Why a tunnel cannot be opened. In each case, nothing has reached the replica.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TunnelError {
    #[error("the replica has no endpoint {0:?}")]
    UnknownEndpoint(String),
    #[error("the agent of the replica's node is not connected")]
    NotConnected,
    #[error("the agent of the replica's node does not answer")]
    Timeout,
    #[error("this member has {MAX_TUNNELS} connections to replicas already")]
    TooMany,
    /// The replica is stopping, or does not accept connections.
    #[error("{0}")]
    Refused(String),
}

/// A connection that a replica has made to one of its upstreams.
#[derive(Debug)]
pub struct UpstreamConnection {
    /// The replica that calls. Its agent vouches for that, and the state confirms that it runs
    /// there.
    pub job: JobId,
    /// The replica's namespace.
    pub namespace: Namespace,
    /// See [`muster_model::service::Upstream::route`].
    pub route: String,
    pub stream: Tunnel,
}

/// A byte stream to a replica. It fails when the replica's node falls silent.
pub struct Tunnel {
    connection: Connection,
    /// One for each direction, because different tasks may poll them.
    silence: [Pin<Box<WaitForCancellationFutureOwned>>; 2],
    _permit: OwnedSemaphorePermit,
}

/// The tunnels of this member. Clones share them.
#[derive(derive_more::Debug, Clone)]
#[debug("Tunnels {{ .. }}")]
pub struct Tunnels(Arc<Shared>);

struct Shared {
    /// An agent that knows this member by several addresses has several connections.
    controls: Mutex<BTreeMap<NodeId, Vec<Arc<Control>>>>,
    permits: Arc<Semaphore>,
    upstream_sender: mpsc::Sender<UpstreamConnection>,
    upstreams: tokio::sync::Mutex<mpsc::Receiver<UpstreamConnection>>,
}

/// The control connection of an agent.
struct Control {
    requests: mpsc::UnboundedSender<wire::TunnelOpen>,
    pending: Mutex<BTreeMap<u64, oneshot::Sender<Result<Connection, TunnelError>>>>,
    silence: CancellationToken,
}

/// Removes a pending request when its caller is done or gone.
struct PendingGuard<'c>(&'c Control, u64);

impl Default for Tunnels {
    fn default() -> Self {
        let (upstream_sender, upstreams) = mpsc::channel(UPSTREAM_BACKLOG);
        Self(Arc::new(Shared {
            controls: Mutex::default(),
            permits: Arc::new(Semaphore::new(MAX_TUNNELS)),
            upstream_sender,
            upstreams: tokio::sync::Mutex::new(upstreams),
        }))
    }
}

impl Tunnels {
    /// Opens a byte stream to an endpoint of a replica.
    pub async fn open(
        &self,
        replica: &ReadyReplica,
        endpoint: &str,
    ) -> Result<Tunnel, TunnelError> {
        let found = replica.endpoints.iter().find(|found| found.name == endpoint);
        let port = found.ok_or_else(|| TunnelError::UnknownEndpoint(endpoint.to_owned()))?.port;
        let control = self.control(replica.node).ok_or(TunnelError::NotConnected)?;
        let permit = self.permit()?;
        let (id, _) = Uuid::new_v4().as_u64_pair();
        let (sender, answer) = oneshot::channel();
        control.pending.lock().insert(id, sender);
        let _guard = PendingGuard(&control, id);
        let replica = Some(convert::reference(replica.id, replica.fence));
        let port = Some(wire::TunnelPort { replica, port: port.into() });
        let sent = control.requests.send(wire::TunnelOpen { id, port });
        sent.map_err(|_| TunnelError::NotConnected)?;
        let answer = timeout(SILENCE_TIMEOUT, answer).await.map_err(|_| TunnelError::Timeout)?;
        let connection = answer.map_err(|_| TunnelError::NotConnected)?;
        Ok(Tunnel::new(connection?, &control, permit))
    }

    /// Waits until a replica connects to one of its upstreams through this member.
    pub async fn next_upstream(&self) -> UpstreamConnection {
        let mut upstreams = self.0.upstreams.lock().await;
        upstreams.recv().await.expect("the sender lives as long as the receiver")
    }

    /// Serves a connection from the authenticated agent of `node`. `state` is the member's applied
    /// state.
    pub async fn accept(
        &self,
        node: NodeId,
        purpose: Purpose,
        mut connection: Connection,
        state: Arc<State>,
    ) {
        let upstream = match &purpose {
            Purpose::Upstream(port) => upstream_route(&state, node, port),
            Purpose::Control(_) | Purpose::Answer(_) => None,
        };
        drop(state);

        match purpose {
            Purpose::Control(_) => self.run_control(node, connection).await,
            Purpose::Answer(id) => {
                let controls = self.0.controls.lock();
                let mut controls = controls.get(&node).into_iter().flatten();
                if let Some(caller) =
                    controls.find_map(|control| control.pending.lock().remove(&id))
                {
                    let _ = caller.send(Ok(connection));
                }
            }
            Purpose::Upstream(_) => {
                // The agent tries another member if this one closes the connection.
                let (Some((job, namespace, route)), Some(control), Ok(permit)) =
                    (upstream, self.control(node), self.permit())
                else {
                    return;
                };
                if tunnel::send(&mut connection, &wire::TunnelResult::default()).await.is_ok() {
                    let stream = Tunnel::new(connection, &control, permit);
                    let upstream = UpstreamConnection { job, namespace, route, stream };
                    let _ = self.0.upstream_sender.send(upstream).await;
                }
            }
        }
    }

    async fn run_control(&self, node: NodeId, connection: Connection) {
        let (requests, outgoing) = mpsc::unbounded_channel();
        let control = Arc::new(Control {
            requests,
            pending: Mutex::default(),
            silence: CancellationToken::new(),
        });
        self.0.controls.lock().entry(node).or_default().push(Arc::clone(&control));
        let error = tunnel::exchange(connection, outgoing, |result: wire::TunnelResult| {
            if let Some(error) = result.error
                && let Some(caller) = control.pending.lock().remove(&result.id)
            {
                let _ = caller.send(Err(TunnelError::Refused(error)));
            }
        });
        // After an orderly close, each tunnel finds out by itself whether the agent is still there.
        if error.await.kind() == io::ErrorKind::TimedOut {
            control.silence.cancel();
        }
        control.pending.lock().clear();
        self.0.controls.lock().retain(|_, controls| {
            controls.retain(|other| !Arc::ptr_eq(other, &control));
            !controls.is_empty()
        });
    }

    fn control(&self, node: NodeId) -> Option<Arc<Control>> {
        self.0.controls.lock().get(&node)?.last().cloned()
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, TunnelError> {
        Arc::clone(&self.0.permits).try_acquire_owned().map_err(|_| TunnelError::TooMany)
    }
}

/// Returns the caller of an upstream and its route, if that replica runs on `node`.
fn upstream_route(
    state: &State,
    node: NodeId,
    port: &wire::TunnelPort,
) -> Option<(JobId, Namespace, String)> {
    let (id, fence) = convert::replica(port.replica)?;
    state.replica(id).filter(|replica| replica.node == node && replica.fence == fence)?;
    let job = state.job(id.job)?;
    let ports = job.gang.roles.first()?.pod.ports()?;
    let mut upstreams = ports.upstreams.iter();
    let upstream = upstreams.find(|upstream| u32::from(upstream.port) == port.port)?;
    Some((id.job, job.key.namespace.clone(), upstream.route.clone()))
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

const READ_DIRECTION: usize = 0;
const WRITE_DIRECTION: usize = 1;

impl Tunnel {
    fn new(connection: Connection, control: &Control, permit: OwnedSemaphorePermit) -> Self {
        // Tokens of its own keep the tunnels of a node from contending for one lock.
        let silence = [READ_DIRECTION, WRITE_DIRECTION]
            .map(|_| Box::pin(control.silence.child_token().cancelled_owned()));
        Self { connection, silence, _permit: permit }
    }

    /// Polls the connection, and fails instead of waiting for a silent node.
    fn poll_direction<T>(
        self: Pin<&mut Self>,
        direction: usize,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut Connection>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let this = self.get_mut();
        match poll(Pin::new(&mut this.connection), context) {
            Poll::Pending => this.silence[direction].as_mut().poll(context).map(|()| {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the replica's node is silent"))
            }),
            ready => ready,
        }
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tunnel").field(&self.connection).finish()
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_direction(READ_DIRECTION, context, |stream, context| {
            stream.poll_read(context, buffer)
        })
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_direction(WRITE_DIRECTION, context, |stream, context| {
            stream.poll_write(context, bytes)
        })
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_direction(WRITE_DIRECTION, context, |stream, context| {
            stream.poll_write_vectored(context, slices)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_direction(WRITE_DIRECTION, context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_direction(WRITE_DIRECTION, context, |stream, context| {
            stream.poll_shutdown(context)
        })
    }
}
