//! The contract between the agent and a runtime.
//!
//! * Every call returns immediately and is idempotent. Results are reported as events.
//! * A replica is identified by its id and its fence. Calls for an unknown replica have no effect,
//!   except for `prepare`, which creates it.
//! * A removed replica never returns: any replica prepared later has a newer fence.
//! * The states of a replica are reported in the order `Ready`, `Running`, `Exited`, each at most
//!   once, and no event follows `Exited`. When `Exited` is reported, the replica has no processes
//!   left, its GPUs are free, and its log is complete.
//! * On a node that isolates users, all processes of a replica run as its account, or it does not
//!   start.
//! * Replicas outlive the agent. A reopened runtime knows every replica that was not removed, and
//!   reports the state of each before any other event.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_agent_core::{Observation, Update};
use muster_files::{MovedOutputs, StoppedRun, WorkingFolder};
use muster_folders::outputs::CopyRecords;
use muster_machine::GpuOffer;
use muster_model::{
    Fence, GenerationContext, JobId, LaunchSpec, Millis, Rank, RankStacks, ReplicaId, ResourceName,
    TrainingOrder, Uid,
};
use muster_privileges::Account;
use muster_proto::v1 as wire;
use muster_shim::record::Launch;
use muster_shim::standby::Readiness;
use tokio::sync::mpsc;

use super::logs::{LogError, LogQuery, LogStream};

pub use muster_shim::machine::processes::ProcessUsage;
pub use muster_shim::protocol::LeaseDeadline;

/// Runs replicas.
pub trait Runtime: Send + Sync + 'static {
    /// Prepares a replica. The result is `Ready`, or `Exited` with the reason for the failure.
    fn prepare(&self, spec: LaunchSpec);

    /// Starts a replica's processes, as soon as it is ready.
    fn start(&self, id: ReplicaId, fence: Fence, context: GenerationContext);

    /// Asks a replica to exit, and kills its remaining processes after the grace period. If this is
    /// called again, the earlier deadline applies.
    fn stop(&self, id: ReplicaId, fence: Fence, grace: Millis);

    /// Sets the deadline at which a replica is stopped, even if the agent has died. `None` means no
    /// deadline. Each call replaces the previous deadline.
    fn lease(&self, id: ReplicaId, fence: Fence, until: Option<LeaseDeadline>);

    /// Sends the checkpoint state to a replica's training processes, before any later call takes
    /// effect.
    fn training(&self, id: ReplicaId, fence: Fence, order: Box<TrainingOrder>);

    /// Returns the stack traces of a job's training processes. Unlike the other calls, this blocks
    /// for up to a few seconds.
    fn stacks(&self, job: JobId) -> BTreeMap<Rank, Vec<RankStacks>>;

    /// Removes a replica and everything that it left behind except its log. A running replica is
    /// killed first.
    fn remove(&self, id: ReplicaId, fence: Fence);

    /// Replaces the GPUs that may be allocated.
    fn offer_gpus(&self, offer: GpuOffer);

    /// Allocates all offered GPUs but the `lost` ones from now on. Returns the number of remaining
    /// GPUs of each resource.
    fn withdraw_gpus(&self, lost: &BTreeSet<u32>) -> BTreeMap<ResourceName, usize>;

    /// Returns the GPUs that a replica holds, from before it is ready until it exits.
    fn gpus(&self, _id: ReplicaId, _fence: Fence) -> Vec<u32> {
        Vec::new()
    }

    /// Deletes the logs of a job.
    fn forget_logs(&self, job: &Uid);

    /// Like [`Runtime::forget_logs`], but keeps the job's logs and files for an admin.
    fn orphan_files(&self, job: &Uid);

    /// The jobs whose logs are kept here.
    fn jobs_with_logs(&self) -> Vec<Uid>;

    /// Connects to the exec socket of a running replica. It carries the messages of
    /// `muster/v1/exec.proto`, framed by [`muster_shim::frame::encode`].
    ///
    /// # Errors
    /// When the replica does not exist or its shim does not accept the connection.
    fn connect_exec(&self, id: ReplicaId, fence: Fence) -> io::Result<UnixStream>;

    /// Returns the directory of a replica, which has the sockets of a service's endpoints.
    fn directory(&self, _id: ReplicaId, _fence: Fence) -> Option<PathBuf> {
        None
    }

    /// Returns the resource usage of the running replicas.
    fn usage(&self) -> Vec<ReplicaUsage>;

    /// Returns how the replicas of a job were prepared, for those that have not exited.
    fn launches(&self, job: JobId) -> Vec<Launch>;

    /// Returns the account that a job last ran as on this node, if the node isolates users.
    fn account(&self, _job: &Uid) -> Option<Account> {
        None
    }

    /// Reads a replica's log.
    ///
    /// # Errors
    /// When there is no such log.
    fn logs(&self, query: &LogQuery) -> Result<LogStream, LogError>;

    /// Opens the points of the curves that a replica has recorded in the generation of the query.
    ///
    /// # Errors
    /// When there are none.
    fn points(&self, _query: &LogQuery) -> io::Result<muster_shim::PointReader> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns a replica's working folder: the copy of the folder sent with its job, or else
    /// `submitted`.
    ///
    /// # Errors
    /// When the replica has no log on this node.
    fn working_folder(
        &self,
        query: &LogQuery,
        submitted: &Path,
    ) -> Result<WorkingFolder, LogError> {
        self.logs(query)?;
        Ok(WorkingFolder { path: submitted.to_owned(), sent: None, rights: None })
    }

    /// Returns what the node knows about the copy of a job's folder at `path`. Blocks.
    ///
    /// # Errors
    /// When its records cannot be read.
    fn copy_records(&self, _job: &Uid, _path: &Path) -> io::Result<CopyRecords> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the directory with what a job's replicas left in their private `/tmp`, if they left
    /// anything. It has a folder for each of them, and is read like the working folder.
    ///
    /// # Errors
    /// When it cannot be inspected.
    fn kept_tmp(&self, _job: &Uid) -> io::Result<Option<PathBuf>> {
        Ok(None)
    }

    /// Finds the files that a run has written at a path, or else all in the user's folders. Blocks.
    ///
    /// # Errors
    /// When neither its folder nor the node's copies have them.
    fn files_of_run(
        &self,
        _run: &StoppedRun<'_>,
        _path: Option<&Path>,
    ) -> io::Result<muster_folders::outputs::RunFiles> {
        Ok(muster_folders::outputs::RunFiles::default())
    }

    /// Returns a summary of what a run has written in the user's folders. Blocks.
    ///
    /// # Errors
    /// When the node has no list of that.
    fn outputs_of_run(
        &self,
        _run: &StoppedRun<'_>,
    ) -> io::Result<Vec<muster_folders::outputs::Entry>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether any replica of a job is on this node, and has not ended.
    fn has_live_replicas(&self, _job: &Uid) -> bool {
        false
    }

    /// Whether a replica is on this node, and has not ended.
    fn is_running(&self, _query: &LogQuery) -> bool {
        false
    }

    /// Returns the copies of jobs' folders, as a source for the other agents of a restarting gang.
    fn folder_copies(&self) -> Option<Arc<dyn muster_blobs::Source>> {
        None
    }

    /// Takes over the outputs of a job from another node, and joins them with this node's. Blocks.
    ///
    /// # Errors
    /// When a file cannot be read or written. Neither side has lost a file then.
    fn take_over(&self, _moved: &MovedOutputs<'_>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Answers as for a job that has written all the files of this node's copy of a claim. Blocks.
    ///
    /// # Errors
    /// When the name is invalid, or the claim cannot be read.
    fn answer_for_claim(
        &self,
        _claim: wire::ClaimWanted,
        _question: wire::OutputsQuestion,
        _output: &mut (dyn io::Write + Send),
    ) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the trial folder of a replica's job.
    ///
    /// # Errors
    /// When the replica has no log on this node.
    fn trial_folder(&self, _query: &LogQuery) -> io::Result<WorkingFolder> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the folder that holds the claims of a replica's namespace.
    ///
    /// # Errors
    /// When the replica has no log on this node, or the node has no claims.
    fn claims_folder(
        &self,
        _query: &LogQuery,
        _namespace: &muster_model::Namespace,
    ) -> io::Result<WorkingFolder> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// The resource usage of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaUsage {
    pub id: ReplicaId,
    /// The replica's attempt and generation.
    pub fence: Fence,
    /// The CPU time and memory used by the replica's processes.
    pub used: ProcessUsage,
    /// The bytes that its processes have written to files, or `None` if not all of them are seen.
    pub written: Option<u64>,
    /// The indices of the GPUs allocated to the replica.
    pub gpus: Vec<u32>,
    /// Whether its next start will be warm, once it has a shim.
    pub readiness: Option<Readiness>,
    /// The part of `used.memory` that its standby holds.
    pub standby_memory: u64,
}

