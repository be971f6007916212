//! Prepares a replica from its launch specification and starts its shim.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use muster_agent_core::launch::{self, NodeFacts};
use muster_environments::{JobHistory, Users};
use muster_files::{WorkLock, kept_tmp};
use muster_host::paths::names_file_in;
use muster_machine::GpuOffer;
use muster_model::package_pins::PackagePins;
use muster_model::{
    ContainerSpec, Generation, GpuVendor, LaunchSpec, PodSpec, ResourceName, StartFailure,
};
use muster_privileges::{Confinement, access_files};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::Failure;
use muster_shim::machine::cgroup::{Cgroups, Limits};
use muster_shim::machine::random;
use muster_shim::record::{
    self, ContainerPlan, GpuIsolation, INHERITED_PREFIX, ImagePlan, LAUNCH_FILE, LAYERS_DIR,
    Launch, LogPlan, SHIM_LOG,
};
use tokio::sync::oneshot;

use super::devices::Allocation;
use super::kernels::KernelCache;
use super::rights::ReplicaAccount;
use super::shared::{Key, Shared};
use super::shim_link::ShimLink;
use super::{directory, gpu_access, inheritance, isolation};
use crate::runtime::images::{ExecutionEnvironment, Gang, ImageRequest, Logins, Source};

/// Tracks work on an image. The work ends soon after the last replica stops waiting for it. The
/// daemon waits for that, so that no uv process is left behind.
const IMAGE: TaskKind = TaskKind { name: "image", on_stop: OnStop::Wait, on_end: OnEnd::Log };

#[derive(Debug)]
pub(super) struct StartedShim {
    pub(super) launch: Launch,
    pub(super) link: ShimLink,
    pub(super) child: Child,
    /// Prevents eviction of the environments until the shim has registered as their user.
    pub(super) environments: Environments,
}

/// The environments of a pod's images.
pub(super) type Environments = BTreeMap<String, ExecutionEnvironment>;

/// Returns where a shim registers as a user of these environments.
pub(super) fn users_of(environments: &Environments) -> Vec<Users> {
    environments.values().filter_map(|environment| environment.source.users()).collect()
}

/// Returns the packages of these environments, which were chosen for the pins `ordered`.
pub(super) fn packages_of(environments: &Environments, ordered: &PackagePins) -> PackagePins {
    let mut found = PackagePins::new();
    for environment in environments.values() {
        let Source::Shared(environment) = &environment.source else { continue };
        let mut pin = environment.pin();
        pin.is_final = ordered.contains_key(&environment.pin_key);
        if !pin.versions.is_empty() {
            found.insert(environment.pin_key.clone(), pin);
        }
    }
    found
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Replica,
    Standby,
}

/// What a shim is started for.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) spec: LaunchSpec,
    pub(super) environments: Environments,
    pub(super) gpus: Allocation,
    pub(super) chosen: Option<ReplicaAccount>,
    pub(super) purpose: Purpose,
}

/// The containers of a pod, in the order of their plans.
pub(super) fn containers(pod: &PodSpec) -> impl Iterator<Item = &ContainerSpec> {
    pod.init_containers.iter().chain(&pod.containers)
}

/// Finds the environments of all images of a pod.
pub(super) async fn environments(
    shared: &Arc<Shared>,
    key: Key,
    spec: &LaunchSpec,
    chosen: Option<&ReplicaAccount>,
) -> Result<Environments, Failure> {
    let pod = &spec.role.pod;
    let mut found = BTreeMap::new();
    for container in containers(pod) {
        let image = &container.image;
        if found.contains_key(image) {
            continue;
        }
        let environment = environment(shared, key, image, spec, chosen).await?;
        found.insert(image.clone(), environment);
    }
    Ok(found)
}

