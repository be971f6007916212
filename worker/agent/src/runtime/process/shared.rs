//! The state shared by the tasks of all replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use muster_agent_core::Observation;
pub(super) use muster_files::Key;
use muster_files::{Files, Replicas as _, WorkLocks};
use muster_model::{Exit, GenerationContext, Millis, TrainingOrder, Uid};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::ModuleCopy;
use muster_shim::machine::cgroup::Cgroups;
use muster_shim::machine::memory::MemorySampler;
use muster_shim::standby::Readiness;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};
use tracing::warn;

use super::adopt::Error;
use super::config::Config;
use super::devices::Devices;
use super::directory::{self, DataDirectory};
use super::refused_logins::RefusedLogins;
use super::replica_table::{Handle, ReplicaTable};
use super::standby::Standbys;
use super::usage::MeasuredShim;
use super::warm::ForkServers;
use crate::runtime::contract::{EventKind, Events, LeaseDeadline};
use crate::runtime::images::Images;
use crate::runtime::logs::{LogError, LogQuery, LogStream, LogWatcher};

/// How long to wait for the data directory's lock, which children of a killed agent may still hold.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

const GROUPS: TaskKind =
    TaskKind { name: "control-groups", on_stop: OnStop::Wait, on_end: OnEnd::Log };

/// The desired state of a replica. Only the latest value matters.
#[derive(Debug, Clone, Default)]
pub(super) struct Orders {
    pub(super) start: Option<GenerationContext>,
    /// The deadline by which the replica must have exited.
    pub(super) stop: Option<Instant>,
    /// The lease, once one has been set. The inner `None` means no deadline.
    pub(super) lease: Option<Option<LeaseDeadline>>,
    pub(super) training: Option<Box<TrainingOrder>>,
    pub(super) remove: bool,
}

impl Orders {
    pub(super) fn stop_within(&mut self, grace: Millis) {
        // Cap the grace period at 100 years, so that the addition cannot overflow.
        let grace = Duration::from_millis(grace.0.min(100 * 365 * 86_400_000));
        let until = Instant::now() + grace;
        self.stop = Some(self.stop.map_or(until, |earlier| earlier.min(until)));
    }
}

/// How a replica would restart.
#[derive(Debug, Clone)]
pub(super) struct NextStart {
    pub(super) readiness: Readiness,
    /// The process from which its standby descends.
    pub(super) standby_shim: Option<MeasuredShim>,
}

pub(super) struct Shared {
    pub(super) config: Config,
    pub(super) data: DataDirectory,
    pub(super) cgroups: Cgroups,
    pub(super) memory_sampler: MemorySampler,
    pub(super) images: Arc<dyn Images>,
    pub(super) image_locks: WorkLocks,
    pub(super) fork_servers: ForkServers,
    pub(super) refused_logins: RefusedLogins,
    pub(super) standbys: Standbys,
    /// `None` if it could not be written, for example on a full disk.
    pub(super) module: Option<ModuleCopy>,
    pub(super) tasks: Tasks,
    pub(super) starts: Arc<Semaphore>,
    devices: Mutex<Devices>,
    pub(super) files: Files,
    replicas: Arc<ReplicaTable>,
    /// The jobs that have been warned that limits are not enforced.
    warned_jobs: Mutex<BTreeSet<Uid>>,
    watcher: LogWatcher,
    /// `None` for a runtime that only reads.
    _lock: Option<OwnedFd>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("data", &self.data).finish_non_exhaustive()
    }
}

/// Returns how many shims may be starting at the same time.
fn max_concurrent_starts() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from).max(2)
}

