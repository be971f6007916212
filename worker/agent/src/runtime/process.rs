//! The runtime that runs replicas as host processes, each under its own shim.
//!
//! All of the runtime's state can be recovered from the replicas' directories and their shims. Each
//! replica has one task, which prepares it, communicates with its shim and emits its events. The
//! trait's methods only change the replica's desired state.

mod account;
mod adopt;
mod config;
mod devices;
mod gpu_access;
mod index_hint;
mod inheritance;
mod isolation;
mod kernels;
mod mount_points;
mod prepare;
mod refused_logins;
mod replica;
mod replica_table;
mod shared;
mod shim_link;
mod stacks;
mod standby;
mod storage_limits;
mod sweep;
mod torn;
mod usage;
mod warm;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_files::{MovedOutputs, StoppedRun, WorkingFolder, directory, rights};
use muster_folders::outputs::CopyRecords;
use muster_model::{
    Fence, GenerationContext, JobId, LaunchSpec, Millis, Rank, RankStacks, ReplicaId, ResourceName,
    TrainingOrder, Uid,
};
use muster_privileges::Account;
use muster_proto::v1 as wire;
use muster_service::Tasks;
use muster_shim::record::{self, LAUNCH_FILE, Launch};

use super::contract::{LeaseDeadline, OpenedRuntime, ReplicaUsage, Runtime};
use super::images::Images;
use super::logs::{LogError, LogQuery, LogStream};
pub use adopt::Error;
pub use config::{Config, ShimCommand};
pub use inheritance::Inheritance;
pub(crate) use kernels::{KERNELS_DIR, KernelCache};
use muster_machine::GpuOffer;
use replica::Origin;
use shared::Shared;

/// The process runtime. Its methods must be called within the tokio runtime of `Tasks`.
#[derive(Debug)]
pub struct ProcessRuntime {
    shared: Arc<Shared>,
}

impl ProcessRuntime {
    /// Opens the runtime on its data directory and adopts the replicas in it.
    ///
    /// When `tasks` are stopped, the runtime stops too, but the replicas keep running under their
    /// shims.
    ///
    /// # Errors
    /// When the directory cannot be used, or another agent uses it.
    pub async fn open(
        config: Config,
        images: Arc<dyn Images>,
        tasks: Tasks,
    ) -> Result<OpenedRuntime<Self>, Error> {
        let (shared, events) = Shared::open(config, images, tasks).await?;
        shared.files.recover().await;
        let adopted = adopt::adopt(&shared).await?;
        shared.remove_groups_on_shutdown();
        shared.files.start_upkeep();
        Ok(OpenedRuntime { runtime: Self { shared }, adopted, events })
    }

    /// Returns a runtime that has no replicas, for reading the logs and outputs in a directory that
    /// is not locked or changed. Its path must contain no link.
    pub(crate) fn for_reading(config: Config, images: Arc<dyn Images>, tasks: Tasks) -> Self {
        let data = directory::DataDirectory::at(&config.data);
        Self { shared: Arc::new(Shared::new(config, data, images, tasks).0) }
    }
}

impl Runtime for ProcessRuntime {
    fn prepare(&self, spec: LaunchSpec) {
        replica::spawn(&self.shared, Origin::New(Box::new(spec)));
    }

    fn start(&self, id: ReplicaId, fence: Fence, context: GenerationContext) {
        self.shared.order((id, fence), |orders| {
            orders.start.get_or_insert(context);
        });
    }

    fn stop(&self, id: ReplicaId, fence: Fence, grace: Millis) {
        self.shared.order((id, fence), |orders| orders.stop_within(grace));
    }

    fn lease(&self, id: ReplicaId, fence: Fence, until: Option<LeaseDeadline>) {
        self.shared.order((id, fence), |orders| orders.lease = Some(until));
    }

    fn training(&self, id: ReplicaId, fence: Fence, order: Box<TrainingOrder>) {
        self.shared.order((id, fence), |orders| orders.training = Some(order));
    }

    fn stacks(&self, job: JobId) -> BTreeMap<Rank, Vec<RankStacks>> {
        stacks::collect(&self.shared, job)
    }

    fn remove(&self, id: ReplicaId, fence: Fence) {
        self.shared.order((id, fence), |orders| {
            orders.remove = true;
            orders.stop_within(Millis(0));
        });
    }

    fn offer_gpus(&self, offer: GpuOffer) {
        self.shared.devices().set_offer(offer);
    }

    fn withdraw_gpus(&self, lost: &BTreeSet<u32>) -> BTreeMap<ResourceName, usize> {
        self.shared.devices().withdraw(lost)
    }

    fn gpus(&self, id: ReplicaId, fence: Fence) -> Vec<u32> {
        self.shared.devices().held_by((id, fence))
    }

    fn forget_logs(&self, job: &Uid) {
        self.shared.forget_logs(job);
    }

    fn orphan_files(&self, job: &Uid) {
        self.shared.orphan_files(job);
    }

