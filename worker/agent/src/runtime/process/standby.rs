//! Standbys: fork servers that have run the leading imports of a job's program, so that its
//! restarts and repeated runs are warm without an annotation (`docs/warm-starts.md`).
//!
//! A job starts as it would without a standby. Once it has run for a while, or at once if it
//! repeats an earlier job, its Python process is looked up in `/proc` and described to the standby.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_agent_core::launch::{candidates, path_of};
use muster_model::annotations::WARM;
use muster_model::{JobId, RestartPolicy};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::machine::{processes, socket};
use muster_shim::record::{self, LAUNCH_FILE, Launch, SHIM_FILE, ShimProcess};
use muster_shim::warm::Invocation;
use tracing::warn;

use super::shared::{Key, Shared};
use super::standby_pool::{Program, Standby};
use super::warm::{Server, main_index, server_confinement, servers_folder};

const STANDBYS: TaskKind =
    TaskKind { name: "standbys", on_stop: OnStop::Abort, on_end: OnEnd::Log };

const DELAY_VARIABLE: &str = "MUSTER_STANDBY_AFTER";
const DEFAULT_DELAY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A replica is inspected at doubling intervals up to this one, because a shell may start Python
/// late.
const MAX_INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// How long a standby counts as needed after its job has left this node, to bridge a short backoff.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(10);
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// A job with replicas on this node.
#[derive(Debug)]
struct WatchedJob {
    /// The replica that is inspected.
    replica: Key,
    next_inspection: Instant,
    interval: Duration,
    /// The process that was last described to the standby.
    described_pid: Option<i32>,
    last_seen: Instant,
    /// Whether the job repeats an earlier one, so that a later one is likely.
    is_repetition: bool,
}

/// Starts the task that starts and stops standbys, unless the agent's environment turns them off.
pub(super) fn spawn(shared: &Arc<Shared>) {
    let Some(delay) = parse_delay(std::env::var(DELAY_VARIABLE).ok().as_deref()) else { return };
    let tasks = &shared.tasks;
    let shared = Arc::clone(shared);
    tasks.spawn(STANDBYS, async move {
        let mut jobs = BTreeMap::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let has_standbys = !shared.fork_servers.standbys.lock().by_job.is_empty();
            if jobs.is_empty() && !has_standbys && shared.replicas().is_empty() {
                continue;
            }
            let shared = Arc::clone(&shared);
            let polled = tokio::task::spawn_blocking(move || {
                poll(&shared, &mut jobs, delay);
                jobs
            });
            let Ok(updated) = polled.await else { return Ok::<(), Infallible>(()) };
            jobs = updated;
        }
    });
}

fn parse_delay(text: Option<&str>) -> Option<Duration> {
    match text {
        None | Some("") => Some(DEFAULT_DELAY),
        Some("never") => None,
        Some(text) => Some(text.parse::<u32>().map_or_else(
            |_| {
                warn!("{DELAY_VARIABLE}={text} is ignored; use a number of seconds, or `never`");
                DEFAULT_DELAY
            },
            |seconds| Duration::from_secs(seconds.into()),
        )),
    }
}

fn poll(shared: &Shared, jobs: &mut BTreeMap<JobId, WatchedJob>, delay: Duration) {
    let now = Instant::now();
    let mut first_replicas = BTreeMap::new();
    for (key, path) in shared.directories() {
        first_replicas.entry(key.0.job).or_insert((key, path));
    }

    let present: BTreeSet<JobId> = shared.replicas().keys().map(|(id, _)| id.job).collect();
    for (id, (replica, path)) in first_replicas {
        let new = || {
            let standbys = shared.fork_servers.standbys.lock();
            let is_repetition = standbys.needs_early_standby(id, |job| present.contains(job));
            WatchedJob {
                replica,
                next_inspection: if is_repetition { now } else { now + delay },
                interval: POLL_INTERVAL,
                described_pid: None,
                last_seen: now,
                is_repetition,
            }
        };

        let job = jobs.entry(id).or_insert_with(new);
        if job.replica != replica {
            *job = new();
        }

        if job.next_inspection <= now {
            job.next_inspection = now + job.interval;
            job.interval = (job.interval * 2).min(MAX_INSPECTION_INTERVAL);
            if let Err(error) = inspect(shared, job, &path, &present) {
                warn!(replica = %replica.0, %error, "no standby");
            }
        }
    }

    jobs.retain(|id, job| {
        if present.contains(id) {
            job.last_seen = now;
        }
        now < job.last_seen + RESTART_GRACE_PERIOD
    });

    shared.fork_servers.standbys.lock().prune(|id| jobs.contains_key(id));
}

