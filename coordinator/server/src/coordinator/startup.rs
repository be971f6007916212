//! Recovers a coordinator's state and starts its tasks.

use std::sync::Arc;

use muster_apiserver::audit::AuditLog;
use muster_apiserver::{
    Activity, AuthCache, Feed, Guard, NamespaceBuckets, PendingReasons, RestContext, Uploads,
    Writer,
};
use muster_controllers::{Experiments, Notebooks, Recurring, Runs};
use muster_diagnosis::reports::Reports;
use muster_driver::{AddressBook, Driver, DriverConfig, Fatal, Opened, Origin, Outbox, Parts};
use muster_folders::{Arrivals, Store as FolderStore};
use muster_gateway::{NotebookLinks, Parts as GatewayParts, Scaler};
use muster_model::{MemberId, Uid};
use muster_oidc::RelyingParty;
use muster_service::{OnEnd, OnStop, Readiness, TaskKind, Tasks};
use muster_sessions::traffic::Traffic;
use muster_sessions::{AgentCalls, Hub, PeerDialer, PreparationProgress, Tunnels};
use muster_trust::Credentials;
use muster_web::{WebService, WebStreams};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::listeners::Apis;
use super::{Coordinator, Error, Started, is_member, member_dir, run_with_driver};
use crate::artifacts::{Artifacts, BucketRules, former_roots, sweep_claims};
use crate::backup::Storage;
use crate::commits::CommitSubscriber;
use crate::config::{Error as ConfigError, JoinCredential};
use crate::data::{DataContext, keep_records, run_moves};
use crate::data_sets::relay;
use crate::encryption::{self, KeyKeeper};
use crate::grpc::ApiContext;
use crate::http::HttpContext;
use crate::leader::Leader;
use crate::metrics::Metrics;
use crate::peers::{self, DiskStatus, InboundStreams, Joined, PeerContext, PeerService};
use crate::routes::HttpApis;
use crate::sessions::SessionContext;
use crate::sign_in::{SignInApi, report_provider};
use crate::trust::{Error as TrustError, Trust};
use crate::{caches, controllers, findings, folders, notebooks, retention};

const RAFT_TASK: TaskKind =
    TaskKind { name: "raft", on_stop: OnStop::Wait, on_end: OnEnd::StopDaemon };
