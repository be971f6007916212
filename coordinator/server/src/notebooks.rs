//! Serves the APIs to the programs in notebooks, and to the steps of pipelines that ask for them.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, Uri, header};
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_apiserver::Caller;
use muster_apiserver::{NOTEBOOK_USER_HEADER, notebook_peer, notebook_user};
use muster_gateway::NotebookLinks;
use muster_model::TokenId;
use muster_model::routes::notebook::GRPC_API_ROUTE;
use muster_proto::v1::NotebookLink;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::{PeerConnection, UpstreamConnection};
use muster_state::State;
use muster_web::NotebookLinker;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;
use tower_service::Service as _;
use tracing::debug;

use crate::routes::HttpApis;

const CONNECTION_TASK: TaskKind =
    TaskKind { name: "notebook-api", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// How long a call waits for an election.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the connections that replicas make to the APIs.
pub(crate) async fn serve_apis(
    apis: HttpApis,
    mut connections: mpsc::Receiver<UpstreamConnection>,
) -> Result<(), Infallible> {
    while let Some(connection) = connections.recv().await {
        let user = apis.context.driver.read_applied(|state| notebook_user(state, connection.job));
        let Some(user) = user else { continue };
        let handler = Handler {
            apis: apis.clone(),
            user,
            namespace: connection.namespace.to_string(),
            is_grpc: connection.route == GRPC_API_ROUTE,
            leader: std::sync::Arc::default(),
        };
        apis.context.tasks.spawn(CONNECTION_TASK, serve_connection(connection, handler));
    }
    Ok(())
}

async fn serve_connection(
    connection: UpstreamConnection,
    handler: Handler,
) -> Result<(), Infallible> {
    let stream = TokioIo::new(connection.stream);
    let served = if handler.is_grpc {
        http2::Builder::new(TokioExecutor::new()).serve_connection(stream, handler).await
    } else {
        http1::Builder::new().serve_connection(stream, handler).with_upgrades().await
    };
    if let Err(error) = served {
        debug!(%error, "a notebook's connection broke");
    }
    Ok(())
}

#[derive(Clone)]
struct Handler {
    apis: HttpApis,
    user: String,
    namespace: String,
    is_grpc: bool,
    /// The address of the last leader, and the connection to it.
    leader: std::sync::Arc<Mutex<Option<(String, PeerConnection)>>>,
}

impl hyper::service::Service<Request<Incoming>> for Handler {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let handler = self.clone();
        Box::pin(async move {
            if !handler.is_grpc {
                return Ok(handler.serve_http(request).await);
            }
            Ok(handler.pass_to_leader(request).await.unwrap_or_else(Status::into_http))
        })
    }
}

impl Handler {
    async fn serve_http(&self, mut request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        let query = request.uri().query().unwrap_or_default();
        let names_namespace = query.split('&').any(|pair| {
            pair.strip_prefix("namespace=").is_some_and(|namespace| !namespace.is_empty())
        });
        // Pipelines' clients name no namespace in some calls, which would mean `default`.
        if muster_kfp_api::is_api_path(path) && !names_namespace {
            let others = query.split('&').filter(|pair| !["", "namespace="].contains(pair));
            let others: String = others.flat_map(|pair| ["&", pair]).collect();
            if let Ok(uri) = Uri::try_from(format!("{path}?namespace={}{others}", self.namespace)) {
                *request.uri_mut() = uri;
            }
        }
        self.apis.serve(&notebook_peer(&self.user), request.map(Body::new)).await
    }

    /// Makes a gRPC call in the notebook's name. The notebook cannot follow a redirect itself.
    async fn pass_to_leader(
        &self,
        mut request: Request<Incoming>,
    ) -> Result<Response<Body>, Status> {
        let unavailable = || Status::unavailable("the coordinator's leader cannot be reached");
        let known =
            tokio::time::timeout(LEADER_TIMEOUT, self.apis.context.driver.leader_known()).await;
        let leader = known.ok().and_then(|role| role.ok()?.leader).ok_or_else(unavailable)?;
        let mut connection = self.connection(leader).ok_or_else(unavailable)?;
        let user = HeaderValue::from_str(&self.user).map_err(|_| unavailable())?;
        request.headers_mut().remove(header::AUTHORIZATION);
        request.headers_mut().insert(NOTEBOOK_USER_HEADER, user);
        let request = request.map(tonic::body::Body::new);
        let ready = std::future::poll_fn(|context| {
            tower_service::Service::<Request<tonic::body::Body>>::poll_ready(
                &mut connection,
                context,
            )
        });
        ready.await.map_err(|_| unavailable())?;
        let mut response = connection.call(request).await.map_err(|_| unavailable())?;
        response.headers_mut().remove("muster-leader");
        Ok(response.map(Body::new))
    }

    fn connection(&self, leader: u64) -> Option<PeerConnection> {
        let address = self.apis.context.driver.members().borrow().get(&leader)?.clone();
        let mut cached = self.leader.lock();
        if cached.as_ref().is_none_or(|(known, _)| *known != address) {
            let connection = self.apis.context.dial.connection(&address).ok()?;
            *cached = Some((address, connection));
        }
        cached.as_ref().map(|(_, connection)| connection.clone())
    }
}

/// Gives the web page the gateway's links.
#[derive(Debug)]
pub(crate) struct PageLinks(pub(crate) NotebookLinks);

impl NotebookLinker for PageLinks {
    fn local_port(&self) -> Option<u16> {
        self.0.local_port()
    }

    fn create(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &str,
        name: &str,
    ) -> Result<NotebookLink, Status> {
        self.0.create(state, caller, namespace, name)
    }

    fn create_for_session(
        &self,
        state: &State,
        caller: &Caller,
        session: &TokenId,
        target: &str,
    ) -> Result<String, Status> {
        self.0.create_for_session(state, caller, session, target)
    }
}