/// Describes the replica's Python process to the job's standby, which is started if necessary.
fn inspect(
    shared: &Shared,
    job: &mut WatchedJob,
    replica: &Path,
    present: &BTreeSet<JobId>,
) -> io::Result<()> {
    let (Some(launch), Some(shim)) = (
        record::read::<Launch>(replica, LAUNCH_FILE)?,
        record::read::<ShimProcess>(replica, SHIM_FILE)?,
    ) else {
        return Ok(());
    };
    let starts_again = job.is_repetition || launch.spec.role.restart != RestartPolicy::Never;
    if !starts_again || !can_use_standby(&launch) {
        return Ok(());
    }
    let descendants = processes::descendants(shim.pid);
    let mut pids = descendants.iter().map(|process| process.pid.as_raw_pid());
    let Some(process) = pids.find_map(|pid| python_process(pid, &launch)) else { return Ok(()) };
    // A replica's own directory has another path in each generation.
    if job.described_pid.replace(process.pid) == Some(process.pid)
        || process.directory.starts_with(replica)
    {
        return Ok(());
    }
    let mut request = process.invocation.request(process.pid, &process.python, &process.directory);
    request["prepare"] = true.into();

    let address =
        |standby: &Standby| (standby.server.folder.clone(), standby.server.socket.clone());
    let (folder, name) = {
        let id = launch.spec.id.job;
        let program = Program::of(&launch, &shared.data);
        let mut standbys = shared.fork_servers.standbys.lock();
        standbys.inherit(id, &program, |job| present.contains(job));
        match standbys.by_job.entry(id) {
            Entry::Occupied(entry) => address(entry.get()),
            Entry::Vacant(entry) => {
                address(entry.insert(start(shared, &launch, replica, &process)?))
            }
        }
    };
    // The request holds the job's variables, and the job may have got another account since.
    if folder != servers_folder(&launch, &shared.data) {
        shared.fork_servers.standbys.lock().by_job.remove(&launch.spec.id.job);
        job.described_pid = None;
        return Ok(());
    }
    let mut stream = socket::connect(&folder, &name)?;
    stream.set_write_timeout(Some(SEND_TIMEOUT))?;
    stream.write_all(format!("{request}\n").as_bytes())
}

/// Whether the job runs the node's Python, and has made no choice about warm starts.
pub(super) fn can_use_standby(launch: &Launch) -> bool {
    let pod = &launch.spec.role.pod;
    let plan = &launch.containers[main_index(launch)];
    // A service has other replicas, and a standby for each would double its memory.
    !pod.is_service()
        && !pod.annotations.contains_key(WARM)
        && plan.engine.is_none()
        && plan.image.is_none()
}

fn start(
    shared: &Shared,
    launch: &Launch,
    replica: &Path,
    process: &PythonProcess,
) -> io::Result<Standby> {
    let name = process.python.file_name().unwrap_or_default();
    let is_layer = process.python.starts_with(replica);
    // A layer disappears with its replica. The environment below it comes last in the prefix.
    let interpreter = match launch.containers[main_index(launch)].toolbox.path_prefix.last() {
        Some(bin) if is_layer => Path::new(bin).join(name),
        _ => process.python.clone(),
    };

    // These decide where Python finds its libraries and packages.
    let variables = process.invocation.variables.iter().filter(|(name, _)| {
        ["HOME", "LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONNOUSERSITE", "PYTHONUSERBASE"]
            .contains(&name.as_str())
    });
    let job = format!("{}/{}", launch.spec.job.namespace.as_str(), launch.spec.job.name.as_str());
    let confinement = server_confinement(launch, &shared.data);
    let configure = |command: &mut Command, socket: &str| {
        command.args(["standby", &Server::ready_file(socket), &job]).envs(variables);
    };
    let servers = &shared.fork_servers;
    let server =
        servers.start(&interpreter, launch, confinement.as_ref(), &shared.data, configure)?;
    let users = launch.environments.iter().map(|users| users.register(server.pid()));

    Ok(Standby {
        _users: users.collect::<Result<_, _>>().map_err(io::Error::other)?,
        name: name.to_string_lossy().into_owned(),
        prefix: if is_layer { None } else { process.python.ancestors().nth(2).map(Path::to_owned) },
        program: Program::of(launch, &shared.data),
        last_used: Instant::now(),
        cards: confinement.map(|confinement| confinement.cards).unwrap_or_default(),
        server,
    })
}

/// A Python that the main container found through its `PATH`, where a wrapper can replace it.
struct PythonProcess {
    pid: i32,
    python: PathBuf,
    directory: PathBuf,
    invocation: Invocation,
}

fn python_process(pid: i32, launch: &Launch) -> Option<PythonProcess> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    let command_line = read("cmdline")?;
    let words: Vec<&str> = command_line.split_terminator('\0').collect();
    let (name, arguments) = match words.as_slice() {
        [_, "warm", wrapper, arguments @ ..] => (wrapper.rsplit('/').next()?, arguments),
        [name, arguments @ ..] => (*name, arguments),
        [] => return None,
    };
    if !name.strip_prefix("python")?.chars().all(|c| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let environment = read("environ")?;
    let variables = environment.split('\0').filter_map(|entry| entry.split_once('='));
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let invocation = Invocation::new(arguments, variables)?;

    let container = &launch.spec.role.pod.main_container().name;
    let prefix = &launch.containers[main_index(launch)].toolbox.path_prefix;
    let offered = path_of(prefix, launch.node.path.as_deref());
    let wrappers = if muster_shim::warm::is_offered(launch) { prefix.first() } else { None };
    let real = wrappers.map_or(offered.as_str(), |folder| &offered[folder.len() + 1..]);
    let path = invocation.variables.get("PATH")?;
    if invocation.variables.get("MUSTER_CONTAINER") != Some(container)
        || (*path != offered && path != real)
    {
        return None;
    }
    let directory = fs::read_link(format!("/proc/{pid}/cwd")).ok()?;
    let mut files = candidates(name, real, directory.to_str()?).into_iter().map(PathBuf::from);
    let python = files.find(|file| file.is_file())?;
    let is_in_bin = python.parent()?.file_name() == Some(OsStr::new("bin"));
    is_in_bin.then_some(PythonProcess { pid, python, directory, invocation })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_seconds_or_never() {
        assert_eq!(parse_delay(Some("0")), Some(Duration::ZERO));
        assert_eq!(parse_delay(Some("never")), None);
        for text in [None, Some(""), Some("soon"), Some("-1")] {
            assert_eq!(parse_delay(text), Some(DEFAULT_DELAY));
        }
    }
}
