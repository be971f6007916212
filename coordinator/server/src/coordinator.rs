//! A coordinator: sockets bound first, state recovered, then everything started under a supervisor.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::{
    AccessLayer, Activity, Authorities, Feed, Guard, PendingReasons, RestContext, Writer,
};
use muster_blobs::BlobService;
use muster_driver::{
    AddressBook, Driver, DriverConfig, DriverError, Fatal, Opened, Origin, Outbox, Parts,
};
use muster_folders::{Arrivals, Parts as FolderParts, Store as FolderStore};
use muster_model::Uid;
use muster_proto::v1::agents_server::AgentsServer;
use muster_proto::v1::blobs_server::BlobsServer;
use muster_proto::v1::folder_parts_server::FolderPartsServer;
use muster_proto::v1::folders_server::FoldersServer;
use muster_proto::v1::members_server::MembersServer;
use muster_proto::v1::muster_server::MusterServer;
use muster_proto::v1::peers_server::PeersServer;
use muster_proto::v1::trust_server::TrustServer;
use muster_proto::v1::witness_server::WitnessServer;
use muster_service::{OnEnd, OnStop, Readiness, TaskKind, Tasks};
use muster_sessions::{AgentCalls, Dial, Hub, PreparationProgress, WitnessService};
use muster_trust::{Credentials, Identity, Listener, ListenerLimits, Subject};
use muster_web::{BrowserGuard, WebService, WebStreams};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tracing::info;

use crate::artifacts::Artifacts;
use crate::caches;
use crate::commits::Commits;
use crate::config::{Config, Error as ConfigError, JoinWith};
use crate::grpc::{Api, ApiContext, FoldersApi, MembersApi};
use crate::http::{HttpContext, router, serve_visitors};
use crate::leader::Leader;
use crate::metrics::Metrics;
use crate::peers::{self, InboundStreams, Joined, PeerContext, PeerService, Room};
use crate::routes::HttpApis;
use crate::sessions::{AgentService, SessionContext};
use crate::trust::{Error as TrustError, Trust, TrustApi};
use crate::{controllers, folders, idle, token};