    fn jobs_with_logs(&self) -> Vec<Uid> {
        self.shared.jobs_with_logs()
    }

    fn connect_exec(&self, id: ReplicaId, fence: Fence) -> io::Result<UnixStream> {
        self.shared.connect_exec((id, fence))
    }

    fn directory(&self, id: ReplicaId, fence: Fence) -> Option<PathBuf> {
        self.shared.directory((id, fence))
    }

    fn usage(&self) -> Vec<ReplicaUsage> {
        usage::measure(&self.shared)
    }

    fn launches(&self, job: JobId) -> Vec<Launch> {
        let replicas = self.shared.directories().into_iter().filter(|((id, _), _)| id.job == job);
        replicas.filter_map(|(_, path)| record::read(&path, LAUNCH_FILE).ok().flatten()).collect()
    }

    fn account(&self, job: &Uid) -> Option<Account> {
        rights::recorded_account(&self.shared.data, job)
    }

    fn logs(&self, query: &LogQuery) -> Result<LogStream, LogError> {
        self.shared.logs(query)
    }

    fn points(&self, query: &LogQuery) -> io::Result<muster_shim::PointReader> {
        let LogQuery { job, short_name, generation, .. } = query;
        let is_safe = directory::is_safe_component;
        match generation {
            Some(generation) if is_safe(&job.0) && is_safe(short_name) => {
                muster_shim::PointReader::open(&self.shared.data.log(job, short_name, *generation))
            }
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn working_folder(
        &self,
        query: &LogQuery,
        submitted: &Path,
    ) -> Result<WorkingFolder, LogError> {
        let data = &self.shared.data;
        // A copy belongs to the job, whichever of its replicas have run here.
        let is_safe = directory::is_safe_component(&query.job.0);
        if !is_safe || !data.folder_of(&query.job).exists() {
            // A generation that could not be started has no log, and leaves the earlier files.
            self.shared.logs(&LogQuery { generation: None, ..query.clone() })?;
        }
        self.shared.files.working_folder(&query.job, submitted).map_err(LogError::Folder)
    }

    fn copy_records(&self, job: &Uid, path: &Path) -> io::Result<CopyRecords> {
        self.shared.files.copy_records(job, path)
    }

    fn kept_tmp(&self, job: &Uid) -> io::Result<Option<PathBuf>> {
        let path = self.shared.data.kept_tmp_of(job);
        Ok((directory::is_safe_component(&job.0) && path.try_exists()?).then_some(path))
    }

    fn files_of_run(
        &self,
        run: &StoppedRun<'_>,
        path: Option<&Path>,
    ) -> io::Result<muster_folders::outputs::RunFiles> {
        self.shared.files.files_of_run(run, path)
    }

    fn outputs_of_run(
        &self,
        run: &StoppedRun<'_>,
    ) -> io::Result<Vec<muster_folders::outputs::Entry>> {
        self.shared.files.outputs_of_run(run)
    }

    fn has_live_replicas(&self, job: &Uid) -> bool {
        let logs = self.shared.data.logs_of(job);
        let replicas = self.shared.replicas();
        replicas.values().any(|handle| handle.log.starts_with(&logs) && !*handle.ended.borrow())
    }

    fn is_running(&self, query: &LogQuery) -> bool {
        let log = query
            .generation
            .map(|generation| self.shared.data.log(&query.job, &query.short_name, generation));
        let replicas = self.shared.replicas();
        replicas.values().any(|handle| Some(&handle.log) == log.as_ref() && !*handle.ended.borrow())
    }

    fn folder_copies(&self) -> Option<Arc<dyn muster_blobs::Source>> {
        Some(self.shared.files.folder_copies())
    }

    fn take_over(&self, moved: &MovedOutputs<'_>) -> io::Result<()> {
        self.shared.files.take_over(moved)
    }

    fn answer_for_claim(
        &self,
        claim: wire::ClaimWanted,
        question: wire::OutputsQuestion,
        output: &mut (dyn io::Write + Send),
    ) -> io::Result<()> {
        self.shared.files.answer_for_claim(claim, question, output)
    }

    fn trial_folder(&self, query: &LogQuery) -> io::Result<WorkingFolder> {
        let path = self.shared.data.trial_folder_of(&query.job);
        let mut rights = self.working_folder(query, &path).map_err(io::Error::other)?.rights;
        if let Some(rights) = &mut rights {
            rights.paths.push(path.clone());
        }
        Ok(WorkingFolder { path, sent: None, rights })
    }

    fn claims_folder(
        &self,
        query: &LogQuery,
        namespace: &muster_model::Namespace,
    ) -> io::Result<WorkingFolder> {
        let path = std::fs::canonicalize(&self.shared.config.claims)?.join(namespace.as_str());
        let mut rights = self.working_folder(query, &path).map_err(io::Error::other)?.rights;
        if let Some(rights) = &mut rights {
            rights.paths.push(path.clone());
        }
        Ok(WorkingFolder { path, sent: None, rights })
    }
}
