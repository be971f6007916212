//! Coordinator startup: binds the sockets, recovers the state, then starts all tasks under
//! a supervisor.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::audit::AuditLog;
use muster_apiserver::{
    AccessLayer, Activity, AuthCache, Feed, Guard, PendingReasons, RestContext, Writer,
};
use muster_blobs::BlobService;
use muster_controllers::Runs;
use muster_driver::{
    AddressBook, Driver, DriverConfig, DriverError, Fatal, Opened, Origin, Outbox, Parts,
};
use muster_folders::{Arrivals, FolderSource, Store as FolderStore};
use muster_gateway::{GatewayService, NotebookLinks, Parts as GatewayParts, Scaler, Traffic};
use muster_model::{MemberId, Uid};
use muster_proto::v1::agents_server::AgentsServer;
use muster_proto::v1::blobs_server::BlobsServer;
use muster_proto::v1::folder_parts_server::FolderPartsServer;
use muster_proto::v1::folders_server::FoldersServer;
use muster_proto::v1::gateways_server::GatewaysServer;
use muster_proto::v1::members_server::MembersServer;
use muster_proto::v1::muster_server::MusterServer;
use muster_proto::v1::notebooks_server::NotebooksServer;
use muster_proto::v1::peers_server::PeersServer;
use muster_proto::v1::trust_server::TrustServer;
use muster_proto::v1::witness_server::WitnessServer;
use muster_service::{OnEnd, OnStop, Readiness, TaskKind, Tasks};
use muster_sessions::{AgentCalls, Hub, PeerDialer, PreparationProgress, Tunnels, WitnessService};
use muster_trust::{Credentials, Identity, Listener, ListenerLimits, Subject};
use muster_web::{BrowserGuard, WebService, WebStreams};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tracing::info;

use crate::artifacts::{Artifacts, former_roots, sweep_claims};
use crate::caches;
use crate::commits::CommitSubscriber;
use crate::config::{Config, Error as ConfigError, JoinCredential};
use crate::gateway::BoundGateway;
use crate::grpc::{Api, ApiContext, FoldersApi, MembersApi};
use crate::http::{HttpContext, router, serve_connections};
use crate::leader::Leader;
use crate::metrics::Metrics;
use crate::peers::{self, DiskStatus, InboundStreams, Joined, PeerContext, PeerService};
use crate::routes::HttpApis;
use crate::sessions::{AgentService, SessionContext};
use crate::trust::{Error as TrustError, Trust, TrustApi};
use crate::tunnels::TunnelAcceptor;
use crate::{controllers, folders, idle, notebooks, token};

