//! The agent's startup.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use muster_agent_core::launch::value_of;
use muster_agent_core::{FencingPromise, LeaseTracker, Replicas};
use muster_blobs::BlobService;
use muster_machine::{self as machine, FatalXids, GpuOffer, Machine};
use muster_model::{ISOLATION_LABEL, Millis, Topology};
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::machine::clock::since_boot;
use muster_shim::nccl_config;
use muster_trust::{Credentials, Identity as Certificate};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::{info, warn};

use super::faults::Faults;
use super::{Agent, EVENT_CHANNEL_CAPACITY, Error, INITIAL_LEASE};
use crate::agent::all_reduce::AllReduces;
use crate::agent::blobs::local_images;
use crate::agent::caches::NodeCaches;
use crate::agent::calls::Calls;
use crate::agent::config::{Config, CutOff};
use crate::agent::containers::{Containers, NO_CONTAINERS};
use crate::agent::data::{Layout, NodeData};
use crate::agent::environments::{MappedImages, gpu_target};
use crate::agent::gpus::{GpuSettings, GpuWatch};
use crate::agent::health::{BlockingCall, HealthScript, Source, watch_disk};
use crate::agent::identity::Identity;
use crate::agent::image_puller::{ImagePuller, images_folder};
use crate::agent::kept_folders::KeptFolders;
use crate::agent::link::Link;
use crate::agent::sent_folders::SentFolders;
use crate::agent::step_folders::StepFolders;
use crate::agent::step_inputs::StepInputs;
use crate::agent::trees::TreeSource;
use crate::agent::tunnels::Tunnels;
use crate::agent::usage::NodeInspector;
use crate::agent::watcher::Watcher;
use crate::agent::witness::{PeerListener, SharedLeaseTracker};
use crate::agent::{convert, enrol, exec, lighthouse};
use crate::runtime::{AdoptedReplica, Config as RuntimeConfig, ProcessRuntime, Runtime};

const RENEW_CERTIFICATE: TaskKind =
    TaskKind { name: "renew", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };
const CACHE_CLEANUP: TaskKind =
    TaskKind { name: "leftovers", on_stop: OnStop::Abort, on_end: OnEnd::Log };

