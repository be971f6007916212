//! From a launch specification to a shim that runs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use muster_agent_core::launch;
use muster_model::{ContainerSpec, Generation, LaunchSpec, PodSpec, ResourceName};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::machine::cgroup::Limits;
use muster_shim::machine::random;
use muster_shim::record::{
    self, ContainerPlan, ImagePlan, LAUNCH, LAYERS, Launch, LogPlan, SHIM_LOG,
};
use muster_shim::{Failure, names_file_in};
use tokio::sync::oneshot;

use super::directory;
use super::shared::{Key, Shared};
use super::sweep;
use crate::runtime::contract::Seen;
use crate::runtime::images::{ExecutionEnvironment, Gang, ImageRequest, Logins, Turn};
use crate::runtime::logs::forget_old;

/// Work on an image. It ends soon after the replicas that wait for it, and the daemon with it, so that no uv is left.
const IMAGE: TaskKind = TaskKind { name: "image", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// A shim that was started.
#[derive(Debug)]
pub(super) struct Begun {
    pub(super) launch: Launch,
    pub(super) stream: UnixStream,
    pub(super) child: Child,
    /// Keeps the environments, until the shim has noted that it uses them.
    pub(super) environments: Environments,
}

/// The environments of a pod's images.
pub(super) type Environments = BTreeMap<String, ExecutionEnvironment>;

/// The containers of a pod, in the order of their plans.
fn containers(pod: &PodSpec) -> impl Iterator<Item = &ContainerSpec> {
    pod.init_containers.iter().chain(&pod.containers)
}

/// Finds the environments of all images of a pod.
pub(super) async fn environments(
    shared: &Arc<Shared>,
    key: Key,
    spec: &LaunchSpec,
) -> Result<Environments, Failure> {
    let pod = &spec.role.pod;
    let mut found = BTreeMap::new();
    for container in containers(pod) {
        let image = &container.image;
        if found.contains_key(image) {
            continue;
        }
        let environment = environment(shared, key, image, spec).await?;
        if let Some(warning) = &environment.warning {
            let text = warning.clone();
            shared.tell(key, Seen::Notice { text }).await;
        }
        found.insert(image.clone(), environment);
    }
    Ok(found)
}

async fn environment(
    shared: &Arc<Shared>,
    key: Key,
    image: &str,
    spec: &LaunchSpec,
) -> Result<ExecutionEnvironment, Failure> {
    let pod = &spec.role.pod;
    let Turn { lock, waiting } = shared.turns.of(image, &pod.annotations);
    let turn = match Arc::clone(&lock).try_lock_owned() {
        Ok(turn) => turn,
        Err(_) => {
            shared.mention(key, format!("waiting for the environment of image {image}"));
            lock.lock_owned().await
        }
    };
    let cancel = waiting.0.clone();
    let (busy, over) = oneshot::channel::<Infallible>();
    shared.tasks.spawn(IMAGE, async move {
        // Nothing is ever sent: it ends when the sender is gone.
        let _ = over.await;
        Ok::<(), Infallible>(())
    });
    let asker = Arc::clone(shared);
    let (image, annotations) = (image.to_owned(), pod.annotations.clone());
    let directory = spec.submit_dir.clone();
    let users: Vec<_> = containers(pod).filter(|container| container.image == image).collect();
    let pull = users.iter().find_map(|container| container.pull);
    let has_command = users.iter().all(|container| !container.command.is_empty());
    let is_chosen = pod.options().environment().is_some() || pod.options().packages().is_some();
    let needs_its_script =
        |container: &&ContainerSpec| needs_its_script(container, directory.as_deref());
    let has_script = !is_chosen && users.iter().any(needs_its_script);
    let logins = launch::logins(spec);
    let gang = format!("{} {}", spec.job_uid, spec.fence);
    let fetch_from = spec.fetch_from.clone();
    let is_alone = spec.witnesses.is_empty();
    let asked = tokio::task::spawn_blocking(move || {
        // Held here, because the work goes on for a moment when the replica is stopped.
        let _held = (turn, busy);
        let mut progress = |text: String| asker.mention(key, text);
        let logins = Logins(&logins);
        let gang = (!is_alone).then(|| Gang { id: &gang, fetch_from: fetch_from.as_deref() });
        let (image, annotations, directory) = (&image, &annotations, directory.as_deref());
        let request = ImageRequest {
            image,
            annotations,
            directory,
            pull,
            has_command,
            has_script,
            logins,
            gang,
            cancel: Some(&cancel),
        };
        asker.images.environment_for(&request, &mut progress)
    });
    match asked.await {
        Ok(Ok(environment)) => Ok(environment),
        Ok(Err(error)) => {
            // Whoever has just named it wants to hear of it. A job that has run already waits for its image.
            let is_named = pod.options().requires_image() == Ok(true);
            let permanent = error.permanent || is_named && spec.fence.generation == Generation(1);
            Err(Failure { why: error.why, permanent, cause: None })
        }
        Err(panic) => Err(Failure::passing(format!(
            "finding the environment of an image has failed: {panic}"
        ))),
    }
}

/// Whether a command names a script that is neither on this machine nor in a volume, so that only the image can have it. One that
/// is missing where the job was submitted is a mistake.
fn needs_its_script(container: &ContainerSpec, submit_dir: Option<&str>) -> bool {
    let mut words = container.command.iter().chain(&container.args);
    let is_script = |word: &&String| {
        !word.contains(char::is_whitespace) && (word.ends_with(".py") || word.ends_with(".sh"))
    };
    // What follows is for the script.
    words.find(is_script).is_some_and(|script| {
        let path = match &container.working_dir {
            Some(start) => Path::new(start).join(script),
            None if script.starts_with('/') => script.into(),
            None => return submit_dir.is_none(),
        };
        let is_mounted = container.mounts.iter().any(|mount| path.starts_with(&mount.path));
        !is_mounted && !path.exists()
    })
}

/// How many GPUs a pod needs: the sum over its containers, or the most that an init container needs.
pub(super) fn gpus_needed(pod: &PodSpec) -> usize {
    let sum: usize = pod.containers.iter().map(gpus_of).sum();
    let most = pod.init_containers.iter().map(gpus_of).max();
    sum.max(most.unwrap_or(0))
}

fn gpus_of(container: &ContainerSpec) -> usize {
    let gpu = ResourceName::nvidia_gpu();
    let amount = container.requests.get(&gpu).max(container.limits.get(&gpu));
    usize::try_from(amount).unwrap_or(usize::MAX)
}

/// Decides what each container gets, and makes the layers, in `layers`.
fn plans(
    spec: &LaunchSpec,
    environments: &Environments,
    gpus: &[u32],
    layers: &Path,
) -> Result<Vec<ContainerPlan>, Failure> {
    let (pod, submit_dir) = (&spec.role.pod, spec.submit_dir.as_deref());
    let mut given = 0;
    let first = pod.init_containers.len();
    let plan = |(index, container): (usize, &ContainerSpec)| {
        let count = gpus_of(container);
        // Init containers run before the others and may use the same devices.
        let from = if index < first { 0 } else { given };
        if index >= first {
            given += count;
        }
        let environment = &environments[&container.image];
        let toolbox = environment.source.toolbox(&layers.join(index.to_string()));
        Ok(ContainerPlan {
            toolbox: toolbox.map_err(|error| Failure::passing(error.to_string()))?,
            described: environment.description.clone(),
            gpus: gpus.iter().skip(from).take(count).copied().collect(),
            engine: environment.source.engine(),
            image: environment
                .source
                .image()
                .map(|image| ImagePlan { submit_dir: submitted(container, submit_dir), ..image }),
        })
    };
    containers(pod).enumerate().map(plan).collect()
}

/// The directory that a job was submitted from, if the command names a file in it. A container from an image sees nothing else
/// of the machine that its manifest does not mention.
fn submitted(container: &ContainerSpec, submit_dir: Option<&str>) -> Option<PathBuf> {
    let folder = Path::new(submit_dir?);
    let words = container.command.iter().chain(&container.args);
    names_file_in(folder, words).then(|| folder.to_owned())
}

/// Makes the replica's directory and control groups and starts its shim. Blocks.
pub(super) fn begin(
    shared: &Shared,
    spec: LaunchSpec,
    environments: Environments,
    gpus: &[u32],
) -> Result<Begun, Failure> {
    let name = directory::name(&spec);
    let path = shared.data.replica(&name);
    let result = build(shared, spec, environments, gpus);
    if result.is_err() {
        shared.cgroups.named(&name).remove();
        let _ = sweep::remove_directory(&path);
    }
    result
}

fn build(
    shared: &Shared,
    spec: LaunchSpec,
    environments: Environments,
    gpus: &[u32],
) -> Result<Begun, Failure> {
    let name = directory::name(&spec);
    let path = shared.data.replica(&name);
    let failed = |what: &str, error: &io::Error| {
        Failure::passing(format!("cannot make {what} on node {}: {error}", shared.config.node.name))
    };
    // What an agent that was killed had begun is worth nothing.
    sweep::remove_directory(&path)
        .and_then(|()| directory::make(&path))
        .map_err(|error| failed("the replica's directory", &error))?;
    directory::make(&shared.data.logs_of(&spec.job_uid))
        .map_err(|error| failed("the job's log directory", &error))?;
    forget_old(&shared.data.logs_of(&spec.job_uid), &spec.short_name);
    let limits: Vec<Limits> = containers(&spec.role.pod).map(Limits::of).collect();
    let groups = shared
        .cgroups
        .create(&name, &limits)
        .map_err(|error| failed("the replica's control groups", &error))?;
    let log = shared.data.log(&spec.job_uid, &spec.short_name, spec.fence.generation);
    let mut launch = Launch {
        reports: None,
        marker: random::hexadecimal().map_err(|error| failed("a random marker", &error))?,
        node: shared.config.node.clone(),
        containers: plans(&spec, &environments, gpus, &path.join(LAYERS))?,
        environments: environments.values().filter_map(|one| one.source.users()).collect(),
        groups,
        cards: shared.config.cards.clone(),
        log: LogPlan { file: log, limit: shared.config.log_limit },
        claims: shared.config.claims.clone(),
        spec,
    };
    if let Err(error) = shared.fork_servers.offer(&mut launch, &environments, &shared.data) {
        tracing::warn!(replica = launch.spec.name, %error, "no warm start");
    }
    record::write(&path, LAUNCH, &launch)
        .map_err(|error| failed("the replica's launch file", &error))?;
    let (child, stream) =
        start(shared, &path).map_err(|error| failed("the replica's shim", &error))?;
    Ok(Begun { launch, stream, child, environments })
}

/// Starts the shim and connects to it.
///
/// The shim inherits its listening socket as standard input. So there is no moment at which it runs and cannot
/// be reached: whether a replica has a shim is told by whether its socket is listened on, even right after
/// this agent was killed. The connection is made before the shim is, so that one that ends at once is heard out.
fn start(shared: &Shared, path: &Path) -> io::Result<(Child, UnixStream)> {
    let listener = directory::listen(path)?;
    let stream = directory::connect(path)?;
    let complaints = File::create(path.join(SHIM_LOG))?;
    let shim = &shared.config.shim;
    let child = Command::new(&shim.program)
        .arg0("muster")
        .args(&shim.arguments)
        .arg(path)
        .env_clear()
        .stdin(Stdio::from(OwnedFd::from(listener)))
        .stdout(Stdio::null())
        .stderr(Stdio::from(complaints))
        .spawn()
        .map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", shim.program.display()))
        })?;
    Ok((child, stream))
}

/// What a shim that failed has to say for itself.
pub(super) fn complaint(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path.join(SHIM_LOG)).ok()?;
    let last = text.lines().rev().find(|line| !line.trim().is_empty())?;
    Some(last.to_owned())
}
