//! Adopts the replicas that an agent finds in its data directory when it starts.
//!
//! | Directory state | Meaning | Action |
//! |---|---|---|
//! | no launch file | preparation was interrupted before any process started | remove the directory |
//! | a torn launch file, and no process | the machine lost power | set the directory aside |
//! | the launch file of a standby | it ends with the agent that started it | kill the remaining processes and remove the directory |
//! | an exit record | the replica has exited | report the exit |
//! | the socket accepts connections | the shim is alive | query the shim and follow it |
//! | no listener and no shim record | preparation was interrupted | remove the directory |
//! | no listener, but a shim record | the shim was killed, or the machine restarted | kill the remaining processes and report the replica as lost |

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::{Observation, Update};
use muster_files::{Found, kept_tmp};
use muster_model::ExitStatus;
use muster_model::observation::RunReport;
use muster_shim::protocol::{Report, Stage};
use muster_shim::record::{EXIT_FILE, ExitRecord, LAUNCH_FILE, Launch, SHIM_FILE, ShimProcess};
use thiserror::Error;
use tokio::time::{Instant, timeout_at};
use tracing::{info, warn};

use super::directory;
use super::gpu_access;
use super::replica::{self, Origin};
use super::shared::{Key, Shared};
use super::shim_link::ShimLink;
use super::sweep;
use super::torn::{self, Record};
use crate::runtime::contract::AdoptedReplica;

/// The time that all shims together have to reply. A shim that does not reply is considered dead.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum time that each shim has to reply, even after the overall timeout.
const MIN_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a runtime cannot be opened.
#[derive(Debug, Error)]
pub enum Error {
    /// The data directory cannot be used.
    #[error("cannot use {path}: {source}; name another directory, or make it writable")]
    Directory {
        /// The directory, or a path in it.
        path: PathBuf,
        source: io::Error,
    },
    /// A replica's directory cannot be read or parsed.
    #[error(
        "the replica in {path} cannot be understood: {source}; it may still run, so this agent \
         does not start beside it: start the version of Muster that began it, or end its processes \
         and remove that directory"
    )]
    Replica {
        /// The replica's directory.
        path: PathBuf,
        source: io::Error,
    },
    /// Another agent is using the data directory.
    #[error(
        "{path} is in use by another agent; stop it, or give this one a data directory of its own"
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
}

/// The state of a replica's directory, before its shim is queried.
enum DirectoryState {
    Incomplete,
    Torn,
    Standby(Box<Launch>),
    Ended(Box<Launch>, Box<ExitRecord>),
    Listening(Box<Launch>, std::os::unix::net::UnixStream),
    Lost(Box<Launch>),
}