impl Agent {
    /// Detects the machine's resources, opens the runtime and adopts running replicas.
    pub async fn open(config: Config, tasks: Tasks) -> Result<Self, Error> {
        let address = config.announced_address()?;
        let mut checks = HealthChecks::of(&config)?;
        std::fs::create_dir_all(&config.data).map_err(|error| directory_error(&config, error))?;

        // Authenticate before adopting replicas, so that a rejected agent changes nothing.
        let mut identity = Identity::load(&config.data).map_err(Error::Identity)?;
        let (credentials, certificate) = authenticate(&config, &identity).await?;

        let mut machine = checks.detect_machine(&config).await?;
        let containers = containers(&config, &credentials);
        add_labels(&mut machine, &config, &containers);

        let link = Link::new(&config.coordinator, credentials)?;
        let steps = step_folders(&config, &machine, &link)?;
        let inputs =
            StepInputs { folders: steps.clone(), link: link.clone(), data: Arc::default() };
        let data_of_inputs = Arc::clone(&inputs.data);
        let (folders, images) = open_caches(&config, &machine, &link, containers, inputs, &tasks)?;

        let sysfs = PathBuf::from(value_of(&config.variables, "MUSTER_SYSFS").unwrap_or("/sys"));
        let topology = machine::topology(&machine.gpus, &sysfs);
        let variables = replica_variables(&config, &address, &topology);
        let isolates_gpus = isolates_gpus(&variables, config.isolates_users);

        let mut runtime_config = runtime_config(&config, &address, &machine, &variables);
        runtime_config.gpus = GpuOffer::new(&machine, topology.clone(), isolates_gpus);
        let claims = runtime_config.claims.clone();
        let provider = Arc::<MappedImages>::clone(&images);
        let opened = ProcessRuntime::open(runtime_config, provider, tasks.clone()).await?;
        crate::bucket_identity::start(&config.data, &tasks).await?;

        let lease_tracker = restore_lease_tracker(&mut identity, config.promise())?;
        let runtime: Arc<dyn Runtime> = Arc::new(opened.runtime);
        let data = node_data(&config, &claims, &folders, &link);
        data_of_inputs.get_or_init(|| Arc::clone(&data));
        let trees = TreeSource { steps: steps.clone(), data, runtime: Arc::clone(&runtime) };
        let listener =
            bind_peer_listener(&config, &address, &mut identity, certificate.as_ref()).await?;
        let peer_address = match listener {
            Some(bound) => {
                serve_peers(bound, &config, &folders, &trees, &link, &lease_tracker, &tasks)?
            }
            None => String::new(),
        };
        let watcher = bind_watcher(&config, &peer_address, &mut identity)?;

        serve_replicas(&config, &link, &runtime, &tasks);
        if let Some(certificate) = certificate {
            keep_renewing(certificate, link.clone(), config.data.clone(), &tasks);
        }

        let hello = wire::Hello {
            agent: identity.agent().to_owned(),
            witness: peer_address,
            watch_address: watcher.as_ref().map(Watcher::announcement),
            ..hello(&config, address, &machine)
        };

        let gpus = checks.start(&config, machine, sysfs.clone(), &tasks).await;
        let all_reduces =
            all_reduces(&config, &hello.address, variables, &gpus, &topology, &runtime);

        let tunnels = tunnels(&config, &link, &runtime, &tasks);
        let kept = KeptFolders::new(folders.clone());
        let sets = folders.data_sets;
        let calls = Calls::new(
            Arc::clone(&runtime),
            steps,
            sets.clone(),
            link.clone(),
            tunnels.clone(),
            tasks.clone(),
        );
        let monitor = Arc::clone(&gpus.monitor);
        let inspector =
            NodeInspector::new(monitor, config.isolates_users, claims, trees, kept, sets);

        Ok(Self {
            hello: Arc::new(Mutex::new(hello)),
            calls,
            tunnels,
            inspector,
            faults: Faults::new(&gpus.health),
            gpus,
            capacity_changed_at: Millis(0),
            isolates_gpus,
            sysfs,
            images,
            topology,
            all_reduces,
            identity,
            replicas: adopt(opened.adopted),
            runtime,
            events: opened.events,
            link,
            tasks,
            session: None,
            is_welcomed: false,
            connected: Arc::default(),
            shutdown: super::shutdown::Shutdown::default(),
            pending_orders: wire::Orders::default(),
            promise: config.promise(),
            data: config.data,
            node_name: config.node_name,
            disk_full: false,
            lease_tracker,
            watcher,
            leases: BTreeMap::new(),
            probe_replies: mpsc::channel(EVENT_CHANNEL_CAPACITY),
        })
    }
}

/// The owner's settings for the checks of the node's health.
struct HealthChecks {
    fatal_xids: FatalXids,
    script: Option<HealthScript>,
    is_driver_blocked: bool,
}

impl HealthChecks {
    fn of(config: &Config) -> Result<Self, Error> {
        let xid_changes = value_of(&config.variables, "MUSTER_FATAL_XIDS").unwrap_or_default();
        let fatal_xids = FatalXids::with_changes(xid_changes)?;
        let script = HealthScript::from_variables(&config.variables)?;
        if config.isolates_users
            && let Some(script) = &script
        {
            script.require_root_ownership()?;
        }
        Ok(Self { fatal_xids, script, is_driver_blocked: false })
    }

    /// Detects the machine. If the driver blocks, the agent starts without GPUs to report that.
    async fn detect_machine(&mut self, config: &Config) -> Result<Machine, machine::Error> {
        let data = config.data.clone();
        let overrides = config.overrides.clone();
        let detected = BlockingCall::new().run(move || machine::detect(&data, &overrides)).await;
        self.is_driver_blocked = detected.is_none();
        detected.unwrap_or_else(|| machine::detect_without_gpus(&config.data, &config.overrides))
    }

    async fn start(
        self,
        config: &Config,
        machine: Machine,
        sysfs: PathBuf,
        tasks: &Tasks,
    ) -> GpuWatch {
        let settings = GpuSettings {
            data: config.data.clone(),
            overrides: config.overrides.clone(),
            fatal_xids: self.fatal_xids,
            sysfs,
            variables: config.variables.clone(),
            starts_blocked: self.is_driver_blocked,
        };
        let gpus = GpuWatch::start(machine, settings, tasks).await;
        watch_disk(&config.data, gpus.health.clone(), tasks);
        match self.script {
            Some(script) => script.start(gpus.health.clone(), tasks),
            None => gpus.health.set(Source::Script, None),
        }
        gpus
    }
}

