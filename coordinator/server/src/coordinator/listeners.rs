//! The coordinator's gRPC and HTTP servers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use muster_apiserver::AccessLayer;
use muster_blobs::BlobService;
use muster_folders::{Arrivals, FolderSource, Store as FolderStore};
use muster_gateway::{GatewayService, Parts as GatewayParts};
use muster_proto::v1::agents_server::AgentsServer;
use muster_proto::v1::blobs_server::BlobsServer;
use muster_proto::v1::folders_server::FoldersServer;
use muster_proto::v1::gateways_server::GatewaysServer;
use muster_proto::v1::members_server::MembersServer;
use muster_proto::v1::models_server::ModelsServer;
use muster_proto::v1::muster_server::MusterServer;
use muster_proto::v1::notebooks_server::NotebooksServer;
use muster_proto::v1::peers_server::PeersServer;
use muster_proto::v1::people_server::PeopleServer;
use muster_proto::v1::sign_in_server::SignInServer;
use muster_proto::v1::trust_server::TrustServer;
use muster_proto::v1::witness_server::WitnessServer;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::{Tunnels, WitnessService};
use muster_trust::{Connection, Identity, Listener, ListenerLimits, SiteCertificates};
use tokio::net::TcpListener;
use tokio_stream::StreamExt as _;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

use super::{Coordinator, Started};
use crate::discovery::Discovery;
use crate::folders::Evictor;
use crate::grpc::{Api, ApiContext, FoldersApi, MembersApi, ModelsApi};
use crate::http::{HttpContext, api_router, router, serve_connection, serve_connections};
use crate::peers::PeerService;
use crate::routes::HttpApis;
use crate::sessions::{AgentService, SessionContext};
use crate::trust::{PeopleApi, TrustApi};
use crate::tunnels::TunnelAcceptor;

