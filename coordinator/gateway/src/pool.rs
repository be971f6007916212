//! The HTTP connections to one replica, or to the gateway of another member.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream;
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::StreamBody;
use hyper::body::{Body as _, Frame, Incoming};
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks, root_cause};
use muster_sessions::{PeerDialer, Tunnel, Tunnels};
use muster_state::ReadyReplica;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::body::{Body, Observer, SMALL_BODY_BYTES, read_failure};
use crate::call::{Call, Purpose, remove_hop_headers};
use crate::refusal::Refusal;
use crate::relay;

/// Requests in flight are finished at shutdown, so their connections are awaited.
const CONNECTION_TASK: TaskKind =
    TaskKind { name: "gateway-upstream", on_stop: OnStop::Wait, on_end: OnEnd::Log };
/// Common servers close idle connections after 5 s, and a request sent at that moment would be
/// lost.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a connection whose response has ended may take to accept the next request.
const REUSE_TIMEOUT: Duration = Duration::from_millis(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The window of an HTTP/2 connection that several clients share. It is so large that streams which
/// are not read do not hold up the others.
pub(crate) const SHARED_WINDOW_BYTES: u32 = 1 << 30;

/// A connection with a replica, or with another member.
pub(crate) type Link = Either<Tunnel, DuplexStream>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Destination {
    Replica {
        replica: ReadyReplica,
        endpoint: String,
        grpc_endpoint: String,
        is_http2: bool,
    },
    /// The `HOST:PORT` of a member.
    Member(String),
}

/// Opens connections.
pub(crate) struct ReplicaDialer {
    pub(crate) tunnels: Tunnels,
    pub(crate) peers: PeerDialer,
    pub(crate) tasks: Tasks,
}

impl ReplicaDialer {
    async fn open(&self, to: &Destination, is_grpc: bool) -> Result<Link, Failure> {
        let open = async {
            let stream: Link = match to {
                Destination::Replica { replica, endpoint, grpc_endpoint, .. } => {
                    let endpoint = if is_grpc { grpc_endpoint } else { endpoint };
                    let tunnel = self.tunnels.open(replica, endpoint).await;
                    Either::Left(tunnel.map_err(|error| Failure::Unsent(error.to_string()))?)
                }
                Destination::Member(address) => {
                    let stream = relay::connect(&self.peers, &self.tasks, address).await;
                    Either::Right(
                        stream.map_err(|status| Failure::Unsent(status.message().into()))?,
                    )
                }
            };
            Ok::<_, Failure>(stream)
        };
        let opened = tokio::time::timeout(CONNECT_TIMEOUT, Box::pin(open)).await;
        opened.unwrap_or_else(|_| Err(Failure::Unsent("the connection timed out".into())))
    }

    fn drive(&self, connection: impl Future<Output = hyper::Result<()>> + Send + 'static) {
        self.tasks.spawn(CONNECTION_TASK, async move {
            if let Err(error) = connection.await {
                debug!(%error, "a connection of the gateway broke");
            }
            Ok::<(), Infallible>(())
        });
    }
}

/// Why there is no response.
pub(crate) enum Failure {
    /// No byte of the request has left the gateway.
    Unsent(String),
    /// The connection broke. The call can be sent again if its body had been read ahead.
    Lost { cause: String, has_body: bool },
    /// The request itself is at fault.
    Refused(Refusal),
}

/// An extension of a response that switches protocols: cancelling it closes the connection.
#[derive(Clone)]
pub(crate) struct Draining(pub(crate) CancellationToken);

pub(crate) struct Pool {
    pub(crate) destination: Destination,
    connections: Mutex<Connections>,
    closed: CancellationToken,
}

#[derive(Default)]
struct Connections {
    /// Connections of HTTP/1.1 without a request, the most recently used last.
    idle: Vec<Idle>,
    http2: Option<http2::SendRequest<Body>>,
    grpc: Option<http2::SendRequest<Body>>,
}

impl Connections {
    fn shared(&mut self, is_grpc: bool) -> &mut Option<http2::SendRequest<Body>> {
        if is_grpc { &mut self.grpc } else { &mut self.http2 }
    }
}

struct Idle {
    sender: http1::SendRequest<Body>,
    since: Instant,
}

/// Returns a connection to its pool when the response has ended.
struct Reuse {
    pool: Arc<Pool>,
    sender: http1::SendRequest<Body>,
}

impl Observer for Reuse {
    fn end(self: Box<Self>) {
        let Self { pool, sender } = *self;
        let mut connections = pool.connections.lock();
        if !pool.closed.is_cancelled() {
            connections.idle.push(Idle { sender, since: Instant::now() });
        }
    }
}

impl Pool {
    /// Creates a pool, which keeps no connections once `stop` is cancelled.
    pub(crate) fn new(destination: Destination, stop: &CancellationToken) -> Arc<Self> {
        Arc::new(Self { destination, connections: Mutex::default(), closed: stop.child_token() })
    }

    /// Closes each connection as soon as it has no request. An agent waits for that before it stops
    /// a replica.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        *self.connections.lock() = Connections::default();
    }

    pub(crate) fn close_expired(&self) {
        self.connections.lock().idle.retain(|idle| idle.since.elapsed() < IDLE_TIMEOUT);
    }

    pub(crate) async fn send(
        self: &Arc<Self>,
        dialer: &ReplicaDialer,
        call: &mut Call,
    ) -> Result<Response<Body>, Failure> {
        let is_http2 = match self.destination {
            Destination::Replica { is_http2, .. } => is_http2,
            // Requests wait in the other member's queue, and one connection holds any number of
            // them.
            Destination::Member(_) => true,
        };

        let has_body = call.body.bytes().is_some();
        if call.is_grpc || is_http2 && !call.is_upgrade() {
            let mut sender = self.shared_connection(dialer, call.is_grpc, !call.was_lost).await?;
            let sent = sender.try_send_request(http2_request(call)).await;
            let response = sent.map_err(|error| failure(error, call, has_body))?;
            return receive(response, call, has_body).await;
        }

        let mut sender = self.exclusive_connection(dialer, !call.was_lost).await?;
        let sent = sender.try_send_request(http1_request(call)).await;
        let response = sent.map_err(|error| failure(error, call, has_body))?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            // This body never ends, so its observers last as long as the upgraded connection.
            let pending = stream::pending::<Result<Frame<Bytes>, Infallible>>();
            let mut response = response.map(|_| Body::streaming(StreamBody::new(pending)));
            response.extensions_mut().insert(Draining(self.closed.child_token()));
            return Ok(response);
        }

        let mut response = receive(response, call, has_body).await?;
        response.body_mut().observe(Box::new(Reuse { pool: Arc::clone(self), sender }));
        Ok(response)
    }

    async fn exclusive_connection(
        &self,
        dialer: &ReplicaDialer,
        may_reuse: bool,
    ) -> Result<http1::SendRequest<Body>, Failure> {
        if !may_reuse {
            self.connections.lock().idle.clear();
        }
        loop {
            let idle = self.connections.lock().idle.pop();
            let Some(Idle { mut sender, since }) = idle else { break };
            if since.elapsed() >= IDLE_TIMEOUT {
                continue;
            }
            if sender.is_ready()
                || matches!(tokio::time::timeout(REUSE_TIMEOUT, sender.ready()).await, Ok(Ok(())))
            {
                return Ok(sender);
            }
        }
        let stream = TokioIo::new(dialer.open(&self.destination, false).await?);
        let (sender, connection) = http1::handshake(stream).await.map_err(unsent)?;
        dialer.drive(connection.with_upgrades());
        Ok(sender)
    }

    async fn shared_connection(
        &self,
        dialer: &ReplicaDialer,
        is_grpc: bool,
        may_reuse: bool,
    ) -> Result<http2::SendRequest<Body>, Failure> {
        let existing = self.connections.lock().shared(is_grpc).clone();
        if let Some(sender) = existing.filter(|sender| may_reuse && !sender.is_closed()) {
            return Ok(sender);
        }
        let stream = TokioIo::new(dialer.open(&self.destination, is_grpc).await?);
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_connection_window_size(SHARED_WINDOW_BYTES)
            .handshake(stream)
            .await
            .map_err(unsent)?;
        dialer.drive(connection);
        let mut connections = self.connections.lock();
        if !self.closed.is_cancelled() {
            *connections.shared(is_grpc) = Some(sender.clone());
        }
        Ok(sender)
    }
}