fn directory_error(config: &Config, source: std::io::Error) -> Error {
    Error::DataDirectory { path: config.data.clone(), source }
}

async fn authenticate(
    config: &Config,
    identity: &Identity,
) -> Result<(Credentials, Option<Certificate>), enrol::Error> {
    let node = config.node_name.as_str();
    enrol::credentials(&config.access, &config.data, &config.coordinator, node, identity.agent())
        .await
}

fn containers(config: &Config, credentials: &Credentials) -> Containers {
    let containers = Containers::new(config.runtime, config.engine.clone(), &config.variables);
    let image_folder = images_folder(&config.environments.root);
    let puller = ImagePuller::new(image_folder, config.registries.clone())
        .isolating_users(config.isolates_users);
    containers.with_images(puller.sharing(credentials))
}

/// Adds the labels that tell the scheduler what this agent can do.
fn add_labels(machine: &mut Machine, config: &Config, containers: &Containers) {
    if !containers.can_run() {
        machine.labels.insert(NO_CONTAINERS.0.into(), NO_CONTAINERS.1.into());
    }
    if config.isolates_users {
        machine.labels.insert(ISOLATION_LABEL.into(), "true".into());
    } else if !config.allows_other_users {
        machine.labels.insert(muster_model::annotations::OWNER_ONLY.into(), "true".into());
    }
    if config.claims.as_deref().is_some_and(muster_host::paths::is_shared_file_system) {
        machine.labels.insert(muster_model::annotations::SHARED_CLAIMS.into(), "true".into());
    }
}

fn step_folders(config: &Config, machine: &Machine, link: &Link) -> Result<StepFolders, Error> {
    let data =
        std::fs::canonicalize(&config.data).map_err(|error| directory_error(config, error))?;
    let claims = config.claims.clone().unwrap_or_else(|| data.join(muster_files::CLAIMS));
    let credentials = link.credentials().clone();
    Ok(StepFolders::new(&data, claims, config.isolates_users, machine.boot_id.clone(), credentials))
}

/// Starts to answer other agents. Returns the address at which they can ask this agent as a
/// witness, which is empty if it does not promise to stop its ranks.
fn serve_peers(
    listener: PeerListener,
    config: &Config,
    folders: &SentFolders,
    trees: &TreeSource,
    link: &Link,
    lease_tracker: &SharedLeaseTracker,
    tasks: &Tasks,
) -> Result<String, Error> {
    let address = listener.address.clone();
    let mut blobs = blob_service(config, folders, tasks)?;
    blobs.trees = Some(Arc::new(trees.clone()));
    // The coordinator plans moves and copies only between the nodes that offer these.
    if link.credentials().dialer().is_tls() {
        trees.steps.announce(address.clone());
        blobs.data_sets = Some(Arc::new(folders.data_sets.clone()));
    }
    listener.open(lease_tracker, blobs, link.credentials(), tasks);

    let is_witness = matches!(config.promise(), FencingPromise::StopAfter(_));
    Ok(if is_witness { address } else { String::new() })
}

fn node_caches(config: &Config) -> NodeCaches {
    NodeCaches {
        data: config.data.clone(),
        environments: config.environments.root.clone(),
        budget: config.disk_budget,
    }
}

fn tunnels(config: &Config, link: &Link, runtime: &Arc<dyn Runtime>, tasks: &Tasks) -> Tunnels {
    let node = config.node_name.to_string();
    Tunnels::new(node, link.credentials().clone(), Arc::clone(runtime), tasks.clone())
}

fn node_data(
    config: &Config,
    claims: &std::path::Path,
    folders: &SentFolders,
    link: &Link,
) -> Arc<NodeData> {
    let folders = folders.clone();
    let layout = Layout {
        node: config.node_name.to_string(),
        caches: node_caches(config),
        claims: claims.to_owned(),
        isolates_users: config.isolates_users,
        find_list: Box::new(move |name| folders.list(name)),
    };
    NodeData::new(layout, link.credentials().clone())
}

