//! The operations that the runtime calls, in the order of a replica's life.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use std::{fs, io};

use muster_folders::outputs::{CopyRecords, Entry, RunFiles};
use muster_model::observation::RunReport;
use muster_model::{LaunchSpec, Uid};
use muster_models::{CacheLock, InPlaceModel};
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::Failure;
use muster_shim::record::Launch;

use crate::directory::DataDirectory;
use crate::observed_run::{self, foreign_weights};
use crate::rights::{self, ReplicaAccount};
use crate::shared::{Config, Key, Replicas, Shared};
use crate::{Found, MovedOutputs, Sources, StoppedRun, Watch, WorkingFolder};
use crate::{
    bases, downloads, folder, inputs, merge, orphans, restart, sent_matches, trial_folder,
};

const LOG_CLEANER: TaskKind =
    TaskKind { name: "log-cleaner", on_stop: OnStop::Wait, on_end: OnEnd::Log };
const CLAIM_GATHERER: TaskKind =
    TaskKind { name: "gather-claims", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The files of a node's jobs. Its methods must be called within the tokio runtime of `Tasks`.
#[derive(Debug)]
pub struct Files {
    shared: Arc<Shared>,
}

impl Files {
    /// Creates the state. It touches no file.
    pub fn new(
        config: Config,
        data: DataDirectory,
        sources: Arc<dyn Sources>,
        replicas: Arc<dyn Replicas>,
        tasks: Tasks,
    ) -> Self {
        let shared = Shared {
            config,
            data,
            sources,
            replicas,
            tasks,
            locks: Default::default(),
            bases: Default::default(),
            observed_runs: Default::default(),
            saved_workspaces: Default::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Recovers the workspaces that an earlier agent has left.
    pub async fn recover(&self) {
        bases::recover_all(&self.shared).await;
    }

    /// Lists and saves the outputs of the replicas that have ended while no agent ran, and returns
    /// their reports.
    pub async fn end_unseen(&self, replicas: Vec<(Launch, Found)>) -> BTreeMap<Key, RunReport> {
        observed_run::end_unseen(&self.shared, replicas).await
    }

    /// Starts to maintain the workspaces of idle jobs. Call it only after the replicas are adopted:
    /// until then, running jobs look idle.
    pub fn start_upkeep(&self) {
        bases::start_settling(&self.shared);
    }

    /// Prepares a replica's workspace, and brings what it mounts to this node.
    ///
    /// `variables` say how storage is reached. The models that the replica reads in place are added
    /// to `in_place`. The leases must be kept until the replica's directory exists.
    ///
    /// # Errors
    /// When the replica cannot get its files, or must not start with them.
    pub async fn prepare(
        &self,
        key: Key,
        spec: LaunchSpec,
        chosen: Option<&mut ReplicaAccount>,
        variables: Vec<(String, String)>,
        in_place: &mut Vec<InPlaceModel>,
    ) -> Result<(LaunchSpec, Vec<CacheLock>), Failure> {
        let shared = &self.shared;
        let spec = Box::pin(self.prepare_folder(key, spec, chosen.as_deref())).await?;
        let owner = chosen.as_deref().map(|chosen| &chosen.account);
        let spec = trial_folder::create(shared, key, spec, owner).await?;
        Box::pin(downloads::provide(shared, key, spec, chosen, variables, in_place)).await
    }

    /// Gives the folder in which the replica runs the files that it starts with.
    async fn prepare_folder(
        &self,
        key: Key,
        mut spec: LaunchSpec,
        chosen: Option<&ReplicaAccount>,
    ) -> Result<LaunchSpec, Failure> {
        let owner = chosen.map(|chosen| &chosen.account);
        let mut order = merge::take_order(&mut spec)?;
        if spec.role.pod.options().folder().is_none() {
            order = None;
        }

        foreign_weights::refuse(&self.shared, &spec, owner).await?;
        folder::reopen(&self.shared, &spec).await?;
        let spec = restart::save_files(&self.shared, key, spec, chosen).await?;
        let submitted = spec.submit_dir.clone();
        let mut spec = folder::materialize(&self.shared, key, spec, owner, order.is_some()).await?;
        if let Some(order) = &order {
            merge::run(&self.shared, &spec, order, chosen).await?;
        }
        sent_matches::exclude(&self.shared, &mut spec, submitted, owner).await?;
        Ok(spec)
    }

    /// Brings the input artifacts of a step to this node, and merges the claims that it writes.
    ///
    /// # Errors
    /// As [`Self::prepare`].
    pub async fn prepare_inputs(
        &self,
        key: Key,
        spec: LaunchSpec,
        mut chosen: Option<&mut ReplicaAccount>,
    ) -> Result<LaunchSpec, Failure> {
        let mut spec = inputs::provide(&self.shared, key, spec, chosen.as_deref_mut()).await?;
        // What earlier steps have left in a claim must not count as written by this one.
        Box::pin(merge::written_claims::run(&self.shared, &mut spec, chosen.as_deref())).await?;
        Ok(spec)
    }

    /// Notes that a replica has a shim. [`Self::end_replica`] must follow.
    pub fn begin_replica(&self, key: Key) {
        observed_run::begin_replica(&self.shared, key);
    }

    /// Begins to observe a replica before its program starts. Returns `None` if it is not observed.
    pub async fn watch(&self, key: Key, launch: &Launch, is_adopted: bool) -> Option<Watch> {
        Watch::begin(&self.shared, key, launch, is_adopted).await
    }

    /// Lists, saves and reports the outputs of a replica whose processes have ended.
    pub async fn end_replica(
        &self,
        key: Key,
        watch: Option<Watch>,
        has_run: bool,
        has_succeeded: bool,
    ) {
        observed_run::end_replica(&self.shared, key, watch, has_run, has_succeeded).await;
    }

    /// Records when a replica has stopped writing to its job's claims.
    pub async fn record_end_of_claims(&self, job: &Uid, key: Key, end: SystemTime) {
        merge::written_claims::record_end(&self.shared, job, key, end).await;
    }

    /// Has the nodes of a job's claims gather what it has written here, once it has ended here.
    pub async fn hand_in_claims(&self, job: &Uid) {
        merge::written_claims::gather::hand_in(&self.shared, job).await;
    }

    /// Returns the folder in which a job runs on this node, with the rights to read its files.
    ///
    /// # Errors
    /// When the job's records cannot be read.
    pub fn working_folder(&self, job: &Uid, submitted: &Path) -> io::Result<WorkingFolder> {
        rights::working_folder(&self.shared, job, submitted)
    }

    /// Returns what the node knows about the copy of a job's folder at `path`. Blocks.
    ///
    /// # Errors
    /// When its records cannot be read.
    pub fn copy_records(&self, job: &Uid, path: &Path) -> io::Result<CopyRecords> {
        merge::copy_records(&self.shared, job, path)
    }

    /// Finds the files that a run has written at a path, or else all in the user's folders. Blocks.
    ///
    /// # Errors
    /// When neither its folder nor the node's copies have them.
    pub fn files_of_run(&self, run: &StoppedRun<'_>, path: Option<&Path>) -> io::Result<RunFiles> {
        observed_run::find_files(&self.shared, run, path)
    }

    /// Returns a summary of what a run has written in the user's folders. Blocks.
    ///
    /// # Errors
    /// When the node has no list of that.
    pub fn outputs_of_run(&self, run: &StoppedRun<'_>) -> io::Result<Vec<Entry>> {
        observed_run::list_outputs(&self.shared, run)
    }

    /// Returns the copies of jobs' folders, as a source for the other agents of a restarting gang.
    pub fn folder_copies(&self) -> Arc<dyn muster_blobs::Source> {
        Arc::new(merge::CopySource(Arc::clone(&self.shared)))
    }

    /// Takes over the outputs of a job from another node, and joins them with this node's. Blocks.
    ///
    /// # Errors
    /// When a file cannot be read or written. Neither side has lost a file then.
    pub fn take_over(&self, moved: &MovedOutputs<'_>) -> io::Result<()> {
        merge::moved::take_over(&self.shared, moved)
    }

    /// Answers as for a job that has written all the files of this node's copy of a claim. Blocks.
    ///
    /// # Errors
    /// When the name is invalid, or the claim cannot be read.
    pub fn answer_for_claim(
        &self,
        claim: wire::ClaimWanted,
        question: wire::OutputsQuestion,
        mut output: &mut (dyn io::Write + Send),
    ) -> io::Result<()> {
        merge::claims::answer(&self.shared, claim, question, &mut output)
    }

    /// Deletes the files and the logs of a job in the background. Its uid must be a safe file name.
    ///
    /// What the job has left in further directories of its claims is gathered first.
    pub fn remove_job(&self, job: &Uid) {
        if !self.shared.data.claim_merges_of(job).exists() {
            return self.remove_files(job);
        }
        let files = Self { shared: Arc::clone(&self.shared) };
        let job = job.clone();
        self.shared.tasks.spawn(CLAIM_GATHERER, async move {
            Box::pin(merge::written_claims::gather::before_deletion(&files.shared, &job)).await;
            files.remove_files(&job);
            Ok::<(), std::convert::Infallible>(())
        });
    }

    fn remove_files(&self, job: &Uid) {
        let Shared { config, data, tasks, saved_workspaces, .. } = &*self.shared;
        saved_workspaces.forget(job);
        let _ = fs::remove_file(data.account_of(job));
        // Remove the logs last, so that the next agent repeats an interrupted removal.
        let folders = [data.folder_of(job), data.claim_merges_of(job), data.logs_of(job)];
        let downloads = merge::written_claims::downloads_of(&config.claims, job);
        let data = data.clone();
        let job = job.clone();
        tasks.spawn(LOG_CLEANER, async move {
            let removed = tokio::task::spawn_blocking(move || {
                // The claims may be on a mount that is slow, or closed to the agent.
                if data.claim_merges_of(&job).exists() && downloads.exists() {
                    muster_disk::remove_tree(&downloads).map_err(|error| {
                        format!("cannot delete {}: {error}", downloads.display())
                    })?;
                }
                bases::release(data.path(), &job)
                    .map_err(|error| format!("cannot release the folder of job {job}: {error}"))?;
                folders.iter().try_for_each(|folder| {
                    muster_disk::remove_tree(folder)
                        .map_err(|error| format!("cannot delete {}: {error}", folder.display()))
                })
            });
            removed.await.unwrap_or_else(|panic| Err(panic.to_string()))
        });
    }

    /// Moves the files and the logs of a job to a folder of orphans, and returns that.
    ///
    /// # Errors
    /// When they cannot be moved.
    pub fn orphan_job(&self, job: &Uid) -> io::Result<PathBuf> {
        let data = &self.shared.data;
        let folder = orphans::create_folder(data, &job.0)?;
        let files = data.folder_of(job);
        if files.exists() {
            bases::remove_overlay(data, job)?;
            fs::rename(files, folder.join("files"))?;
        }
        // Move the logs last, so that the next session repeats an interrupted move.
        fs::rename(data.logs_of(job), folder.join("logs"))?;
        Ok(folder)
    }
}