/// Finds all replicas, starts a task for each one that is kept, and cleans up the others.
pub(super) async fn adopt(shared: &Arc<Shared>) -> Result<Vec<AdoptedReplica>, Error> {
    let mut adopted = Vec::new();
    let mut known = BTreeSet::new();
    let mut lost_replicas = Vec::new();

    // Scan all directories first, then query the shims, and sweep lost replicas last because that
    // is slow.
    let mut directories = scan(shared)?;
    // An adopted replica prepares a standby of the same name at once.
    directories.sort_by_key(|(_, found)| !matches!(found, DirectoryState::Standby(_)));
    let mut run_reports = end_observed_runs(shared, &directories).await;
    let deadline = Instant::now() + ADOPTION_TIMEOUT;
    for (path, found) in directories {
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        match found {
            DirectoryState::Incomplete => {
                info!(directory = %path.display(), "an unfinished preparation is removed");
                remove_incomplete(&path);
                continue;
            }
            DirectoryState::Torn => {
                // The coordinator's next order for the replica is answered with its loss.
                torn::set_aside(shared, &path)
                    .map_err(|source| Error::Directory { path, source })?;
                continue;
            }
            DirectoryState::Standby(launch) => {
                sweep::sweep(&path, &launch, true).await;
                sweep::remove_groups(launch.groups).await;
                remove_incomplete(&path);
                continue;
            }
            DirectoryState::Ended(launch, record) => {
                if launch.isolation.is_some() {
                    // The job itself may have written the record.
                    sweep::sweep(&path, &launch, false).await;
                }
                let state = Observation::Exited(record.exit);
                let outputs = record.outputs.map(Update::Outputs);
                let others = outputs.into_iter().chain(record.curves.map(Update::Curves));
                let others = others.chain(record.software.map(Update::Software));
                let run = run_reports.remove(&(launch.spec.id, launch.spec.fence));
                let others = others.chain(run.map(|report| Update::Run(Box::new(report))));
                let updates = [Update::Metrics(record.metrics)].into_iter().chain(others).collect();
                adopted
                    .push(AdoptedReplica { updates, ..adopt_exited(shared, launch, state).await });
            }
            DirectoryState::Listening(launch, stream) => {
                let link = ShimLink::new(stream).ok();
                // A slow shim must not cause the next one to be declared dead.
                let reply_deadline = deadline.max(Instant::now() + MIN_REPLY_TIMEOUT);
                match query_shim(shared, launch, link, reply_deadline).await {
                    Ok(replica) => adopted.push(replica),
                    Err(launch) => lost_replicas.push((path, launch)),
                }
            }
            DirectoryState::Lost(launch) => lost_replicas.push((path, launch)),
        }

        known.extend(name);
    }

    for (path, launch) in lost_replicas {
        let run = run_reports.remove(&(launch.spec.id, launch.spec.fence));
        let mut replica = adopt_lost(shared, &path, launch).await;
        replica.updates.extend(run.map(|report| Update::Run(Box::new(report))));
        adopted.push(replica);
    }
    // The directory of a new standby exists before its groups do.
    let is_unknown = |name: &&String| !known.contains(*name) && !shared.data.replica(name).exists();
    for cgroups in shared.cgroups.accounts().iter().chain([&shared.cgroups]) {
        for name in cgroups.replicas().iter().filter(is_unknown) {
            let groups = cgroups.named(name);
            groups.kill();
            sweep::remove_groups(groups).await;
        }
    }

    Ok(adopted)
}

fn scan(shared: &Shared) -> Result<Vec<(PathBuf, DirectoryState)>, Error> {
    let folder = shared.data.replicas();
    let unusable = |path: &Path| {
        let path = path.to_owned();
        move |source| Error::Directory { path, source }
    };
    let mut directories = Vec::new();
    for entry in fs::read_dir(&folder).map_err(unusable(&folder))? {
        let path = entry.map_err(unusable(&folder))?.path();
        // An unreadable directory may belong to a running replica, perhaps of another version. If
        // the agent did not report that replica, the coordinator would start a duplicate.
        let found = examine(shared, &path)
            .map_err(|source| Error::Replica { path: path.clone(), source })?;
        directories.push((path, found));
    }
    directories.sort_by(|(left, _), (right, _)| left.cmp(right));
    Ok(directories)
}

fn examine(shared: &Shared, path: &Path) -> io::Result<DirectoryState> {
    let launch = match torn::read::<Launch>(path, LAUNCH_FILE)? {
        Record::Whole(launch) => Box::new(launch),
        Record::Missing => return Ok(DirectoryState::Incomplete),
        Record::Torn => return examine_torn(shared, path),
    };
    if launch.is_standby {
        return Ok(DirectoryState::Standby(launch));
    }
    // A confined job can write anything under that name, and must not keep the agent from starting.
    let is_confined = launch.isolation.is_some();
    let read_exit = || match torn::read::<ExitRecord>(path, EXIT_FILE) {
        Ok(Record::Whole(record)) => Ok(Some(record)),
        Ok(Record::Missing | Record::Torn) => Ok(None),
        Err(_) if is_confined => Ok(None),
        Err(error) => Err(error),
    };
    if let Some(record) = read_exit()? {
        return Ok(DirectoryState::Ended(launch, Box::new(record)));
    }
    match directory::connect(path) {
        Ok(stream) => return Ok(DirectoryState::Listening(launch, stream)),
        Err(error) if is_not_listening(&error) => {}
        // Errors such as EMFILE say nothing about the shim.
        Err(error) => return Err(error),
    }
    // The replica may have exited since the first check.
    if let Some(record) = read_exit()? {
        return Ok(DirectoryState::Ended(launch, Box::new(record)));
    }
    match torn::read::<ShimProcess>(path, SHIM_FILE)? {
        Record::Whole(_) | Record::Torn => Ok(DirectoryState::Lost(launch)),
        Record::Missing => Ok(DirectoryState::Incomplete),
    }
}