impl Shared {
    pub(super) async fn open(
        config: Config,
        images: Arc<dyn Images>,
        tasks: Tasks,
    ) -> Result<(Arc<Self>, Events), Error> {
        let data = DataDirectory::open(&config.data)
            .map_err(|source| Error::Directory { path: config.data.clone(), source })?;
        let lock = acquire_lock(&data).await?;
        if config.isolates_users {
            let path = data.accounts();
            muster_disk::create_private_dir(&path)
                .map_err(|source| Error::Directory { path, source })?;
        }
        for index in &config.private_indexes {
            warn!("{index}");
        }

        let agent = format!("{:016x}", fingerprint(data.path().as_os_str().as_encoded_bytes()));
        let cgroups = Cgroups::open(&config.cgroups, &agent);
        if let Some(warning) = cgroups.missing_limits() {
            warn!("{warning}");
        }

        let module = ModuleCopy::create(&data.modules(), &data.replicas()).ok();
        let (shared, events) = Self::new(config, data, images, tasks);
        Ok((Arc::new(Self { cgroups, module, _lock: Some(lock), ..shared }), events))
    }

    /// Returns the state without a lock, control groups or the Python module. It touches no file.
    pub(super) fn new(
        config: Config,
        data: DataDirectory,
        images: Arc<dyn Images>,
        tasks: Tasks,
    ) -> (Self, Events) {
        let watcher = LogWatcher::start(&tasks);
        let (events_tx, events) = Events::channel();
        let replicas = Arc::new(ReplicaTable::new(events_tx));
        let files_config = muster_files::Config {
            node_name: config.node.name.clone(),
            claims: config.claims.clone(),
            isolates_users: config.isolates_users,
        };
        let files =
            Files::new(files_config, data.clone(), images.clone(), replicas.clone(), tasks.clone());
        let shared = Self {
            devices: Mutex::new(Devices::new(config.gpus.clone())),
            module: None,
            config,
            data,
            cgroups: Cgroups::default(),
            memory_sampler: MemorySampler::default(),
            images,
            image_locks: WorkLocks::default(),
            fork_servers: ForkServers::default(),
            refused_logins: RefusedLogins::default(),
            standbys: Standbys::from_environment(),
            tasks,
            starts: Arc::new(Semaphore::new(max_concurrent_starts())),
            files,
            replicas,
            warned_jobs: Mutex::default(),
            watcher,
            _lock: None,
        };

        (shared, events)
    }

    /// Arranges for the agent's unused control groups to be removed on shutdown. The lock is still
    /// held then, so groups that the next agent creates are safe.
    pub(super) fn remove_groups_on_shutdown(self: &Arc<Self>) {
        let shared = Arc::clone(self);
        self.tasks.spawn(GROUPS, async move {
            shared.tasks.token().cancelled().await;
            shared.cgroups.remove_unused();
            Ok::<(), Infallible>(())
        });
    }

    /// Changes the desired state of a replica, if it exists.
    pub(super) fn order(&self, key: Key, change: impl FnOnce(&mut Orders)) {
        if let Some(handle) = self.replicas().get(&key) {
            handle.orders.send_modify(change);
        }
    }