/// The content of a [`RuntimeEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The replica has reached a new state.
    State(Observation),
    /// A running replica has new data. A reopened runtime reports it again.
    Update(Update),
    /// The current preparation step. Only the latest one matters.
    Progress {
        /// A phrase such as `init container fetch (1 of 2)`.
        text: String,
    },
    /// A warning event for the owner of the job.
    Notice {
        /// A complete sentence.
        text: String,
    },
}

/// An event about a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEvent {
    pub id: ReplicaId,
    /// The replica's attempt and generation.
    pub fence: Fence,
    pub kind: EventKind,
}

/// A replica that already existed when the runtime was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedReplica {
    /// The specification that the replica was prepared from.
    pub spec: LaunchSpec,
    /// The replica's state, or `None` while it is being prepared.
    pub state: Option<Observation>,
    /// The replica's metrics and outputs, if it has exited.
    pub updates: Vec<Update>,
}

/// The result of opening a runtime.
#[derive(Debug)]
pub struct OpenedRuntime<R> {
    pub runtime: R,
    /// The replicas that already existed.
    pub adopted: Vec<AdoptedReplica>,
    /// The events from now on.
    pub events: Events,
}

/// The events of a runtime, in order. They must be consumed, because the runtime waits while the
/// channel is full.
#[derive(Debug)]
pub struct Events(mpsc::Receiver<RuntimeEvent>);

/// Each replica produces only a handful of events in its lifetime.
const EVENT_CHANNEL_CAPACITY: usize = 1024;

impl Events {
    pub(crate) fn channel() -> (mpsc::Sender<RuntimeEvent>, Self) {
        let (sender, receiver) = mpsc::channel(EVENT_CHANNEL_CAPACITY);
        (sender, Self(receiver))
    }

    /// Returns the next event if one is already queued.
    pub fn try_next(&mut self) -> Option<RuntimeEvent> {
        self.0.try_recv().ok()
    }

    /// Waits for the next event. Returns `None` once the runtime has been dropped.
    pub async fn next(&mut self) -> Option<RuntimeEvent> {
        self.0.recv().await
    }
}