fn unsent(error: hyper::Error) -> Failure {
    Failure::Unsent(root_cause(&error))
}

/// Builds the request. The call keeps its body if that has been read ahead.
fn http1_request(call: &mut Call) -> Request<Body> {
    let copy = call.body.bytes().cloned().map(Body::complete);
    let mut request = Request::new(copy.unwrap_or_else(|| std::mem::take(&mut call.body)));
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = Uri::from(call.target.clone());
    *request.headers_mut() = call.headers.clone();
    request.headers_mut().entry(header::HOST).or_insert(HeaderValue::from_static("localhost"));
    request
}

fn http2_request(call: &mut Call) -> Request<Body> {
    let mut request = http1_request(call);
    let host = request.headers_mut().remove(header::HOST);
    let authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let uri = Uri::builder()
        .scheme(Scheme::HTTP)
        .authority(authority.unwrap_or_else(|| Authority::from_static("localhost")))
        .path_and_query(call.target.clone());
    *request.uri_mut() = uri.build().unwrap_or_default();
    *request.version_mut() = Version::HTTP_2;
    request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
    request
}

/// Converts a response. A small prediction is received whole, because a call cannot be sent again
/// once the client has the head of its response.
async fn receive(
    response: Response<Incoming>,
    call: &mut Call,
    has_body: bool,
) -> Result<Response<Body>, Failure> {
    // Over HTTP, a response without a length may be a stream that its client wants without delay.
    let length = response.body().size_hint().exact();
    let may_be_small = length.map_or(call.is_grpc, |length| length <= SMALL_BODY_BYTES as u64);
    let mut response = response.map(Body::streaming);
    *response.version_mut() = Version::HTTP_11;
    remove_hop_headers(response.headers_mut());
    if call.purpose == Purpose::Inference
        && may_be_small
        && let Err(error) = response.body_mut().receive_small().await
    {
        call.was_lost = true;
        return Err(Failure::Lost { cause: root_cause(&*error), has_body });
    }
    Ok(response)
}

/// Classifies an error, and gives the call its body back if that was not sent.
fn failure(mut error: TrySendError<Request<Body>>, call: &mut Call, has_body: bool) -> Failure {
    let returned = error.take_message();
    let error = error.into_error();
    match returned {
        Some(request) => {
            call.body = request.into_body();
            unsent(error)
        }
        None if error.is_user() && !has_body => Failure::Refused(read_failure(&error)),
        None => {
            call.was_lost = true;
            Failure::Lost { cause: root_cause(&error), has_body }
        }
    }
}