/// Opens the node's folders and environments, and trims its caches in the background.
fn open_caches(
    config: &Config,
    machine: &Machine,
    link: &Link,
    containers: Containers,
    inputs: StepInputs,
    tasks: &Tasks,
) -> Result<(SentFolders, Arc<MappedImages>), Error> {
    let caches = node_caches(config);
    caches.save();

    let folders = SentFolders::new(caches.clone(), link.clone());
    let mut images = MappedImages::open(&config.environments, gpu_target(machine))?;
    if config.isolates_users {
        images.confine_installers();
    }

    let images = images.with_inputs(inputs);
    let images =
        Arc::new(images.with_containers(containers).on_node(folders.clone(), caches.clone()));
    // This also removes partial builds and deletions left by a killed agent.
    tasks.spawn(CACHE_CLEANUP, async move {
        tokio::task::spawn_blocking(move || caches.enforce_budget()).await
    });
    Ok((folders, images))
}

/// Returns the agent's variables, and those that select the node's network.
fn replica_variables(config: &Config, address: &str, topology: &Topology) -> Vec<(String, String)> {
    let mut variables = config.variables.clone();
    for (name, value) in machine::network_variables(address, topology) {
        // A value set by the operator takes precedence.
        if value_of(&variables, name).is_none() && !nccl_config::sets(&variables, name) {
            variables.push((name.into(), value));
        }
    }
    variables
}

/// Returns the runtime's configuration, without GPUs.
fn runtime_config(
    config: &Config,
    address: &str,
    machine: &Machine,
    variables: &[(String, String)],
) -> RuntimeConfig {
    let mut runtime_config = RuntimeConfig::new(
        config.data.clone(),
        config.node_name.as_str(),
        address,
        machine,
        variables,
    );
    if let Some(limit) = config.log_limit {
        runtime_config.log_limit = limit / 2;
    }
    if let Some(claims) = &config.claims {
        runtime_config.claims.clone_from(claims);
    }

    runtime_config.node.agent = exec::variables(&config.data);
    runtime_config.isolates_users = config.isolates_users;
    runtime_config.cgroups = config.cgroups.clone();
    runtime_config.shim = config.shim.clone();
    runtime_config.inheritance.clone_from(&config.inheritance);
    runtime_config
}

fn adopt(adopted: Vec<AdoptedReplica>) -> Replicas {
    let mut replicas = Replicas::new();
    for replica in adopted {
        info!(replica = %replica.spec.name, fence = %replica.spec.fence, "took over a replica");
        replicas.adopt(replica.spec, replica.state, replica.updates);
    }
    replicas
}

/// Continues from the stored self-fencing promise, and stores the one that applies now.
fn restore_lease_tracker(
    identity: &mut Identity,
    promise: FencingPromise,
) -> Result<SharedLeaseTracker, Error> {
    let (agreed, members) = identity.agreed();
    let mut lease_tracker = LeaseTracker::new(INITIAL_LEASE.into(), agreed, members);
    lease_tracker.announce_promise(promise, since_boot());
    identity.set_promise(lease_tracker.promise()).map_err(Error::Identity)?;
    Ok(Arc::new(Mutex::new(lease_tracker)))
}

/// Binds the listener for other agents and stores its port. An agent that does not fence itself is
/// no witness, and listens only if it can serve its files to other machines.
async fn bind_peer_listener(
    config: &Config,
    address: &str,
    identity: &mut Identity,
    certificate: Option<&Certificate>,
) -> Result<Option<PeerListener>, Error> {
    let is_routable = address.parse::<std::net::IpAddr>().is_ok_and(|ip| !ip.is_loopback());
    let serves_files = is_routable && certificate.is_some();
    if !serves_files && !matches!(config.promise(), FencingPromise::StopAfter(_)) {
        return Ok(None);
    }

    let previous_port = identity.witness_port();
    let listener =
        PeerListener::bind(address, config.witness_port, previous_port, certificate).await?;
    if let Some(listener) = &listener {
        identity.set_witness_port(listener.port).map_err(Error::Identity)?;
    }
    Ok(listener)
}

/// Returns the service from which other agents fetch this node's folders, images and models.
fn blob_service(
    config: &Config,
    folders: &SentFolders,
    tasks: &Tasks,
) -> Result<BlobService, Error> {
    let images = local_images(&images_folder(&config.environments.root), tasks);
    let models = muster_models::Store::new(config.data.join(muster_files::MODELS_DIR));
    Ok(BlobService {
        folders: Some(folders.source()?),
        images: Some(images),
        models: Some(Arc::new(models)),
        trees: None,
        data_sets: None,
    })
}

