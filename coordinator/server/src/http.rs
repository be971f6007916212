//! The HTTP listener: serves liveness, readiness and metrics, and passes other requests to the
//! HTTP APIs.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use muster_apiserver::PendingReasons;
use muster_driver::Driver;
use muster_service::{OnEnd, OnStop, Readiness, TaskKind, Tasks};
use muster_sessions::{AgentCalls, Hub};
use muster_trust::{Connection, Incoming, Peer};
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;
use tracing::debug;

use crate::metrics::Metrics;
use crate::routes::HttpApis;

const CONNECTION: TaskKind =
    TaskKind { name: "http-connection", on_stop: OnStop::Wait, on_end: OnEnd::Log };
/// Timeout for reading request headers, which also limits how long a connection may idle
/// between requests.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of concurrent requests per connection, as in the Kubernetes API server.
const MAX_CONCURRENT_STREAMS: u32 = 250;

/// The state behind the health and metrics endpoints.
#[derive(Debug, Clone)]
pub(crate) struct HttpContext {
    pub(crate) readiness: Readiness,
    pub(crate) metrics: Metrics,
    pub(crate) driver: Driver,
    pub(crate) hub: Arc<Hub>,
    pub(crate) calls: Arc<AgentCalls>,
    pub(crate) pending_reasons: Arc<PendingReasons>,
}

/// Serves connections until the daemon stops. axum's own server is not used because it has no
/// header timeout.
pub(crate) async fn serve_connections(mut incoming: Incoming, routes: Router, tasks: &Tasks) {
    let stop = tasks.token();
    while let Some(Some(connection)) = stop.run_until_cancelled(incoming.next()).await {
        tasks.spawn(CONNECTION, handle_connection(connection, routes.clone(), stop.clone()));
    }
}

async fn handle_connection(
    connection: Connection,
    routes: Router,
    stop: CancellationToken,
) -> Result<(), Infallible> {
    let peer = ConnectInfo(connection.peer().clone());
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer.clone());
        routes.clone().call(request.map(Body::new))
    });
    if connection.is_http2() {
        let mut http = http2::Builder::new(TokioExecutor::new());
        http.timer(TokioTimer::new())
            .keep_alive_interval(HEADER_TIMEOUT)
            .max_concurrent_streams(MAX_CONCURRENT_STREAMS);
        let served = http.serve_connection(TokioIo::new(connection), service);
        return drive_connection(served, stop, |served| served.graceful_shutdown()).await;
    }
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    let served = http.serve_connection(TokioIo::new(connection), service).with_upgrades();
    drive_connection(served, stop, |served| served.graceful_shutdown()).await
}

/// Drives a connection until it closes. When the daemon stops, the requests in flight are
/// finished first.
async fn drive_connection<C: Future<Output = hyper::Result<()>>>(
    served: C,
    stop: CancellationToken,
    shut_down: impl FnOnce(Pin<&mut C>),
) -> Result<(), Infallible> {
    let mut served = std::pin::pin!(served);
    let ended = tokio::select! {
        ended = &mut served => ended,
        () = stop.cancelled() => {
            shut_down(served.as_mut());
            served.await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "an HTTP connection broke");
    }
    Ok(())
}

/// Builds the router of the HTTP listener.
pub(crate) fn router(context: HttpContext, apis: HttpApis) -> Router {
    let apis = Router::new().fallback(serve_api).with_state(apis);
    Router::new()
        .route("/healthz", get(healthz))
        .route("/livez", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(context)
        .fallback_service(apis)
}

async fn serve_api(
    State(apis): State<HttpApis>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: axum::extract::Request,
) -> impl IntoResponse {
    apis.serve(&peer, request).await
}

async fn healthz() -> &'static str {
    "ok\n"
}

async fn readyz(State(context): State<HttpContext>) -> impl IntoResponse {
    let role = context.driver.role();
    if !context.readiness.is_ready() {
        return (StatusCode::SERVICE_UNAVAILABLE, "starting\n");
    }
    if role.leads || role.leader.is_some() {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "no leader\n")
    }
}

async fn metrics(State(context): State<HttpContext>) -> impl IntoResponse {
    let gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    context.metrics.sessions.set(gauge(context.hub.session_count()));
    context.metrics.watchers.set(gauge(context.hub.watcher_count()));
    context.metrics.log_readers.set(gauge(context.calls.download_count()));
    let pending = context.driver.role().leads.then_some(&*context.pending_reasons);
    let kind =
        [(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")];
    match context.metrics.encode(&context.driver.applied(), pending) {
        Ok(text) => (StatusCode::OK, kind, text),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, kind, error.to_string()),
    }
}