    pub(super) fn replicas(&self) -> MutexGuard<'_, BTreeMap<Key, Handle>> {
        self.replicas.handles()
    }

    /// The directories of all replicas that have not ended.
    pub(super) fn directories(&self) -> Vec<(Key, PathBuf)> {
        self.replicas.directories()
    }

    pub(super) fn directory(&self, key: Key) -> Option<PathBuf> {
        self.replicas().get(&key).map(|handle| handle.path.clone())
    }

    /// Whether a replica exists and has not ended.
    pub(super) fn is_live(&self, key: Key) -> bool {
        self.replicas().get(&key).is_some_and(|handle| !*handle.ended.borrow())
    }

    pub(super) fn next_start(&self, key: Key) -> Option<NextStart> {
        self.replicas().get(&key)?.next_start.clone()
    }

    pub(super) fn set_next_start(&self, key: Key, next_start: NextStart) {
        if let Some(handle) = self.replicas().get_mut(&key) {
            handle.next_start = Some(next_start);
        }
    }

    /// Connects to the exec socket of a replica.
    pub(super) fn connect_exec(&self, key: Key) -> io::Result<UnixStream> {
        let path = self.directory(key).ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        directory::connect_exec(&path)
    }

    pub(super) fn devices(&self) -> MutexGuard<'_, Devices> {
        self.devices.lock()
    }

    pub(super) async fn emit(&self, key: Key, kind: EventKind) {
        self.replicas.emit(key, kind).await;
    }

    pub(super) async fn observe(&self, key: Key, observation: Observation) {
        self.emit(key, EventKind::State(observation)).await;
    }

    /// Emits a progress event, unless the channel is full or the replica has exited.
    pub(super) fn report_progress(&self, key: Key, text: String) {
        self.replicas.report_progress(key, text);
    }

    /// Emits the exit of a replica, which is its last event.
    pub(super) async fn emit_exit(&self, key: Key, ended: &watch::Sender<bool>, exit: Exit) {
        {
            let _blocks_progress_events = self.replicas();
            ended.send_replace(true);
        }
        self.emit(key, EventKind::State(Observation::Exited(exit))).await;
    }

    /// Records that a job is being warned about unenforced limits. Returns `true` the first time.
    pub(super) fn mark_warned(&self, job: &Uid) -> bool {
        let mut warned_jobs = self.warned_jobs.lock();
        warned_jobs.insert(job.clone())
    }

    /// Returns the jobs that have logs. An unreadable directory yields none.
    pub(super) fn jobs_with_logs(&self) -> Vec<Uid> {
        let entries = fs::read_dir(self.data.logs()).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).map(Uid).collect()
    }

    pub(super) fn forget_logs(&self, job: &Uid) {
        self.warned_jobs.lock().remove(job);
        self.standbys.dismiss_job(job);
        if !directory::is_safe_component(&job.0) {
            return;
        }
        self.files.remove_job(job);
    }

    pub(super) fn orphan_files(&self, job: &Uid) {
        if !directory::is_safe_component(&job.0) {
            return;
        }
        match self.files.orphan_job(job) {
            Ok(folder) => {
                warn!(path = %folder.display(), "the restored coordinator does not know a job; its \
                    files were set aside");
                self.forget_logs(job);
            }
            Err(error) => warn!(%job, %error, "cannot set the files of an unknown job aside"),
        }
    }

    pub(super) fn logs(&self, query: &LogQuery) -> Result<LogStream, LogError> {
        let is_safe = directory::is_safe_component;
        if !is_safe(&query.job.0) || !is_safe(&query.short_name) {
            return Err(LogError::NotFound { name: query.short_name.clone() });
        }
        let folder = self.data.logs_of(&query.job);
        let live = |path: &std::path::Path| {
            let replicas = self.replicas();
            let handle = replicas.values().find(|handle| handle.log == path);
            handle.map(|handle| handle.ended.clone())
        };
        let newest_known = {
            let replicas = self.replicas();
            let generations = replicas
                .iter()
                .filter(|((_, fence), handle)| {
                    handle.log == self.data.log(&query.job, &query.short_name, fence.generation)
                })
                .map(|((_, fence), _)| fence.generation);
            generations.max()
        };
        LogStream::open(query, &folder, newest_known, live, &self.watcher)
    }
}

/// Locks the directory, and repairs what its last holder has left half done.
async fn acquire_lock(data: &DataDirectory) -> Result<OwnedFd, Error> {
    let failed = |source| Error::Directory { path: data.path().to_owned(), source };
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match data.lock().map_err(failed)? {
            Some(lock) => return data.recover_exchanges().map(|()| lock).map_err(failed),
            None if Instant::now() >= deadline => {
                return Err(Error::InUse { path: data.path().to_owned() });
            }
            None => tokio::time::sleep(LOCK_RETRY_INTERVAL).await,
        }
    }
}

/// Returns a hash that is the same on all nodes and across restarts (FNV-1a).
pub(super) fn fingerprint(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