async fn environment(
    shared: &Arc<Shared>,
    key: Key,
    image: &str,
    spec: &LaunchSpec,
    chosen: Option<&ReplicaAccount>,
) -> Result<ExecutionEnvironment, Failure> {
    let pod = &spec.role.pod;
    let WorkLock { lock, cancel_guard } = shared.image_locks.get(image, &pod.annotations);
    let guard = match Arc::clone(&lock).try_lock_owned() {
        Ok(guard) => guard,
        Err(_) => {
            shared.report_progress(key, format!("waiting for the environment of image {image}"));
            lock.lock_owned().await
        }
    };

    let cancel = cancel_guard.0.clone();
    let (busy, finished) = oneshot::channel::<Infallible>();
    shared.tasks.spawn(IMAGE, async move {
        // Nothing is ever sent; this returns when the sender is dropped.
        let _ = finished.await;
        Ok::<(), Infallible>(())
    });

    let task_shared = Arc::clone(shared);
    let image = image.to_owned();
    let annotations = pod.annotations.clone();
    let directory = spec.submit_dir.clone();
    let users: Vec<_> = containers(pod).filter(|container| container.image == image).collect();
    let pull = users.iter().find_map(|container| container.pull);
    let has_command = users.iter().all(|container| !container.command.is_empty());
    let is_chosen = pod.options().environment().is_some() || pod.options().packages().is_some();
    let rights = chosen.map(|chosen| file_rights(shared, spec, chosen));
    let allows_engine = chosen.is_none_or(|chosen| chosen.allows_root);

    let is_service = pod.is_service() || pod.has_private_ports();
    let needs_its_script = |container: &&ContainerSpec| {
        needs_its_script(container, directory.as_deref(), rights.as_ref())
    };
    let has_script = !is_chosen && users.iter().any(needs_its_script);
    let logins = launch::logins(spec);
    let gang = format!("{} {}", spec.job_uid, spec.fence);
    let fetch_from = spec.fetch_from.clone();
    let history = JobHistory {
        pins: spec.downloads.packages.clone(),
        has_run: spec.fence.generation.0 > 1 + spec.downloads.spent_generations,
    };

    let uses_gpus = spec.role.uses_gpus();
    let is_alone = spec.witnesses.is_empty();
    let resolving = tokio::task::spawn_blocking(move || {
        // These are held here because the work continues briefly if the replica is stopped.
        let _held = (guard, busy);
        let mut progress = |text: String| task_shared.report_progress(key, text);
        let logins = Logins(&logins);
        let gang = (!is_alone).then(|| Gang { id: &gang, fetch_from: fetch_from.as_deref() });
        let image = &image;
        let annotations = &annotations;

        let directory = directory.as_deref();
        let request = ImageRequest {
            image,
            annotations,
            directory,
            pull,
            has_command,
            has_script,
            logins,
            gang,
            history: Some(&history),
            cancel: Some(&cancel),
            rights: rights.as_ref(),
            allows_engine,
            is_service,
            uses_gpus,
        };

        task_shared.images.environment_for(&request, &mut progress)
    });

    match resolving.await {
        Ok(Ok(environment)) => Ok(environment),
        Ok(Err(error)) => {
            // A new job that requires the image fails at once, so that its submitter sees the
            // error. A job that has already run keeps retrying.
            let is_required = pod.options().requires_image() == Ok(true);
            let permanent =
                error.permanent || is_required && spec.fence.generation == Generation(1);
            // The first generation does not wait, because its submitter may be watching.
            if error.cause == Some(StartFailure::LoginRefused)
                && !pod.is_service()
                && spec.fence.generation > Generation(1)
            {
                let pause = shared.refused_logins.next_pause(&spec.job_uid, Instant::now());
                shared.report_progress(key, format!("waiting for a new login: {}", error.reason));
                tokio::time::sleep(pause).await;
            }
            Err(Failure { reason: error.reason, permanent, cause: error.cause })
        }
        Err(panic) => Err(Failure::transient(format!(
            "finding the environment of an image has failed: {panic}"
        ))),
    }
}

