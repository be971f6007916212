//! Serves HTTP/1.1 and HTTP/2 on the connections of clients, replicas and other members.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use muster_apiserver::{UntrustedOrigin, notebook_peer, notebook_user};
use muster_model::Namespace;
use muster_model::routes::notebook::{GATEWAY_ROUTE, GRPC_API_ROUTE, HTTP_API_ROUTE};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_trust::{Connection, Incoming, Peer};
use tokio::sync::OnceCell;
use tokio_util::either::Either;
use tracing::debug;

use crate::body::{Body, BoxError};
use crate::gateway::Gateway;
use crate::notebook::Credentials;
use crate::pool::{Link, SHARED_WINDOW_BYTES};
use crate::repoll::repoll;

const CONNECTION_TASK: TaskKind =
    TaskKind { name: "gateway-connection", on_stop: OnStop::Wait, on_end: OnEnd::Log };
/// How long a connection may idle. Load balancers commonly keep theirs for 60 s.
const HEADER_TIMEOUT: Duration = Duration::from_secs(75);
const MAX_CONCURRENT_STREAMS: u32 = 1024;
/// Another member sends the requests of all its clients on one connection.
const MAX_RELAYED_STREAMS: u32 = 1 << 16;

/// Who is at the other end of a connection.
pub(crate) enum Client {
    /// A client of the listener, whose requests must be authenticated.
    External {
        peer: Peer,
        /// Whether it is a program of the coordinator's own user, or else why not.
        is_local: OnceCell<Result<(), UntrustedOrigin>>,
        /// Whether it runs as the coordinator's own user, as that user's browser does.
        is_own_socket: OnceCell<bool>,
    },
    /// A replica, which may call only this route.
    Replica { namespace: Namespace, route: String },
    /// A program in a notebook, which may call services as that notebook's user.
    Notebook(Peer),
    /// Another member, whose requests name their backends.
    Member,
    /// A browser behind its user's proxy, which may call only notebooks.
    Browser(Credentials),
}

impl Gateway {
    /// Serves the connections of the gateway's listener until the daemon stops.
    pub async fn serve(self: &Arc<Self>, mut incoming: Incoming) {
        let stop = self.dialer.tasks.token();
        while let Some(Some(connection)) = stop.run_until_cancelled(incoming.next()).await {
            let peer = connection.peer().clone();
            self.accept(
                Either::Left(connection),
                Client::External {
                    peer,
                    is_local: OnceCell::new(),
                    is_own_socket: OnceCell::new(),
                },
            );
        }
        self.pools().iter().for_each(|pool| pool.close());
    }

    pub(crate) async fn serve_upstreams(self: &Arc<Self>) -> ! {
        loop {
            let upstream = self.dialer.tunnels.next_upstream().await;
            if [HTTP_API_ROUTE, GRPC_API_ROUTE].contains(&upstream.route.as_str()) {
                // Fails only when the coordinator stops.
                let _ = self.api_connections.send(upstream).await;
                continue;
            }
            let client = if upstream.route == GATEWAY_ROUTE {
                let Some(user) = notebook_user(&self.state(), upstream.job) else { continue };
                let peer = notebook_peer(&user);
                Client::Notebook(Peer { is_tls: false, ..peer })
            } else {
                Client::Replica { namespace: upstream.namespace, route: upstream.route }
            };
            self.accept(Either::Right(Either::Left(upstream.stream)), client);
        }
    }

    pub(crate) fn accept(self: &Arc<Self>, stream: Either<Connection, Link>, client: Client) {
        let served = serve_connection(Arc::clone(self), stream, Arc::new(client));
        self.dialer.tasks.spawn(CONNECTION_TASK, repoll(served));
    }
}

struct Handler {
    gateway: Arc<Gateway>,
    client: Arc<Client>,
}

impl Service<Request<hyper::body::Incoming>> for Handler {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Self::Future {
        crate::request::handle(Arc::clone(&self.gateway), Arc::clone(&self.client), request)
    }
}

async fn serve_connection(
    gateway: Arc<Gateway>,
    stream: Either<Connection, Link>,
    client: Arc<Client>,
) -> Result<(), Infallible> {
    let stop = gateway.dialer.tasks.token().child_token();
    let is_member = matches!(*client, Client::Member);
    let service = Handler { gateway, client };
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(HEADER_TIMEOUT)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS);

    if is_member {
        builder
            .http2()
            .max_concurrent_streams(MAX_RELAYED_STREAMS)
            .max_pending_accept_reset_streams(MAX_RELAYED_STREAMS as usize)
            .initial_connection_window_size(SHARED_WINDOW_BYTES);
    }

    let served = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    let mut served = std::pin::pin!(served);
    if stop.run_until_cancelled(served.as_mut()).await.map(log_error).is_none() {
        served.as_mut().graceful_shutdown();
        log_error(served.await);
    }

    Ok(())
}

fn log_error(ended: Result<(), BoxError>) {
    if let Err(error) = ended {
        debug!(%error, "a connection to the gateway broke");
    }
}
