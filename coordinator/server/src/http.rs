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
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::{PendingReasons, RestContext};
use muster_driver::Driver;
use muster_model::AccessRole;
use muster_service::{OnEnd, OnStop, Readiness, TaskKind, Tasks};
use muster_sessions::{AgentCalls, Hub};
use muster_trust::{Connection, DISCOVERY_PATH, Incoming, Peer};
use tokio_util::sync::CancellationToken;
use tower_service::Service as _;
use tracing::debug;

use crate::config::HttpScope;
use crate::discovery::{Discovery, describe};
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
    /// Authenticates the readers of metrics. With `None`, anybody may read them.
    pub(crate) metrics_access: Option<RestContext>,
}

/// Serves connections until the daemon stops. axum's own server is not used because it has no
/// header timeout.
pub(crate) async fn serve_connections(mut incoming: Incoming, routes: Router, tasks: &Tasks) {
    let stop = tasks.token();
    while let Some(Some(connection)) = stop.run_until_cancelled(incoming.next()).await {
        serve_connection(connection, &routes, tasks);
    }
}

/// Serves one connection in a task of its own.
pub(crate) fn serve_connection(connection: Connection, routes: &Router, tasks: &Tasks) {
    tasks.spawn(CONNECTION, handle_connection(connection, routes.clone(), tasks.token().clone()));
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

/// Builds the routes that the HTTP listener and the gRPC listener have in common.
pub(crate) fn api_router(apis: HttpApis, discovery: Discovery) -> Router {
    let apis = Router::new().fallback(serve_api).with_state((apis, discovery.http_scope));
    Router::new().route(DISCOVERY_PATH, get(describe)).with_state(discovery).fallback_service(apis)
}

/// Builds the router of the HTTP listener.
pub(crate) fn router(context: HttpContext, apis: Router) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/livez", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(context)
        .fallback_service(apis)
}

async fn serve_api(
    State((apis, scope)): State<(HttpApis, HttpScope)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: axum::extract::Request,
) -> axum::response::Response {
    if !scope.includes(peer.at.ip()) {
        let message = "this member serves the HTTP APIs only at the address of its --http-listen\n";
        return (StatusCode::FORBIDDEN, message).into_response();
    }

    if let Some(target) = muster_kfp_api::proxied_target(request.uri()) {
        *request.uri_mut() = target;
    }
    apis.serve(&peer, request).await.into_response()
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

async fn metrics(
    State(context): State<HttpContext>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: axum::extract::Request,
) -> axum::response::Response {
    if let Some(access) = &context.metrics_access
        && let Err(refusal) = require_viewer(access, &peer, &request)
    {
        let status = match refusal.reason {
            StatusReason::Unauthorized => StatusCode::UNAUTHORIZED,
            _ => StatusCode::FORBIDDEN,
        };
        return (status, refusal.message).into_response();
    }
    encode_metrics(&context).into_response()
}

fn require_viewer(
    access: &RestContext,
    peer: &Peer,
    request: &axum::extract::Request,
) -> Result<(), ApiStatus> {
    let caller = muster_apiserver::authenticate(access, peer, request)?;
    let allowed = caller.require(AccessRole::Viewer, None, "read metrics");
    allowed.map_err(|status| ApiStatus::new(StatusReason::Forbidden, status.message()))
}

fn encode_metrics(context: &HttpContext) -> impl IntoResponse + use<> {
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