const GRPC_TASK: TaskKind =
    TaskKind { name: "grpc", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const HTTP_TASK: TaskKind =
    TaskKind { name: "http", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };

/// The maximum number of concurrent streams per gRPC connection.
const MAX_CONCURRENT_STREAMS: u32 = 1024;
/// How much of an upload may be on its way. It fills a fast link with a long round trip.
const WINDOW_BYTES: u32 = 8 << 20;
/// Frames of the default size of 16 kB cost a system call each.
const FRAME_BYTES: u32 = 256 << 10;

/// The limit for the requests of a sign-in, which anybody may send.
const MAX_SIGN_IN_BYTES: usize = 128 << 10;

/// The services that the listeners expose.
pub(super) struct Apis {
    pub(super) native: ApiContext,
    pub(super) sessions: SessionContext,
    pub(super) peers: PeerService,
    pub(super) http: HttpContext,
    pub(super) rest: HttpApis,
    /// The certificate of the HTTP listener.
    pub(super) https: Identity,
    pub(super) folders: FolderStore,
    pub(super) evictor: Evictor,
    pub(super) arrivals: Arrivals,
    pub(super) tunnels: Tunnels,
    pub(super) gateway: GatewayParts,
}

impl Coordinator {
    /// Spawns the gRPC and HTTP servers.
    pub(super) fn serve(
        self,
        apis: Apis,
        started: &Started,
        tasks: &Tasks,
        driver_stopped: CancellationToken,
    ) {
        let Apis {
            native,
            sessions,
            peers,
            http,
            rest,
            https,
            folders,
            evictor,
            arrivals,
            tunnels,
            gateway,
        } = apis;

        let api_routes = api_router(rest.clone(), self.discovery(started));

        let gateway = self.gateway.start(gateway, &https, &self.site_certificates, &http.metrics);
        let guard = Arc::clone(&rest.context.guard);
        let identity = started.trust.as_ref().map(|trust| trust.identity().clone());

        let driver = started.driver.clone();
        let acceptor = TunnelAcceptor {
            tunnels,
            guard: Arc::clone(&guard),
            driver: driver.clone(),
            tasks: tasks.clone(),
        };

        let limit = muster_proto::MAX_MESSAGE_BYTES;
        let members = MembersApi::new(
            started.driver.clone(),
            native.cluster.clone(),
            peers.disk_status(),
            peers.keys(),
        );
        let trust = TrustApi::new(started.driver.clone(), members.clone(), started.trust.clone());
        let people = PeopleApi {
            driver: started.driver.clone(),
            guard: Arc::clone(&guard),
            ca: trust.pinned_authority(),
            public_url: self.config.public_url.clone(),
        };
        let blobs = BlobService {
            folders: Some(Arc::new(FolderSource::new(folders.clone(), arrivals))),
            ..BlobService::default()
        };

        let models = ModelsApi::new(rest.context.clone(), folders.clone(), evictor.clone());
        let models = ModelsServer::new(models);
        let folders = FoldersServer::new(FoldersApi::new(native.clone(), folders, evictor));
        let native = MusterServer::new(Api::new(native))
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let agents =
            AgentsServer::new(AgentService::new(sessions)).max_decoding_message_size(limit);

        let sign_in = SignInServer::new(rest.sign_in).max_decoding_message_size(MAX_SIGN_IN_BYTES);
        let peers = PeersServer::new(peers)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let server = grpc_server()
            .layer(AccessLayer::new(guard))
            .add_service(native)
            .add_service(rest.web)
            .add_service(folders)
            .add_service(models)
            .add_service(BlobsServer::new(blobs).max_decoding_message_size(limit))
            .add_service(agents)
            .add_service(peers)
            .add_service(GatewaysServer::new(GatewayService(Arc::clone(&gateway))))
            .add_service(NotebooksServer::new(GatewayService(gateway)))
            .add_service(WitnessServer::new(WitnessService(started.driver.clone())))
            .add_service(MembersServer::new(members))
            .add_service(PeopleServer::new(people))
            .add_service(sign_in)
            .add_service(TrustServer::new(trust));

        let is_joining = self.config.join.is_some();
        let metrics = http.metrics.clone();
        let stop = tasks.token().clone();
        let divert_http = divert_http(api_routes.clone(), tasks.clone());
        tasks.spawn(GRPC_TASK, async move {
            // A single member accepts connections only once it leads; until then they wait in the
            // backlog. A member of a larger cluster must accept them at once to take part
            // in elections.
            let id = driver.role().member;
            let is_only_member = driver.members().borrow().keys().all(|member| *member == id);
            if is_only_member && !is_joining && driver.leads().await.is_err() {
                return Ok(());
            }

            let limits = ListenerLimits::grpc_and_http1();
            let listener = match &identity {
                Some(identity) => Listener::tls(self.grpc, identity, limits),
                None => Listener::plain(self.grpc, limits),
            };
            let (incoming, accept_loop) = listener.open();
            metrics.track_listener("grpc", incoming.counts());

            let incoming = acceptor.divert(incoming).filter_map(divert_http);
            tokio::select! {
                served = server.serve_with_incoming_shutdown(incoming, stop.cancelled_owned()) => served,
                never = accept_loop => never,
                () = linger_after(&driver_stopped) => Ok(()),
            }
        });

        serve_http(self.http, https, self.site_certificates, http, api_routes, tasks);
    }

    fn discovery(&self, started: &Started) -> Discovery {
        Discovery {
            public_url: self.config.public_url.clone(),
            public_grpc_url: self.config.public_grpc_url.clone(),
            driver: started.driver.clone(),
            authority: started.trust.as_ref().map(|trust| trust.identity().ca().clone()),
            address: self.address.clone(),
            grpc_port: self.grpc.local_addr().ok().map(|address| address.port()),
            http_scope: self.config.http_scope(),
            gateway: self.gateway.url.clone(),
        }
    }
}

/// Returns a filter that serves the HTTP clients of the gRPC port, and passes on the others. With
/// it, the address of a login also works for kubectl and the SDKs.
fn divert_http(
    routes: Router,
    tasks: Tasks,
) -> impl Fn(io::Result<Connection>) -> Option<io::Result<Connection>> {
    move |connection| match connection {
        Ok(connection) if connection.is_http1_with_tls() => {
            serve_connection(connection, &routes, &tasks);
            None
        }
        other => Some(other),
    }
}

fn serve_http(
    socket: TcpListener,
    https: Identity,
    site: SiteCertificates,
    http: HttpContext,
    api_routes: Router,
    tasks: &Tasks,
) {
    let connections = tasks.clone();
    tasks.spawn(HTTP_TASK, async move {
        // Loopback also accepts plaintext: it cannot be eavesdropped on, and metrics scrapers
        // do not know the certificate authority.
        let listener = if socket.local_addr()?.ip().is_loopback() {
            Listener::tls_or_plain(socket, &https, ListenerLimits::http())
        } else {
            Listener::tls(socket, &https, ListenerLimits::http())
        };
        let (incoming, accept_loop) = listener.with_site_certificates(&site).open();
        http.metrics.track_listener("http", incoming.counts());

        let routes = router(http, api_routes);
        tokio::select! {
            () = serve_connections(incoming, routes, &connections) => Ok::<(), io::Error>(()),
            never = accept_loop => never,
        }
    });
}

/// How long connections stay open after the Raft thread has ended, so that agents and clients learn
/// of it. They are then closed, because they would wait in vain.
const SHUTDOWN_LINGER: Duration = Duration::from_secs(1);

async fn linger_after(driver_stopped: &CancellationToken) {
    driver_stopped.cancelled().await;
    tokio::time::sleep(SHUTDOWN_LINGER).await;
}

fn grpc_server() -> Server {
    Server::builder()
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .http2_keepalive_interval(Some(Duration::from_secs(20)))
        .http2_keepalive_timeout(Some(Duration::from_secs(20)))
}