/// Examines a directory whose launch file is torn. Fails unless the replica is certainly gone.
fn examine_torn(shared: &Shared, path: &Path) -> io::Result<DirectoryState> {
    let is_listening = match directory::connect(path) {
        Ok(_) => true,
        Err(error) if is_not_listening(&error) => false,
        Err(error) => return Err(error),
    };
    if is_listening || torn::has_processes(shared, path)? {
        let problem = format!("{LAUNCH_FILE} is damaged, and processes of its job exist");
        return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
    }
    Ok(DirectoryState::Torn)
}

/// Whether a connection error means that no process is listening.
fn is_not_listening(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

async fn end_observed_runs(
    shared: &Arc<Shared>,
    directories: &[(PathBuf, DirectoryState)],
) -> BTreeMap<Key, RunReport> {
    let mut replicas = Vec::new();
    for (_, state) in directories {
        let (launch, found) = match state {
            DirectoryState::Ended(_, record) if record.exit.status == ExitStatus::NeverStarted => {
                continue;
            }
            DirectoryState::Ended(launch, record) if record.exit.status == ExitStatus::Lost => {
                (launch, Found::Lost)
            }
            DirectoryState::Ended(launch, _) => (launch, Found::Exited),
            DirectoryState::Listening(launch, _) => (launch, Found::Running),
            DirectoryState::Lost(launch) => (launch, Found::Lost),
            _ => continue,
        };
        replicas.push((Launch::clone(launch), found));
    }
    shared.files.end_unseen(replicas).await
}

async fn adopt_exited(
    shared: &Arc<Shared>,
    launch: Box<Launch>,
    state: Observation,
) -> AdoptedReplica {
    let spec = launch.spec.clone();
    // No event may follow an exit, so a failure is only in the log.
    kept_tmp::keep(&shared.data, &launch).await;
    replica::spawn(shared, Origin::Ended(launch));
    AdoptedReplica { spec, state: Some(state), updates: Vec::new() }
}

async fn adopt_lost(shared: &Arc<Shared>, path: &Path, launch: Box<Launch>) -> AdoptedReplica {
    // Whether the replica had been ordered to stop is no longer known.
    let swept = sweep::sweep(path, &launch, false).await;
    warn!(replica = %launch.spec.name, fence = %launch.spec.fence, "a replica has lost its shim");
    adopt_exited(shared, launch, Observation::Exited(swept.exit)).await
}

/// Adopts a replica in the state that its shim reports. Returns the launch record as the error if
/// the shim does not reply.
async fn query_shim(
    shared: &Arc<Shared>,
    launch: Box<Launch>,
    link: Option<ShimLink>,
    deadline: Instant,
) -> Result<AdoptedReplica, Box<Launch>> {
    let mut link = link;
    while let Some(mut open) = link.take() {
        match timeout_at(deadline, open.next()).await {
            Ok(Some(Report::Stage(Stage::Exited(exit)))) => {
                return Ok(adopt_exited(shared, launch, Observation::Exited(exit)).await);
            }
            Ok(Some(Report::Stage(stage))) => return Ok(adopt_live(shared, launch, open, stage)),
            // The stage is sent first. Other reports are repeated on a later connection.
            Ok(Some(_)) => link = Some(open),
            // The shim disconnected or timed out. If it has exited, the sweep finds its exit
            // record.
            Ok(None) | Err(_) => {}
        }
    }
    Err(launch)
}

fn adopt_live(
    shared: &Arc<Shared>,
    launch: Box<Launch>,
    link: ShimLink,
    stage: Stage,
) -> AdoptedReplica {
    let spec = launch.spec.clone();
    let state = match stage {
        Stage::Ready { store_port, free_port } => {
            Some(Observation::Ready { store_port, free_port })
        }
        Stage::Running => Some(Observation::Running),
        Stage::Preparing { .. } | Stage::Exited(_) => None,
    };
    shared.devices().restore((spec.id, spec.fence), launch.gpus(), spec.shared_gpu);
    gpu_access::adopt(&launch);
    let last_state = state.clone();
    replica::spawn(shared, Origin::Live { launch, link, last_state });
    AdoptedReplica { spec, state, updates: Vec::new() }
}

fn remove_incomplete(path: &Path) {
    if let Err(error) = muster_disk::remove_tree(path) {
        warn!(directory = %path.display(), %error, "cannot remove an unfinished preparation");
    }
}