const RAFT: TaskKind = TaskKind { name: "raft", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const GRPC: TaskKind = TaskKind { name: "grpc", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const HTTP: TaskKind = TaskKind { name: "http", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const FEED: TaskKind = TaskKind { name: "feed", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const CONTROLLERS: TaskKind =
    TaskKind { name: "controllers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ARTIFACTS: TaskKind =
    TaskKind { name: "artifacts", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const FOLDERS: TaskKind =
    TaskKind { name: "folders", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const LEADER: TaskKind =
    TaskKind { name: "leader", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const PEERS: TaskKind =
    TaskKind { name: "peers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ANNOUNCE: TaskKind =
    TaskKind { name: "announce", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const RENEW: TaskKind =
    TaskKind { name: "renew", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// Streams of one connection that may be open at a time.
const STREAMS: u32 = 1024;

/// Why a coordinator cannot start.
#[derive(Debug, Error)]
pub enum Error {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address that cannot be listened on.
    #[error("cannot listen on {address}: {source}{}", advice(.source, .flag))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The flag that sets it.
        flag: &'static str,
        /// Why not.
        source: std::io::Error,
    },
    /// The data directory.
    #[error("the data directory {path}: {source}")]
    Data {
        /// The directory.
        path: String,
        /// Why it cannot be used.
        source: std::io::Error,
    },
    /// What is stored.
    #[error("{0}")]
    Store(String),
    /// The cluster does not take this member in.
    #[error("cannot join through {through}: {why}")]
    Join {
        /// The member that was asked.
        through: String,
        /// What it said.
        why: String,
        /// Whether somebody was there to say it.
        answered: bool,
    },
    /// The cluster's authority, or a certificate of it.
    #[error("the cluster's trust: {0}")]
    Trust(String),
    /// The token has characters that no token has.
    #[error("the cluster's token cannot be used: it has characters that no token has")]
    Token,
}

fn advice(error: &std::io::Error, flag: &str) -> String {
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
    /// The token of the data directory; none with TLS.
    token: Option<String>,
    /// Where the others reach it, HOST:PORT.
    address: String,
    browsers: Arc<BrowserGuard>,
}

/// What is served.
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
}

/// A coordinator that has been started.
pub struct Started {
    driver: Driver,
    hub: Arc<Hub>,
    activity: Activity,
    trust: Option<Trust>,
}

/// Makes certificates for what runs in the same process as a member.
#[derive(Debug, Clone)]
pub struct Certifier(Trust);

impl Certifier {
    /// An identity for a subject.
    ///
    /// # Errors
    /// Why there is none.
    pub fn certify(&self, subject: &Subject) -> Result<Identity, crate::TrustError> {
        self.0.certify(subject)
    }
}

impl Started {
    /// Makes certificates for what runs in the same process; none without TLS.
    #[must_use]
    pub fn certifier(&self) -> Option<Certifier> {
        self.trust.clone().map(Certifier)
    }

    /// Waits until nobody has needed the coordinator for `span`: no request came, nobody watched, and every
    /// job had ended. Never ends when there is no span.
    pub async fn idle(self, span: Option<Duration>) {
        match span {
            Some(span) => idle::idle(span, self.driver, self.hub, self.activity).await,
            None => std::future::pending().await,
        }
    }
}

/// What others need to reach a coordinator.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// The gRPC API.
    pub grpc: SocketAddr,
    /// The HTTP API.
    pub http: SocketAddr,
    /// The token that the gRPC API asks for; none with TLS.
    pub token: Option<String>,
    /// Whether the gRPC API speaks TLS.
    pub tls: bool,
}

impl Coordinator {
    /// Checks the configuration, makes the data directory and binds the sockets.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub async fn bind(config: Config) -> Result<Self, Error> {
        config.validate()?;
        let grpc = listen(config.grpc, "--listen").await?;
        let http = listen(config.http, "--http-listen").await?;
        let data = |source| Error::Data { path: config.data.display().to_string(), source };
        make_private(&config.data).map_err(data)?;
        let token = match (config.is_tls(), config.join.as_ref().filter(|_| !is_member(&config))) {
            (true, _) => None,
            (false, joins) => {
                if let Some(JoinWith::OwnersToken(token)) = joins.map(|join| &join.with) {
                    token::adopt(&config.data, token).map_err(data)?;
                }
                Some(token::load_or_create(&config.data).map_err(data)?)
            }
        };
        let listens = grpc.local_addr().map_err(data)?;
        let address = config.advertise.clone().unwrap_or_else(|| listens.to_string());
        let browsers = BrowserGuard::open(&config.data, http.local_addr().map_err(data)?);
        let browsers = Arc::new(browsers.map_err(data)?);
        Ok(Self { config, grpc, http, token, address, browsers })
    }

    /// Where it can be reached.
    ///
    /// # Errors
    /// When the kernel does not say.
    pub fn addresses(&self) -> std::io::Result<Addresses> {
        Ok(Addresses {
            grpc: self.grpc.local_addr()?,
            http: self.http.local_addr()?,
            token: self.token.clone(),
            tls: self.config.is_tls(),
        })
    }

    /// What this member shows as long as it has no certificate.
    fn plain(&self) -> Result<Option<Credentials>, Error> {
        let Some(token) = &self.token else { return Ok(None) };
        Credentials::plain(token).map(Some).ok_or(Error::Token)
    }

    /// What this member begins as. One that is new asks its cluster to take it in.
    async fn origin(&self) -> Result<(Origin, AddressBook), Error> {
        let Some(join) = &self.config.join else {
            return Ok((Origin::NewCluster, AddressBook::new()));
        };
        if is_member(&self.config) {
            info!(data = %self.config.data.display(), "this member belongs to a cluster already, and does not join again");
            return Ok((Origin::NewCluster, AddressBook::new()));
        }
        let failed = |status: tonic::Status| Error::Join {
            through: join.through.clone(),
            why: status.message().to_owned(),
            answered: status.code() != tonic::Code::Unavailable,
        };
        let joined = match (&join.with, self.plain()?) {
            (JoinWith::Token(token), None) => {
                let enrolled = peers::enrol(token, &join.through, &self.address).await;
                let (joined, authority) = enrolled.map_err(failed)?;
                let directory = Trust::directory(&self.config.data);
                authority.store(&directory).map_err(|error| Error::Trust(error.to_string()))?;
                joined
            }
            (JoinWith::OwnersToken(_), Some(pass)) => {
                let dial = Dial::new(pass);
                peers::join(&dial, &join.through, &self.address).await.map_err(failed)?
            }
            (JoinWith::Token(_), Some(_)) => {
                return Err(Error::Trust(
                    "with a join token a member speaks TLS: add --tls, or listen on an address that others can reach"
                        .into(),
                ));
            }
            (JoinWith::OwnersToken(_), None) => {
                return Err(Error::Trust(
                    "with TLS a member joins with a join token: `muster token create --role member` on a member makes one"
                        .into(),
                ));
            }
        };
        let Joined { cluster, member, known } = joined;
        Ok((Origin::Joined { cluster, member }, known))
    }

    /// What this member holds of its cluster's trust.
    async fn trust(
        &self,
        driver: &Driver,
        cluster: &str,
        member: u64,
    ) -> Result<Option<Trust>, Error> {
        if !self.config.is_tls() {
            return Ok(None);
        }
        let is_alone = driver.read_applied(|state| state.tables().members.len() <= 1);
        let is_alone = is_alone && self.config.join.is_none();
        let opened = Trust::open(&self.config.data, cluster, member, is_alone);
        opened.map(Some).map_err(|error: TrustError| Error::Trust(error.to_string()))
    }

    /// Recovers the state and starts everything. Ready once `readiness` says so.
    ///
    /// # Errors
    /// When the state cannot be recovered, or the cluster does not take this member in.
    pub async fn start(self, tasks: &Tasks, readiness: &Readiness) -> Result<Started, Error> {
        let (origin, known) = self.origin().await?;
        let hub = Arc::new(Hub::default());
        let metrics = Metrics::new();
        let config = DriverConfig { data: member_dir(&self.config), origin, known };
        let outbox = Outbox::default();
        let (auth_changes, changes) = watch::channel(0);
        let parts = Parts {
            subscriber: Box::new(Commits { hub: Arc::clone(&hub), auth_changes }),
            metrics: metrics.driver.clone(),
            outbox: outbox.clone(),
            stop: tasks.token().child_token(),
            ready: readiness.latch(),
        };
        let Opened { driver, peers: inbox, cluster, member, snapshots, ended } =
            muster_driver::open(&config, parts).map_err(|error| Error::Store(error.to_string()))?;
        let authorities = Authorities::new(driver.states(), changes);
        let over = CancellationToken::new();
        let ending = over.clone().drop_guard();
        tasks.spawn(RAFT, async move {
            let _ending = ending;
            // The sender is dropped without a word only if the thread panicked.
            ended.await.unwrap_or(Err(Fatal::Panicked))
        });
        let trust = self.trust(&driver, &cluster, member).await?;
        let pass = match &trust {
            Some(trust) => Some(Credentials::identity(trust.identity())),
            None => self.plain()?,
        };
        let dial = Dial::new(pass.ok_or(Error::Token)?);
        // Where agents and members speak in the clear, HTTP has an authority of its own.
        let https = match &trust {
            Some(trust) => trust.clone(),
            None => Trust::open_https(&self.config.data, &cluster, member)
                .map_err(|error: TrustError| Error::Trust(error.to_string()))?,
        };
        let renewing = https.clone();
        tasks.spawn(RENEW, async move {
            let never: Result<(), Infallible> = Err(renewing.renew().await);
            never
        });
        let peers = PeerContext {
            cluster: cluster.clone(),
            member,
            dial: dial.clone(),
            inbox,
            outbox,
            inbound: InboundStreams::default(),
            room: Room::new(member, self.config.data.join("coordinator")),
            snapshots,
            tasks: tasks.clone(),
            over: over.clone(),
        };
        tasks.spawn(PEERS, stopping(peers::run(peers.clone(), driver.clone())));
        let announcing =
            peers::announce(driver.clone(), dial.clone(), member, self.address.clone());
        tasks.spawn(ANNOUNCE, stopping(announcing));
        let waits = Arc::new(PendingReasons::default());
        let details = Arc::new(PreparationProgress::default());
        let lease = self.config.lease;
        let leader = Leader::new(driver.clone(), Arc::clone(&hub), Arc::clone(&waits), lease);
        let leader = Arc::new(leader);
        tasks.spawn(LEADER, stopping(Arc::clone(&leader).run()));
        let calls = Arc::new(AgentCalls::new(Arc::clone(&hub), tasks.token().clone()));
        let feed = Feed::new(driver.clone(), Arc::clone(&hub), Arc::clone(&waits), cluster.clone());
        let feed = Arc::new(feed);
        let following = Arc::clone(&feed);
        tasks.spawn(FEED, async move { stopping(following.run()).await });
        tasks.spawn(
            CONTROLLERS,
            stopping(controllers::run(
                driver.clone(),
                Arc::clone(&calls),
                self.config.pipeline_root(),
            )),
        );
        let artifacts = Artifacts {
            root: self.config.pipeline_root().into(),
            limit: self.config.artifact_limit,
            cluster: cluster.clone(),
        };
        tasks.spawn(ARTIFACTS, stopping(artifacts.keep(driver.clone())));
        caches::save_settings(&self.config);
        let folders = FolderStore::open(&self.config.data.join(caches::FOLDERS_DIRECTORY));
        let folders = folders.map_err(|error| Error::Store(error.to_string()))?;
        let arrivals = Arrivals::default();
        let keeping =
            folders::keep(driver.clone(), dial.clone(), folders.clone(), arrivals.clone());
        tasks.spawn(FOLDERS, stopping(keeping));
        let writer = Writer::new(driver.clone(), Arc::clone(&hub), cluster.clone());
        let streams = Arc::new(WebStreams::new(Arc::clone(&waits), Arc::clone(&details)));
        let api = ApiContext {
            driver: driver.clone(),
            writer: writer.clone(),
            feed: Arc::clone(&feed),
            hub: Arc::clone(&hub),
            waits,
            details: Arc::clone(&details),
            calls: Arc::clone(&calls),
            tasks: tasks.clone(),
            cluster: cluster.clone(),
        };
        let sessions = SessionContext {
            driver: driver.clone(),
            authorities: authorities.clone(),
            hub: Arc::clone(&hub),
            leader,
            details,
            calls: Arc::clone(&calls),
            tasks: tasks.clone(),
            cluster: Uid(cluster.clone()),
        };
        let activity = Activity::new();
        let started = Started { driver, hub: Arc::clone(&hub), activity, trust };
        let driver = started.driver.clone();
        let guard = Guard::new(self.token.clone(), authorities, started.activity.clone());
        let context = RestContext {
            driver: driver.clone(),
            feed,
            writer,
            hub: Arc::clone(&hub),
            calls: Arc::clone(&calls),
            guard: Arc::new(guard),
            dial,
            tasks: tasks.clone(),
        };
        let browsers = Arc::clone(&self.browsers);
        let web = WebService { context: context.clone(), browsers, streams };
        let rest = HttpApis { context, web };
        let peers = PeerService::new(peers, driver.clone(), rest.clone());
        metrics.certificate(https.identity().clone());
        metrics.disk(self.config.data.join("coordinator"));
        let http = HttpContext { readiness: readiness.clone(), metrics, driver, hub, calls };
        let https = https.identity().clone();
        let apis = Apis { native: api, sessions, peers, http, rest, https, folders, arrivals };
        self.serve(apis, &started, tasks, over);
        Ok(started)
    }

    fn serve(self, apis: Apis, started: &Started, tasks: &Tasks, over: CancellationToken) {
        let Apis { native, sessions, peers, http, rest, https, folders, arrivals } = apis;
        let guard = Arc::clone(&rest.context.guard);
        let trust = TrustApi::new(started.driver.clone(), started.trust.clone());
        let identity = started.trust.as_ref().map(|trust| trust.identity().clone());
        let driver = started.driver.clone();
        let limit = muster_proto::MAX_MESSAGE_BYTES;
        let members = MembersApi::new(started.driver.clone(), native.cluster.clone(), peers.room());
        let blobs = BlobService {
            folders: Some(Arc::new(FolderParts::new(folders.clone(), arrivals))),
            images: None,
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
            .max_concurrent_streams(STREAMS)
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
            .add_service(WitnessServer::new(WitnessService(started.driver.clone())))
            .add_service(MembersServer::new(members))
            .add_service(TrustServer::new(trust));
        let is_joining = self.config.join.is_some();
        let metrics = http.metrics.clone();
        let stop = tasks.token().clone();
        tasks.spawn(GRPC, async move {
            // Whoever connects early to a lone member waits in the backlog until there is somebody to answer. A member
            // of several must hear the others to find out who leads.
            let is_alone = driver.read_applied(|state| state.tables().members.len() <= 1);
            if is_alone && !is_joining && driver.leads().await.is_err() {
                return Ok(());
            }
            let limits = ListenerLimits::grpc();
            let listener = match &identity {
                Some(identity) => Listener::tls(self.grpc, identity, limits),
                None => Listener::plain(self.grpc, limits),
            };
            let (incoming, driven) = listener.open();
            metrics.door("grpc", incoming.counts());
            tokio::select! {
                served = server.serve_with_incoming_shutdown(incoming, stop.cancelled_owned()) => served,
                never = driven => match never {},
                () = lingered(&over) => Ok(()),
            }
        });
        let connections = tasks.clone();
        tasks.spawn(HTTP, async move {
            let address = self.http.local_addr()?;
            // On loopback nobody listens in, and what asks for metrics there has no way to know the authority.
            let new = if address.ip().is_loopback() { Listener::either } else { Listener::tls };
            let (incoming, driven) = new(self.http, &https, ListenerLimits::http()).open();
            http.metrics.door("http", incoming.counts());
            let routes = router(http, rest);
            tokio::select! {
                () = serve_visitors(incoming, routes, &connections) => Ok::<(), std::io::Error>(()),
                never = driven => match never {},
            }
        });
    }
}

/// Once the Raft thread has ended, connections have this long to hear it: agents and clients that hold on would wait in vain.
const LINGER: Duration = Duration::from_secs(1);

async fn lingered(over: &CancellationToken) {
    over.cancelled().await;
    tokio::time::sleep(LINGER).await;
}

/// Where the member's own files lie.
fn member_dir(config: &Config) -> std::path::PathBuf {
    config.data.join("coordinator")
}

fn is_member(config: &Config) -> bool {
    muster_driver::is_member(&member_dir(config))
}

/// An end that comes with the driver's own is none of its own.
async fn stopping<F>(task: F) -> Result<(), DriverError>
where
    F: Future<Output = Result<Infallible, DriverError>>,
{
    match task.await {
        Ok(never) => match never {},
        Err(DriverError::Stopping) => std::future::pending().await,
        Err(error) => Err(error),
    }
}

async fn listen(address: SocketAddr, flag: &'static str) -> Result<TcpListener, Error> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|source| Error::Listen { address, flag, source })
}

/// Makes a directory that only its owner may enter.
fn make_private(path: &std::path::Path) -> std::io::Result<()> {
    use std::os::unix::fs::DirBuilderExt;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