fn file_rights(shared: &Shared, spec: &LaunchSpec, chosen: &ReplicaAccount) -> Confinement {
    muster_files::rights::file_rights(&shared.data, &spec.job_uid, chosen.account.clone())
}

/// Whether a command refers to a script that is neither on this machine nor in a volume, so that
/// only the image can contain it. A script missing from the submit directory is a user error and
/// does not count.
fn needs_its_script(
    container: &ContainerSpec,
    submit_dir: Option<&str>,
    rights: Option<&Confinement>,
) -> bool {
    let mut words = container.command.iter().chain(&container.args);
    let is_script = |word: &&String| {
        !word.contains(char::is_whitespace) && (word.ends_with(".py") || word.ends_with(".sh"))
    };
    // Only the first script counts; later words are its arguments.
    words.find(is_script).is_some_and(|script| {
        let path = match &container.working_dir {
            Some(start) => Path::new(submit_dir.unwrap_or_default()).join(start).join(script),
            None if script.starts_with('/') => script.into(),
            None => return submit_dir.is_none(),
        };
        let is_mounted = container.mounts.iter().any(|mount| path.starts_with(&mount.path));
        !is_mounted && !access_files(rights, || path.exists()).unwrap_or(false)
    })
}

/// Returns the number of GPUs of each resource that a pod needs: the sum over its containers, or
/// the maximum over its init containers if that is larger.
pub(super) fn gpus_needed(pod: &PodSpec, vendor: GpuVendor) -> BTreeMap<ResourceName, usize> {
    let needed = |resource: &ResourceName| {
        let count = |container| gpus_of(container, resource);
        let sum: usize = pod.containers.iter().map(count).sum();
        (resource.clone(), pod.init_containers.iter().map(count).fold(sum, usize::max))
    };
    let amounts = containers(pod).flat_map(|spec| spec.requests.iter().chain(spec.limits.iter()));
    amounts.map(|(name, _)| name).filter(|name| vendor.makes(name)).map(needed).collect()
}

fn gpus_of(container: &ContainerSpec, resource: &ResourceName) -> usize {
    let amount = container.requests.get(resource).max(container.limits.get(resource));
    usize::try_from(amount).unwrap_or(usize::MAX)
}

/// Builds the plan of each container, and creates their layers in `layers`.
fn plans(
    spec: &LaunchSpec,
    environments: &Environments,
    gpus: &Allocation,
    layers: &Path,
    rights: Option<&Confinement>,
) -> Result<Vec<ContainerPlan>, Failure> {
    let pod = &spec.role.pod;
    let submit_dir = spec.submit_dir.as_deref();
    let init_count = pod.init_containers.len();
    let plan = |(index, container): (usize, &ContainerSpec)| {
        // Init containers run before the others and may use the same devices.
        let earlier = &pod.containers[..index.saturating_sub(init_count)];
        let own_gpus = gpus.iter().flat_map(|(resource, indices)| {
            let offset = earlier.iter().map(|other| gpus_of(other, resource)).sum();
            let has_share = spec.shared_gpu.is_some() && index == init_count + pod.main;
            indices.iter().skip(offset).take(gpus_of(container, resource).max(has_share.into()))
        });

        let environment = &environments[&container.image];
        let sent_folder = pod.options().folder().and(submit_dir).map(Path::new);
        let layer = layers.join(index.to_string());
        let toolbox = environment.source.toolbox(&layer, sent_folder, rights);
        Ok(ContainerPlan {
            toolbox: toolbox.map_err(|error| Failure::transient(error.to_string()))?,
            described: environment.description.clone(),
            gpus: own_gpus.copied().collect(),
            engine: environment.source.engine(),
            image: environment.source.image().map(|image| ImagePlan {
                submit_dir: submit_dir_to_mount(container, submit_dir, rights),
                ..image
            }),
        })
    };

    containers(pod).enumerate().map(plan).collect()
}