/// Opens the sockets through which ranks and shims reach the coordinator.
fn serve_replicas(config: &Config, link: &Link, runtime: &Arc<dyn Runtime>, tasks: &Tasks) {
    let isolated = config.isolates_users.then(|| Arc::clone(runtime));
    exec::listen_for_ranks(&config.data, link, isolated.clone(), tasks);
    lighthouse::listen_for_shims(&config.data, link, isolated, tasks);
}

/// Binds the socket through which this agent watches other nodes, and stores its port.
fn bind_watcher(
    config: &Config,
    peer_address: &str,
    identity: &mut Identity,
) -> Result<Option<Watcher>, Error> {
    // An explicit `--cut-off-after` is the only timeout of the node's replicas.
    if config.cut_off != CutOff::ByAddress {
        return Ok(None);
    }
    let Ok(peer) = peer_address.parse::<std::net::SocketAddr>() else { return Ok(None) };

    let key = identity.watch_key().map_err(Error::Identity)?;
    match Watcher::bind(peer.ip(), identity.watch_port(), key) {
        Ok(watcher) => {
            identity.set_watch_port(watcher.address.port()).map_err(Error::Identity)?;
            Ok(Some(watcher))
        }
        Err(error) => {
            warn!(%error, "no listener for watching other nodes");
            Ok(None)
        }
    }
}

fn keep_renewing(certificate: Certificate, link: Link, data: PathBuf, tasks: &Tasks) {
    tasks.spawn(RENEW_CERTIFICATE, enrol::renew(certificate, link, data));
}

fn all_reduces(
    config: &Config,
    address: &str,
    variables: Vec<(String, String)>,
    gpus: &GpuWatch,
    topology: &Topology,
    runtime: &Arc<dyn Runtime>,
) -> Arc<AllReduces> {
    let libraries = config.data.join("libraries");
    // A killed agent leaves the links of its checks behind.
    let _ = std::fs::remove_dir_all(&libraries);

    Arc::new(AllReduces {
        address: address.to_owned(),
        libraries,
        environments: config.environments.root.clone(),
        variables,
        machine: gpus.machine.clone(),
        lost_gpus: gpus.health.broken_gpus(),
        health: gpus.health.clone(),
        runtime: Arc::clone(runtime),
        isolates_users: config.isolates_users,
        has_rdma: topology.has_rdma(),
        active: Mutex::default(),
    })
}

/// Builds a session's first message from the configuration and the machine. Callers fill in the
/// fields that are left empty.
fn hello(config: &Config, address: String, machine: &Machine) -> wire::Hello {
    let mut labels = machine.labels.clone();
    labels.insert("kubernetes.io/hostname".into(), config.node_name.to_string());
    if let Some(host) = &config.new_host_name {
        labels.insert(muster_model::annotations::HOST_NAME.into(), host.to_string());
    }
    labels.insert(muster_model::annotations::SERVICES.into(), "true".into());
    wire::Hello {
        node_name: config.node_name.to_string(),
        address,
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: muster_proto::SESSION_PROTOCOL,
        capacity: convert::capacity(&machine.capacity),
        labels: labels.into_iter().collect(),
        instance: instance_id(),
        log_jobs: Vec::new(),
        cluster: String::new(),
        agent: String::new(),
        cut_off_ms: match config.promise() {
            FencingPromise::StopAfter(after) => Some(after.0),
            FencingPromise::Nothing | FencingPromise::Unknown => None,
        },
        witness: String::new(),
        watch_address: None,
        members: Vec::new(),
        serves_calls: true,
        epoch: None,
        highest_account: None,
    }
}

/// Returns an id that is unique to this agent process: its pid and the current time.
fn instance_id() -> Vec<u8> {
    let started = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let nanos = started.map_or(0, |since| since.as_nanos());
    [&std::process::id().to_le_bytes()[..], &nanos.to_le_bytes()].concat()
}

fn isolates_gpus(variables: &[(String, String)], default: bool) -> bool {
    match machine::gpu_isolation_setting(variables) {
        Ok(setting) => setting.unwrap_or(default),
        Err(error) => {
            warn!("{error}");
            default
        }
    }
}