const FEED_TASK: TaskKind =
    TaskKind { name: "feed", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const CONTROLLERS_TASK: TaskKind =
    TaskKind { name: "controllers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ARTIFACTS_TASK: TaskKind =
    TaskKind { name: "artifacts", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const DATA_TASK: TaskKind =
    TaskKind { name: "data", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const RETENTION_TASK: TaskKind =
    TaskKind { name: "retention", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const IDLE_REPLICAS_TASK: TaskKind =
    TaskKind { name: "idle replicas", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const UTILIZATION_TASK: TaskKind =
    TaskKind { name: "utilization", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const NOTEBOOKS_TASK: TaskKind =
    TaskKind { name: "notebooks", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const PROVIDER_TASK: TaskKind =
    TaskKind { name: "identity-provider", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const FOLDERS_TASK: TaskKind =
    TaskKind { name: "folders", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const BACKUPS_TASK: TaskKind =
    TaskKind { name: "backups", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const KEYS_TASK: TaskKind =
    TaskKind { name: "keys", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const LEADER_TASK: TaskKind =
    TaskKind { name: "leader", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const FINDINGS_TASK: TaskKind =
    TaskKind { name: "findings", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const PEERS_TASK: TaskKind =
    TaskKind { name: "peers", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const ANNOUNCE_TASK: TaskKind =
    TaskKind { name: "announce", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const RENEW_TASK: TaskKind =
    TaskKind { name: "renew", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// A member whose Raft thread and peer connections are running.
struct Member {
    id: u64,
    cluster: String,
    driver: Driver,
    driver_stopped: CancellationToken,
    hub: Arc<Hub>,
    metrics: Metrics,
    authorities: AuthCache,
    /// The trust of the gRPC API, or `None` without TLS.
    trust: Option<Trust>,
    /// The trust of the HTTP API.
    https: Trust,
    dialer: PeerDialer,
    peers: PeerContext,
    keys: Arc<KeyKeeper>,
}

/// The values that the background loops share with the APIs.
struct Shared {
    pending_reasons: Arc<PendingReasons>,
    preparation: Arc<PreparationProgress>,
    leader: Arc<Leader>,
    calls: Arc<AgentCalls>,
    tunnels: Tunnels,
    feed: Arc<Feed>,
    folders: FolderStore,
    evictor: folders::Evictor,
    arrivals: Arrivals,
}

impl Coordinator {
    /// Recovers the state and starts all tasks. `readiness` reports when the coordinator is ready.
    ///
    /// # Errors
    /// If the state cannot be recovered, or joining the cluster fails.
    pub async fn start(self, tasks: &Tasks, readiness: &Readiness) -> Result<Started, Error> {
        let member = self.start_member(tasks, readiness).await?;
        let shared = self.start_loops(&member, tasks)?;

        let activity = Activity::new();
        let context = self.rest_context(&member, &shared, &activity, tasks)?;
        let apis = self.start_apis(&member, shared, context, tasks, readiness);

        let Member { driver, driver_stopped, hub, trust, .. } = member;
        let started = Started { driver, hub, activity, trust };
        self.serve(apis, &started, tasks, driver_stopped);
        Ok(started)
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
        let opened = Trust::open(
            &self.config.data,
            cluster,
            member,
            &self.certificate_hosts(),
            is_only_member,
        );
        opened.map(Some).map_err(|error: TrustError| Error::Trust(error.to_string()))
    }

    /// Recovers the state, and starts the Raft thread and the connections to other members.
    async fn start_member(&self, tasks: &Tasks, readiness: &Readiness) -> Result<Member, Error> {
        let (origin, known) = self.origin().await?;
        let hub = Arc::new(Hub::default());
        let metrics = Metrics::new();
        let data = &self.config.data;
        let keys = encryption::open_directory(data, self.config.key_directory.as_deref())
            .map_err(|error| ConfigError::KeyDirectory(error.to_string()))?;
        let segment_bytes = self.config.segment_bytes;
        let config =
            DriverConfig { data: member_dir(&self.config), origin, known, keys, segment_bytes };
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
        let groups_ttl = self.config.oidc.as_ref().and_then(|oidc| oidc.groups_ttl);
        let authorities = AuthCache::new(driver.states(), changes, groups_ttl.map(Into::into));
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

        self.watch_site_certificates(tasks);
        tasks.spawn(RENEW_TASK, https.clone().renew());

        let peers = PeerContext {
            cluster: cluster.clone(),
            member,
            address: self.address.clone(),
            dialer: dialer.clone(),
            inbox,
            outbox,
            inbound: InboundStreams::default(),
            disk_status: DiskStatus::new(member, self.config.data.join("coordinator")),
            snapshots,
            tasks: tasks.clone(),
            exclusions: peers::stop_when_excluded(tasks),
            driver_stopped: driver_stopped.clone(),
        };
        tasks.spawn(PEERS_TASK, run_with_driver(peers::run(peers.clone(), driver.clone())));

        let announce = peers::announce(driver.clone(), peers.clone());
        tasks.spawn(ANNOUNCE_TASK, run_with_driver(announce));

        let keys = KeyKeeper::new(
            driver.clone(),
            dialer.clone(),
            cluster.clone(),
            data.clone(),
            config.keys,
        );
        tasks.spawn(KEYS_TASK, run_with_driver(Arc::clone(&keys).run()));

        Ok(Member {
            id: member,
            cluster,
            driver,
            driver_stopped,
            hub,
            metrics,
            authorities,
            trust,
            https,
            dialer,
            peers,
            keys,
        })
    }

    /// Starts the leader's loop, the controllers and the other background loops.
    fn start_loops(&self, member: &Member, tasks: &Tasks) -> Result<Shared, Error> {
        let Member { cluster, driver, hub, .. } = member;

        let pending_reasons = Arc::new(PendingReasons::default());
        let preparation = Arc::new(PreparationProgress::default());
        let lease = self.config.lease;
        let leader =
            Leader::new(driver.clone(), Arc::clone(hub), Arc::clone(&pending_reasons), lease);
        let leader = Arc::new(leader);
        tasks.spawn(LEADER_TASK, run_with_driver(Arc::clone(&leader).run()));

        let calls = Arc::new(AgentCalls::new(Arc::clone(hub), tasks.token().clone()));
        let tunnels = Tunnels::default();
        let feed = Feed::new(
            driver.clone(),
            Arc::clone(hub),
            Arc::clone(&pending_reasons),
            cluster.clone(),
        );

        let feed = Arc::new(feed);
        let feed_task = Arc::clone(&feed);
        tasks.spawn(FEED_TASK, async move { run_with_driver(feed_task.run()).await });

        caches::save_settings(&self.config);
        let folders = FolderStore::open(&self.config.data.join(caches::FOLDERS_DIRECTORY));
        let folders = folders.map_err(|error| Error::Store(error.to_string()))?;
        let arrivals = Arrivals::default();
        let shared = Shared {
            pending_reasons,
            preparation,
            leader,
            calls,
            tunnels,
            feed,
            evictor: folders::Evictor::new(member.driver.clone(), folders.clone()),
            folders,
            arrivals,
        };
        if !self.config.is_passive {
            self.start_upkeep(member, &shared, tasks)?;
        }
        Ok(shared)
    }

    /// Starts the controllers, and the loops that copy, move and delete data.
    fn start_upkeep(&self, member: &Member, shared: &Shared, tasks: &Tasks) -> Result<(), Error> {
        let Member { cluster, driver, dialer, .. } = member;
        let Shared { pending_reasons, calls, tunnels, folders, arrivals, .. } = shared;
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
                controllers::Sources {
                    agents: Arc::clone(calls),
                    tunnels: tunnels.clone(),
                    buckets: self.buckets(cluster),
                },
                Experiments::with_waits(Arc::<PendingReasons>::clone(pending_reasons)),
                runs,
                Recurring::with_roles(Arc::new(member.authorities.clone())),
                Notebooks { page_url: Some(self.page_url()) },
            )),
        );

        let artifacts = Artifacts {
            root: self.config.pipeline_root().into(),
            limit: self.config.artifact_limit,
            cluster: cluster.clone(),
        };
        tasks.spawn(ARTIFACTS_TASK, run_with_driver(artifacts.collect_garbage(driver.clone())));

        let root = self.config.pipeline_root();
        let sweep = sweep_claims(driver.clone(), Arc::clone(calls), cluster.clone(), root);
        tasks.spawn(ARTIFACTS_TASK, run_with_driver(sweep));

        let data = self.data_context(member, calls);
        tasks.spawn(DATA_TASK, run_with_driver(keep_records(data.clone())));
        tasks.spawn(DATA_TASK, run_with_driver(run_moves(data.clone())));
        let cleanup = folders::cleanup::run(shared.evictor.clone(), data.clone());
        tasks.spawn(FOLDERS_TASK, run_with_driver(cleanup));

        tasks.spawn(RETENTION_TASK, run_with_driver(retention::delete_expired(data)));
        let stop_idle = crate::idle_replicas::run(driver.clone(), Arc::clone(calls));
        tasks.spawn(IDLE_REPLICAS_TASK, run_with_driver(stop_idle));

        if let Some(schedule) = self.config.backups.clone() {
            let storage = Storage::open(&schedule.folder).map_err(ConfigError::from)?;
            let metrics = member.metrics.backups.clone();
            let backups =
                schedule.run(storage, folders.clone(), driver.clone(), cluster.clone(), metrics);
            tasks.spawn(BACKUPS_TASK, run_with_driver(backups));
        }

        let replicate =
            folders::replicate(driver.clone(), dialer.clone(), folders.clone(), arrivals.clone());
        tasks.spawn(FOLDERS_TASK, run_with_driver(replicate));
        let take_back = folders::take_back(
            driver.clone(),
            Arc::clone(calls),
            dialer.clone(),
            folders.clone(),
            arrivals.clone(),
        );
        tasks.spawn(FOLDERS_TASK, run_with_driver(take_back));
        let models = crate::models::ModelPolicy::new(Arc::clone(calls), folders.clone());
        tasks.spawn(FOLDERS_TASK, run_with_driver(crate::copies::keep(driver.clone(), models)));
        let sets = crate::data_sets::DataSetPolicy::new(Arc::clone(calls));
        tasks.spawn(FOLDERS_TASK, run_with_driver(crate::copies::keep(driver.clone(), sets)));

        Ok(())
    }

    /// Returns the URL at which the users of notebooks open the web page.
    fn page_url(&self) -> String {
        let local = self.addresses().ok().filter(|bound| bound.http.ip().is_loopback());
        match local {
            _ if self.config.public_url.is_some() => self.gateway.site.page_url.clone(),
            Some(bound) if bound.grpc_serves_http && !bound.grpc.ip().is_loopback() => {
                format!("https://{}", self.address)
            }
            // `muster web` signs a browser in to this address.
            Some(bound) => format!("http://{}", bound.http),
            None => self.gateway.site.page_url.clone(),
        }
    }

    fn data_context(&self, member: &Member, calls: &Arc<AgentCalls>) -> DataContext {
        DataContext {
            driver: member.driver.clone(),
            hub: Arc::clone(&member.hub),
            calls: Arc::clone(calls),
            pipeline_root: self.config.pipeline_root(),
            directory: self.config.data.clone(),
        }
    }

    /// Opens the audit log, and builds the context that the HTTP APIs and the gateway share.
    fn rest_context(
        &self,
        member: &Member,
        shared: &Shared,
        activity: &Activity,
        tasks: &Tasks,
    ) -> Result<RestContext, Error> {
        let Member { cluster, driver, hub, authorities, dialer, .. } = member;

        let audit_log = AuditLog::start(&self.config.data.join("audit")).map_err(|source| {
            Error::Data { path: self.config.data.display().to_string(), source }
        })?;
        let guard =
            Guard::new(self.token.clone(), authorities.clone(), activity.clone(), audit_log);

        let uploads = Uploads::new(self.config.data.join("uploads"));
        let recording = uploads.clone().record_from_state(driver.clone());
        tasks.spawn(FOLDERS_TASK, run_with_driver(recording));
        Ok(RestContext {
            driver: driver.clone(),
            feed: Arc::clone(&shared.feed),
            writer: Writer::new(driver.clone(), Arc::clone(hub), cluster.clone(), uploads),
            hub: Arc::clone(hub),
            calls: Arc::clone(&shared.calls),
            buckets: self.buckets(cluster),
            guard: Arc::new(guard),
            provider: self.start_provider(member, tasks)?,
            dial: dialer.clone(),
            tasks: tasks.clone(),
        })
    }

    fn buckets(&self, cluster: &str) -> NamespaceBuckets {
        let allowed_hosts = self.config.gateway.allowed_hosts.clone().into();
        NamespaceBuckets(Arc::new(BucketRules { allowed_hosts, cluster: cluster.to_owned() }))
    }

    /// Creates the client of the identity provider, if one is configured.
    fn start_provider(
        &self,
        member: &Member,
        tasks: &Tasks,
    ) -> Result<Option<Arc<RelyingParty>>, Error> {
        // `Config::validate` has refused a provider without a public URL.
        let Some((config, url)) = self.config.oidc.as_ref().zip(self.config.public_url.as_ref())
        else {
            return Ok(None);
        };
        let secret = member.https.authority().key_pem();
        let provider = RelyingParty::new(config.clone(), url.as_str(), secret);
        let provider = Arc::new(provider.map_err(ConfigError::from)?);
        tasks.spawn(PROVIDER_TASK, report_provider(Arc::clone(&provider)));
        Ok(Some(provider))
    }

    /// Builds the services that the listeners expose, and starts their tasks.
    fn start_apis(
        &self,
        member: &Member,
        shared: Shared,
        context: RestContext,
        tasks: &Tasks,
        readiness: &Readiness,
    ) -> Apis {
        let Member { cluster, driver, hub, metrics, authorities, https, .. } = member;
        let Shared { pending_reasons, preparation, calls, tunnels, folders, .. } = shared;

        let health = Arc::<Mutex<Reports>>::default();
        let judge = findings::run(driver.clone(), Arc::clone(hub), Arc::clone(&health));
        tasks.spawn(FINDINGS_TASK, run_with_driver(judge));

        let traffic = Traffic::default();
        let streams = Arc::new(WebStreams::new(
            Arc::clone(&pending_reasons),
            Arc::clone(&preparation),
            Arc::clone(&health),
            traffic.clone(),
            folders.clone(),
        ));

        let native = ApiContext {
            disk_status: member.peers.disk_status.clone(),
            driver: driver.clone(),
            writer: context.writer.clone(),
            feed: shared.feed,
            hub: Arc::clone(hub),
            pending_reasons: Arc::clone(&pending_reasons),
            preparation: Arc::clone(&preparation),
            calls: Arc::clone(&calls),
            data: self.data_context(member, &calls),
            tasks: tasks.clone(),
            cluster: cluster.clone(),
            reader: None,
        };

        // Only members have these secrets, and all of them have the same.
        let secret = self.token.as_deref().unwrap_or(https.authority().key_pem());
        let sessions = SessionContext {
            driver: driver.clone(),
            authorities: authorities.clone(),
            hub: Arc::clone(hub),
            leader: shared.leader,
            preparation,
            health,
            calls: Arc::clone(&calls),
            tasks: tasks.clone(),
            cluster: Uid(cluster.clone()),
            folders: folders.clone(),
            store_keys: Arc::new(muster_sessions::StoreKeys::new(secret)),
        };

        let used_links = self.config.data.join("notebook-links");
        let links = NotebookLinks::new(secret, used_links, self.gateway.site.clone());
        let (api_connections, notebook_connections) = mpsc::channel(1);
        let gateway = GatewayParts {
            member: MemberId(member.id),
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
        let web = WebService {
            context: context.clone(),
            folders: folders.clone(),
            read_data_set: |calls, state, request| Box::pin(relay::read(calls, state, request)),
            browsers,
            streams,
            notebook_links: Arc::new(notebooks::PageLinks(links)),
            page_url: self.gateway.site.page_url.clone(),
            authority: https.authority().certificate().fingerprint(),
        };
        tasks.spawn(UTILIZATION_TASK, run_with_driver(web.clone().record_utilization()));
        let sign_in = SignInApi { context: context.clone(), authority: web.authority };
        let rest = HttpApis { context, web, sign_in };
        tasks.spawn(NOTEBOOKS_TASK, notebooks::serve_apis(rest.clone(), notebook_connections));

        let keys = Arc::clone(&member.keys);
        let peers = PeerService::new(member.peers.clone(), driver.clone(), rest.clone(), keys);
        metrics.track_certificates(https.identity().clone(), self.site_certificates.clone());
        metrics.track_disk(self.config.data.join("coordinator"));
        let http = HttpContext {
            readiness: readiness.clone(),
            metrics: metrics.clone(),
            driver: driver.clone(),
            hub: Arc::clone(hub),
            calls,
            pending_reasons,
            metrics_access: self.config.metrics_require_token.then(|| rest.context.clone()),
        };

        let https = https.identity().clone();
        Apis {
            native,
            sessions,
            peers,
            http,
            rest,
            https,
            folders,
            evictor: shared.evictor,
            arrivals: shared.arrivals,
            tunnels,
            gateway,
        }
    }
}