const RAFT_TASK: TaskKind =
    TaskKind { name: "raft", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const GRPC_TASK: TaskKind =
    TaskKind { name: "grpc", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const HTTP_TASK: TaskKind =
    TaskKind { name: "http", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const FEED_TASK: TaskKind =
    TaskKind { name: "feed", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const CONTROLLERS_TASK: TaskKind =
    TaskKind { name: "controllers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ARTIFACTS_TASK: TaskKind =
    TaskKind { name: "artifacts", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const UTILIZATION_TASK: TaskKind =
    TaskKind { name: "utilization", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const NOTEBOOKS_TASK: TaskKind =
    TaskKind { name: "notebooks", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const FOLDERS_TASK: TaskKind =
    TaskKind { name: "folders", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const LEADER_TASK: TaskKind =
    TaskKind { name: "leader", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const PEERS_TASK: TaskKind =
    TaskKind { name: "peers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ANNOUNCE_TASK: TaskKind =
    TaskKind { name: "announce", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const RENEW_TASK: TaskKind =
    TaskKind { name: "renew", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// The maximum number of concurrent streams per gRPC connection.
const MAX_CONCURRENT_STREAMS: u32 = 1024;

/// Why a coordinator cannot start.
#[derive(Debug, Error)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A socket cannot be bound.
    #[error("cannot listen on {address}: {source}{}", listen_hint(.source, .flag))]
    Listen {
        /// The address that was requested.
        address: SocketAddr,
        /// The flag that sets it.
        flag: &'static str,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The data directory cannot be used.
    #[error("the data directory {path}: {source}")]
    Data {
        /// The path of the directory.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The stored state cannot be opened.
    #[error("{0}")]
    Store(String),
    /// Joining the cluster failed.
    #[error("cannot join through {through}: {reason}")]
    Join {
        /// The address of the member that was contacted.
        through: String,
        /// The error message.
        reason: String,
        /// Whether the cluster responded, as opposed to being unreachable.
        answered: bool,
    },
    /// The cluster's certificate authority or a certificate cannot be loaded or created.
    #[error("the cluster's trust: {0}")]
    Trust(String),
    /// The token contains invalid characters.
    #[error("the cluster's token cannot be used: it contains invalid characters")]
    Token,
}

fn listen_hint(error: &std::io::Error, flag: &str) -> String {
    if error.kind() == std::io::ErrorKind::AddrInUse {
        format!(
            ". Something else listens there, perhaps another coordinator; stop it, or choose \
             another port with {flag} 127.0.0.1:PORT"
        )
    } else {
        String::new()
    }
}

/// A coordinator whose sockets are bound and whose state is recovered.
pub struct Coordinator {
    config: Config,
    grpc: TcpListener,
    http: TcpListener,
    gateway: BoundGateway,
    /// The token from the data directory, or `None` with TLS.
    token: Option<String>,
    /// The advertised `HOST:PORT`.
    address: String,
    browsers: Arc<BrowserGuard>,
}

/// The services that the listeners expose.
struct Apis {
    native: ApiContext,
    sessions: SessionContext,
    peers: PeerService,
    http: HttpContext,
    rest: HttpApis,
    /// The certificate of the HTTP listener.
    https: Identity,
    folders: FolderStore,
    arrivals: Arrivals,
    tunnels: Tunnels,
    gateway: GatewayParts,
}

/// A coordinator that has been started.
pub struct Started {
    driver: Driver,
    hub: Arc<Hub>,
    activity: Activity,
    trust: Option<Trust>,
}

/// Issues certificates for components that run in the same process as a member.
#[derive(Debug, Clone)]
pub struct Certifier(Trust);

impl Certifier {
    /// Issues an identity for `subject`.
    ///
    /// # Errors
    /// If the key or the certificate cannot be created.
    pub fn certify(&self, subject: &Subject) -> Result<Identity, crate::TrustError> {
        self.0.certify(subject)
    }
}

impl Started {
    /// Returns a certificate issuer for components in this process, or `None` without TLS.
    pub fn certifier(&self) -> Option<Certifier> {
        self.trust.clone().map(Certifier)
    }

    /// Returns the id of the agent that has registered a node of this name.
    pub fn agent_of_node(&self, name: &str) -> Option<String> {
        let agent =
            self.driver.read_applied(|state| Some(state.node(state.node_id(name)?)?.agent.clone()));
        agent.filter(|agent| !agent.is_empty())
    }

    /// Waits until the coordinator has been idle for `timeout`: no requests, no watchers and no
    /// unfinished jobs. Never returns if `timeout` is `None`.
    pub async fn idle(self, timeout: Option<Duration>) {
        match timeout {
            Some(timeout) => {
                idle::wait_until_idle(timeout, self.driver, self.hub, self.activity).await;
            }
            None => std::future::pending().await,
        }
    }
}

/// The addresses and credentials needed to connect to a coordinator.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The address of the gRPC API.
    pub grpc: SocketAddr,
    /// The address of the HTTP API.
    pub http: SocketAddr,
    /// The URL of the gateway.
    pub gateway: String,
    /// The token that the gRPC API requires, or `None` with TLS.
    pub token: Option<String>,
    /// Whether the gRPC API uses TLS.
    pub tls: bool,
}

impl Coordinator {
    /// Validates the configuration, creates the data directory and binds the sockets.
    pub async fn bind(config: Config) -> Result<Self, Error> {
        config.validate()?;
        let grpc = listen(config.grpc, "--listen").await?;
        let http = listen(config.http, "--http-listen").await?;
        let data_error = |source| Error::Data { path: config.data.display().to_string(), source };
        create_private_dir(&config.data).map_err(data_error)?;

        let token = if config.is_tls() {
            None
        } else {
            if let Some(join) = &config.join
                && let JoinCredential::OwnersToken(token) = &join.with
                && !is_member(&config)
            {
                token::adopt(&config.data, token).map_err(data_error)?;
            }
            Some(token::load_or_create(&config.data).map_err(data_error)?)
        };

        let local_address = grpc.local_addr().map_err(data_error)?;
        let address = config.advertise.clone().unwrap_or_else(|| local_address.to_string());
        let browsers = BrowserGuard::open(&config.data, http.local_addr().map_err(data_error)?);
        let browsers = Arc::new(browsers.map_err(data_error)?);
        let gateway = BoundGateway::bind(&config).await?;
        Ok(Self { config, grpc, http, gateway, token, address, browsers })
    }

    /// Returns the bound addresses.
    ///
    /// # Errors
    /// If the local address of a socket cannot be read.
    pub fn addresses(&self) -> std::io::Result<Addresses> {
        Ok(Addresses {
            grpc: self.grpc.local_addr()?,
            http: self.http.local_addr()?,
            gateway: self.gateway.url.clone(),
            token: self.token.clone(),
            tls: self.config.is_tls(),
        })
    }

    /// Returns the token credentials that this member presents without TLS.
    fn token_credentials(&self) -> Result<Option<Credentials>, Error> {
        let Some(token) = &self.token else { return Ok(None) };
        Credentials::plain(token).map(Some).ok_or(Error::Token)
    }

    /// Determines the cluster that this member starts in. A new member that is configured to join
    /// does so here.
    async fn origin(&self) -> Result<(Origin, AddressBook), Error> {
        let Some(join) = &self.config.join else {
            return Ok((Origin::NewCluster, AddressBook::new()));
        };
        if is_member(&self.config) {
            info!(data = %self.config.data.display(), "this member already belongs to a cluster, \
                and does not join again");
            return Ok((Origin::NewCluster, AddressBook::new()));
        }

        let failed = |status: tonic::Status| Error::Join {
            through: join.through.clone(),
            reason: status.message().to_owned(),
            answered: status.code() != tonic::Code::Unavailable,
        };

        let joined = match (&join.with, self.token_credentials()?) {
            (JoinCredential::Token(token), None) => {
                let enrolled = peers::enrol(token, &join.through, &self.address).await;
                let (joined, authority) = enrolled.map_err(failed)?;
                let directory = Trust::directory(&self.config.data);
                authority.store(&directory).map_err(|error| Error::Trust(error.to_string()))?;
                joined
            }
            (JoinCredential::OwnersToken(_), Some(credentials)) => {
                let dialer = PeerDialer::new(credentials);
                peers::join(&dialer, &join.through, &self.address).await.map_err(failed)?
            }
            (JoinCredential::Token(_), Some(_)) => {
                return Err(Error::Trust(
                    "a join token requires TLS: add --tls, or listen on an address that others can \
                     reach"
                        .into(),
                ));
            }
            (JoinCredential::OwnersToken(_), None) => {
                return Err(Error::Trust(
                    "with TLS a member joins with a join token: `muster token create --role \
                     member` on a member makes one"
                        .into(),
                ));
            }
        };

        let Joined { cluster, member, known } = joined;
        Ok((Origin::Joined { cluster, member }, known))
    }

    /// Opens this member's certificate authority and identity. Returns `None` without TLS.
    async fn trust(
        &self,
        driver: &Driver,
        cluster: &str,
        member: u64,
    ) -> Result<Option<Trust>, Error> {
        if !self.config.is_tls() {
            return Ok(None);
        }
        let is_only_member = driver.read_applied(|state| state.tables().members.len() <= 1);
        let is_only_member = is_only_member && self.config.join.is_none();
        let opened =
            Trust::open(&self.config.data, cluster, member, &self.gateway.hosts, is_only_member);
        opened.map(Some).map_err(|error: TrustError| Error::Trust(error.to_string()))
    }

    /// Recovers the state and starts all tasks. `readiness` reports when the coordinator is ready.
    ///
    /// # Errors
    /// If the state cannot be recovered, or joining the cluster fails.
    pub async fn start(self, tasks: &Tasks, readiness: &Readiness) -> Result<Started, Error> {
        let (origin, known) = self.origin().await?;
        let hub = Arc::new(Hub::default());
        let metrics = Metrics::new();
        let config = DriverConfig { data: member_dir(&self.config), origin, known };
        let outbox = Outbox::default();

        let (auth_changes, changes) = watch::channel(0);
        let parts = Parts {
            subscriber: Box::new(CommitSubscriber {
                hub: Arc::clone(&hub),
                queues: metrics.queues.clone(),
                auth_changes,
            }),
            metrics: metrics.driver.clone(),
            outbox: outbox.clone(),
            stop: tasks.token().child_token(),
            ready: readiness.latch(),
            on_idle: self.config.on_idle,
        };

        let Opened { driver, peers: inbox, cluster, member, snapshots, ended } =
            muster_driver::open(&config, parts).map_err(|error| Error::Store(error.to_string()))?;
        let authorities = AuthCache::new(driver.states(), changes);
        let driver_stopped = CancellationToken::new();
        let stopped_guard = driver_stopped.clone().drop_guard();
        tasks.spawn(RAFT_TASK, async move {
            let _stopped_guard = stopped_guard;
            // The sender is dropped without a result only if the thread panicked.
            ended.await.unwrap_or(Err(Fatal::Panicked))
        });

        let trust = self.trust(&driver, &cluster, member).await?;
        let credentials = match &trust {
            Some(trust) => Some(Credentials::identity(trust.identity())),
            None => self.token_credentials()?,
        };
        let dialer = PeerDialer::new(credentials.ok_or(Error::Token)?);

        // If gRPC runs without TLS, the HTTP API has a certificate authority of its own.
        let https = match &trust {
            Some(trust) => trust.clone(),
            None => Trust::open_https(&self.config.data, &cluster, member, &self.gateway.hosts)
                .map_err(|error: TrustError| Error::Trust(error.to_string()))?,
        };

        let renewer = https.clone();
        tasks.spawn(RENEW_TASK, async move {
            let never: Result<(), Infallible> = Err(renewer.renew().await);
            never
        });

        let peers = PeerContext {
            cluster: cluster.clone(),
            member,
            dialer: dialer.clone(),
            inbox,
            outbox,
            inbound: InboundStreams::default(),
            disk_status: DiskStatus::new(member, self.config.data.join("coordinator")),
            snapshots,
            tasks: tasks.clone(),
            driver_stopped: driver_stopped.clone(),
        };
        tasks.spawn(PEERS_TASK, run_with_driver(peers::run(peers.clone(), driver.clone())));

        let announce =
            peers::announce(driver.clone(), dialer.clone(), member, self.address.clone());
        tasks.spawn(ANNOUNCE_TASK, run_with_driver(announce));
        let pending_reasons = Arc::new(PendingReasons::default());
        let preparation = Arc::new(PreparationProgress::default());
        let lease = self.config.lease;
        let leader =
            Leader::new(driver.clone(), Arc::clone(&hub), Arc::clone(&pending_reasons), lease);
        let leader = Arc::new(leader);
        tasks.spawn(LEADER_TASK, run_with_driver(Arc::clone(&leader).run()));

        let calls = Arc::new(AgentCalls::new(Arc::clone(&hub), tasks.token().clone()));
        let tunnels = Tunnels::default();
        let feed = Feed::new(
            driver.clone(),
            Arc::clone(&hub),
            Arc::clone(&pending_reasons),
            cluster.clone(),
        );

        let feed = Arc::new(feed);
        let feed_task = Arc::clone(&feed);
        tasks.spawn(FEED_TASK, async move { run_with_driver(feed_task.run()).await });
        let runs = match self.config.pipeline_root {
            Some(_) => Runs::new(self.config.pipeline_root()),
            None => Runs::new(self.config.pipeline_root())
                .with_private_root(true)
                .with_former_roots(former_roots(&self.config.data, &self.config.pipeline_root())),
        };

        tasks.spawn(
            CONTROLLERS_TASK,
            run_with_driver(controllers::run(
                driver.clone(),
                Arc::clone(&calls),
                tunnels.clone(),
                runs,
            )),
        );

        let artifacts = Artifacts {
            root: self.config.pipeline_root().into(),
            limit: self.config.artifact_limit,
            cluster: cluster.clone(),
        };
        tasks.spawn(ARTIFACTS_TASK, run_with_driver(artifacts.collect_garbage(driver.clone())));

        let sweep = sweep_claims(driver.clone(), Arc::clone(&calls), cluster.clone());
        tasks.spawn(ARTIFACTS_TASK, run_with_driver(sweep));
        caches::save_settings(&self.config);
        let folders = FolderStore::open(&self.config.data.join(caches::FOLDERS_DIRECTORY));
        let folders = folders.map_err(|error| Error::Store(error.to_string()))?;
        let arrivals = Arrivals::default();
        let replicate =
            folders::replicate(driver.clone(), dialer.clone(), folders.clone(), arrivals.clone());
        tasks.spawn(FOLDERS_TASK, run_with_driver(replicate));

        let writer = Writer::new(driver.clone(), Arc::clone(&hub), cluster.clone());
        let traffic = Traffic::default();
        let streams = Arc::new(WebStreams::new(
            Arc::clone(&pending_reasons),
            Arc::clone(&preparation),
            traffic.clone(),
        ));

        let api = ApiContext {
            driver: driver.clone(),
            writer: writer.clone(),
            feed: Arc::clone(&feed),
            hub: Arc::clone(&hub),
            pending_reasons: Arc::clone(&pending_reasons),
            preparation: Arc::clone(&preparation),
            calls: Arc::clone(&calls),
            tasks: tasks.clone(),
            cluster: cluster.clone(),
        };

        let sessions = SessionContext {
            driver: driver.clone(),
            authorities: authorities.clone(),
            hub: Arc::clone(&hub),
            leader,
            preparation,
            calls: Arc::clone(&calls),
            tasks: tasks.clone(),
            cluster: Uid(cluster.clone()),
        };

        let activity = Activity::new();
        let started = Started { driver, hub: Arc::clone(&hub), activity, trust };
        let driver = started.driver.clone();
        let audit_log = AuditLog::start(&self.config.data.join("audit")).map_err(|source| {
            Error::Data { path: self.config.data.display().to_string(), source }
        })?;
        let guard =
            Guard::new(self.token.clone(), authorities, started.activity.clone(), audit_log);

        let context = RestContext {
            driver: driver.clone(),
            feed,
            writer,
            hub: Arc::clone(&hub),
            calls: Arc::clone(&calls),
            guard: Arc::new(guard),
            dial: dialer,
            tasks: tasks.clone(),
        };

        // Only members have these secrets, and all of them have the same.
        let secret = self.token.as_deref().unwrap_or(https.authority().key_pem());
        let used_links = self.config.data.join("notebook-links");
        let links = NotebookLinks::new(secret, used_links, self.gateway.loopback_port);
        let (api_connections, notebook_connections) = mpsc::channel(1);
        let gateway = GatewayParts {
            member: MemberId(member),
            url: self.gateway.url.clone(),
            allowed_hosts: self.config.gateway.allowed_hosts.clone(),
            api: context.clone(),
            tunnels: tunnels.clone(),
            meters: metrics.gateway.clone(),
            scaler: Scaler::new(traffic),
            links: links.clone(),
            api_connections,
        };

        let browsers = Arc::clone(&self.browsers);
        let web = WebService { context: context.clone(), browsers, streams, notebook_links: links };
        tasks.spawn(UTILIZATION_TASK, run_with_driver(web.clone().record_utilization()));
        let rest = HttpApis { context, web };
        tasks.spawn(NOTEBOOKS_TASK, notebooks::serve_apis(rest.clone(), notebook_connections));

        let peers = PeerService::new(peers, driver.clone(), rest.clone());
        metrics.track_certificate(https.identity().clone());
        metrics.track_disk(self.config.data.join("coordinator"));
        let http = HttpContext {
            readiness: readiness.clone(),
            metrics,
            driver,
            hub,
            calls,
            pending_reasons,
        };

        let https = https.identity().clone();
        let apis = Apis {
            native: api,
            sessions,
            peers,
            http,
            rest,
            https,
            folders,
            arrivals,
            tunnels,
            gateway,
        };
        self.serve(apis, &started, tasks, driver_stopped);
        Ok(started)
    }

    /// Spawns the gRPC and HTTP servers.
    fn serve(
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
            arrivals,
            tunnels,
            gateway,
        } = apis;

        let gateway = self.gateway.start(gateway, &https, &http.metrics);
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
        let members =
            MembersApi::new(started.driver.clone(), native.cluster.clone(), peers.disk_status());
        let trust = TrustApi::new(started.driver.clone(), members.clone(), started.trust.clone());
        let blobs = BlobService {
            folders: Some(Arc::new(FolderSource::new(folders.clone(), arrivals))),
            images: None,
            models: None,
        };

        let parts = FolderPartsServer::new(blobs.clone()).max_decoding_message_size(limit);
        let folders = FoldersServer::new(FoldersApi::new(native.clone(), folders));
        let native = MusterServer::new(Api::new(native))
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let agents =
            AgentsServer::new(AgentService::new(sessions)).max_decoding_message_size(limit);

        let peers = PeersServer::new(peers)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let server = Server::builder()
            .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
            .http2_keepalive_interval(Some(Duration::from_secs(20)))
            .http2_keepalive_timeout(Some(Duration::from_secs(20)))
            .layer(AccessLayer::new(guard))
            .add_service(native)
            .add_service(rest.web.clone())
            .add_service(folders)
            .add_service(BlobsServer::new(blobs).max_decoding_message_size(limit))
            .add_service(parts)
            .add_service(agents)
            .add_service(peers)
            .add_service(GatewaysServer::new(GatewayService(Arc::clone(&gateway))))
            .add_service(NotebooksServer::new(GatewayService(gateway)))
            .add_service(WitnessServer::new(WitnessService(started.driver.clone())))
            .add_service(MembersServer::new(members))
            .add_service(TrustServer::new(trust));

        let is_joining = self.config.join.is_some();
        let metrics = http.metrics.clone();
        let stop = tasks.token().clone();
        tasks.spawn(GRPC_TASK, async move {
            // A single member accepts connections only once it leads; until then they wait in the
            // backlog. A member of a larger cluster must accept them at once to take part
            // in elections.
            let is_only_member = driver.read_applied(|state| state.tables().members.len() <= 1);
            if is_only_member && !is_joining && driver.leads().await.is_err() {
                return Ok(());
            }

            let limits = ListenerLimits::grpc();
            let listener = match &identity {
                Some(identity) => Listener::tls(self.grpc, identity, limits),
                None => Listener::plain(self.grpc, limits),
            };
            let (incoming, accept_loop) = listener.open();
            metrics.track_listener("grpc", incoming.counts());

            let incoming = acceptor.divert(incoming);
            tokio::select! {
                served = server.serve_with_incoming_shutdown(incoming, stop.cancelled_owned()) => served,
                never = accept_loop => match never {},
                () = linger_after(&driver_stopped) => Ok(()),
            }
        });

        let connections = tasks.clone();
        tasks.spawn(HTTP_TASK, async move {
            let address = self.http.local_addr()?;
            // Loopback also accepts plaintext: it cannot be eavesdropped on, and metrics scrapers
            // do not know the certificate authority.
            let new_listener = if address.ip().is_loopback() { Listener::tls_or_plain } else { Listener::tls };
            let (incoming, accept_loop) = new_listener(self.http, &https, ListenerLimits::http()).open();
            http.metrics.track_listener("http", incoming.counts());
            let routes = router(http, rest);
            tokio::select! {
                () = serve_connections(incoming, routes, &connections) => Ok::<(), std::io::Error>(()),
                never = accept_loop => match never {},
            }
        });
    }
}

/// How long connections stay open after the Raft thread has ended, so that agents and clients learn
/// of it. They are then closed, because they would wait in vain.
const SHUTDOWN_LINGER: Duration = Duration::from_secs(1);

async fn linger_after(driver_stopped: &CancellationToken) {
    driver_stopped.cancelled().await;
    tokio::time::sleep(SHUTDOWN_LINGER).await;
}

/// Returns the directory of the member's own files.
fn member_dir(config: &Config) -> std::path::PathBuf {
    config.data.join("coordinator")
}

fn is_member(config: &Config) -> bool {
    muster_driver::is_member(&member_dir(config))
}

/// Runs a task that depends on the driver. If the driver stops, this never returns, so that the
/// supervisor reports the driver's exit rather than this task's.
pub(crate) async fn run_with_driver<F>(task: F) -> Result<(), DriverError>
where
    F: Future<Output = Result<Infallible, DriverError>>,
{
    match task.await {
        Ok(never) => match never {},
        Err(DriverError::Stopping) => std::future::pending().await,
        Err(error) => Err(error),
    }
}

pub(crate) async fn listen(address: SocketAddr, flag: &'static str) -> Result<TcpListener, Error> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| Error::Listen { address, flag, source })
}

/// Creates a directory that only its owner can access.
fn create_private_dir(path: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