/// Returns the submit directory if the command refers to a file in it. Apart from that directory, a
/// container that runs from an image sees only the host paths in its manifest.
fn submit_dir_to_mount(
    container: &ContainerSpec,
    submit_dir: Option<&str>,
    rights: Option<&Confinement>,
) -> Option<PathBuf> {
    let folder = Path::new(submit_dir?);
    let words = container.command.iter().chain(&container.args);
    access_files(rights, || names_file_in(folder, words)).ok()?.then(|| folder.to_owned())
}

/// Creates the replica's directory and control groups and starts its shim. Cleans up on failure.
pub(super) async fn start_shim(
    shared: &Arc<Shared>,
    request: Request,
) -> Result<StartedShim, Failure> {
    let inherited = inheritance::of_pod(&shared.config, &request.spec.role.pod).await?;
    let mut node = shared.devices().describe(&shared.config.node);
    if let Some(inheritance) = &shared.config.inheritance {
        inheritance.apply(&mut node, inherited);
    }

    let shared = Arc::clone(shared);
    let started = tokio::task::spawn_blocking(move || create_replica(&shared, request, node));
    started.await.unwrap_or_else(|panic| {
        Err(Failure::transient(format!("the preparation has failed: {panic}")))
    })
}

fn create_replica(
    shared: &Shared,
    mut request: Request,
    node: NodeFacts,
) -> Result<StartedShim, Failure> {
    let name = directory::name(&request.spec);
    let path = shared.data.replica(&name);
    // Where root is allowed, an image runs as its own user.
    let has_image = request
        .environments
        .values()
        .any(|environment| matches!(environment.source, Source::Image(_) | Source::Engine { .. }));
    request.chosen.take_if(|chosen| chosen.allows_root && has_image);
    let cgroups = cgroups_of(shared, request.chosen.as_ref());
    let result = try_create_replica(shared, request, node);
    if result.is_err() {
        cgroups.named(&name).remove();
        let _ = muster_disk::remove_tree(&path);
    }
    result
}

fn cgroups_of(shared: &Shared, chosen: Option<&ReplicaAccount>) -> Cgroups {
    match chosen {
        Some(chosen) => shared.cgroups.of_account(chosen.account.uid),
        None => shared.cgroups.clone(),
    }
}

fn try_create_replica(
    shared: &Shared,
    request: Request,
    mut node: NodeFacts,
) -> Result<StartedShim, Failure> {
    let Request { spec, environments, gpus, chosen, purpose } = request;
    let name = directory::name(&spec);
    let path = shared.data.replica(&name);
    let failed = |what: &str, error: &io::Error| {
        Failure::transient(format!(
            "cannot make {what} on node {}: {error}",
            shared.config.node.name
        ))
    };

    // Discard any partial directory left by a killed agent.
    muster_disk::remove_tree(&path)
        .and_then(|()| muster_disk::create_private_dir(&path))
        .map_err(|error| failed("the replica's directory", &error))?;
    muster_disk::create_private_dir(&shared.data.logs_of(&spec.job_uid))
        .map_err(|error| failed("the job's log directory", &error))?;

    let limits: Vec<Limits> = containers(&spec.role.pod).map(Limits::of).collect();
    let account = chosen.as_ref().map(|chosen| &chosen.account);
    if shared.config.isolates_users {
        muster_files::rights::record_account(&shared.data, &spec.job_uid, account)
            .map_err(|error| failed("the record of the job's account", &error))?;
    }

    let helpers = account
        .map_or(Ok(None), |account| shared.cgroups.create_account(account.uid))
        .map_err(|error| failed("the account's control groups", &error))?;
    let rights = chosen.as_ref().map(|chosen| file_rights(shared, &spec, chosen));
    let groups = cgroups_of(shared, chosen.as_ref())
        .create(&name, &limits)
        .map_err(|error| failed("the replica's control groups", &error))?;
    if spec.role.pod.is_notebook() {
        groups.kill_singly_on_oom(limits.len());
    }

    let log = shared.data.log(&spec.job_uid, &spec.short_name, spec.fence.generation);
    node.agent.extend(crate::bucket_identity::variable(shared.data.path(), &spec));

    let GpuOffer { cards, amd_devices, .. } = shared.devices().offer.clone();
    let mut launch = Launch {
        reports: None,
        marker: random::hexadecimal().map_err(|error| failed("a random marker", &error))?,
        node,
        containers: plans(&spec, &environments, &gpus, &path.join(LAYERS_DIR), rights.as_ref())?,
        environments: users_of(&environments),
        groups,
        cards,
        gpu_isolation: GpuIsolation::Off,
        amd_devices,
        probes_gpus: false,
        log: LogPlan { file: log, limit: shared.config.log_limit },
        claims: shared.config.claims.clone(),
        isolation: None,
        is_standby: purpose == Purpose::Standby,
        standby_after: None,
        standby_needs_idle_cores: false,
        spec,
    };
    launch.gpu_isolation = gpu_access::isolate(shared, &launch, account.map(|account| account.uid));
    gpu_access::plan(shared, &mut launch, &environments);
    if let Some(chosen) = chosen {
        isolation::plan(shared, &mut launch, &environments, chosen, helpers)?;
    }

    if let Err(error) = KernelCache::new(shared.data.path()).provide(&path, &mut launch) {
        tracing::warn!(replica = launch.spec.name, %error, "no cache for compiled kernels");
    }
    if let Err(error) = shared.fork_servers.offer(&mut launch, &environments, &shared.data) {
        tracing::warn!(replica = launch.spec.name, %error, "no warm start");
    }
    shared.standbys.schedule(&mut launch);

    if let Some(module) = &shared.module {
        module.provide(&path, &launch);
    }

    kept_tmp::named::restore(&shared.data, &launch)
        .map_err(|error| failed("the files that the job left in /tmp", &error))?;

    if let Some(confined) = &launch.isolation {
        isolation::hand_over(&shared.data, &path, &launch, confined)
            .map_err(|error| failed("the account's files", &error))?;
    }

    record::write(&path, LAUNCH_FILE, &launch)
        .map_err(|error| failed("the replica's launch file", &error))?;
    let (child, link) = spawn_shim(shared, &path, &launch.node)
        .map_err(|error| failed("the replica's shim", &error))?;
    Ok(StartedShim { launch, link, child, environments })
}

/// Starts the shim and connects to it.
///
/// The shim inherits its listening socket as standard input, so a running shim is always reachable.
/// A listening socket therefore proves that a replica has a shim, even right after this agent was
/// killed. The connection is made first, so that the reports of a shim that exits immediately are
/// not lost.
fn spawn_shim(shared: &Shared, path: &Path, node: &NodeFacts) -> io::Result<(Child, ShimLink)> {
    let listener = directory::listen(path)?;
    let link = ShimLink::new(directory::connect(path)?)?;
    let error_log = File::create(path.join(SHIM_LOG))?;
    let shim = &shared.config.shim;
    let child = Command::new(&shim.program)
        .arg0("muster")
        .args(&shim.arguments)
        .arg(path)
        .env_clear()
        .envs(
            node.inherited.iter().map(|(name, value)| (format!("{INHERITED_PREFIX}{name}"), value)),
        )
        .stdin(Stdio::from(OwnedFd::from(listener)))
        .stdout(Stdio::null())
        .stderr(Stdio::from(error_log))
        .spawn()
        .map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", shim.program.display()))
        })?;
    Ok((child, link))
}

/// Returns the last line that a shim wrote to its error log.
pub(super) fn last_error(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path.join(SHIM_LOG)).ok()?;
    let last = text.lines().rev().find(|line| !line.trim().is_empty())?;
    Some(last.to_owned())
}
