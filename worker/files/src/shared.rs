//! The state that all parts of this crate share, and what they need from the runtime.

use std::path::PathBuf;
use std::sync::Arc;

use muster_model::observation::RunReport;
use muster_model::{Fence, ReplicaId};
use muster_service::Tasks;

use crate::Sources;
use crate::bases::Bases;
use crate::directory::DataDirectory;
use crate::locks::WorkLocks;
use crate::observed_run::ObservedRuns;
use crate::restart::SavedWorkspaces;

/// One replica in one generation.
pub type Key = (ReplicaId, Fence);

/// The settings of a node that concern files.
#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    /// The parent directory of PersistentVolumeClaims.
    pub claims: PathBuf,
    /// Whether each replica runs as its job's account.
    pub isolates_users: bool,
}

/// The replicas of a node, as its runtime knows them.
#[tonic::async_trait]
pub trait Replicas: Send + Sync + 'static {
    /// Returns the directories of all replicas that have not ended.
    fn directories(&self) -> Vec<(Key, PathBuf)>;

    /// Reports the current step of a preparation. The report may be dropped.
    fn report_progress(&self, key: Key, text: String);

    /// Warns the owner of a replica that has not ended.
    async fn notify(&self, key: Key, text: String);

    /// Reports the code and the outputs of a replica that has not ended.
    async fn report_run(&self, key: Key, report: RunReport);
}

pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) data: DataDirectory,
    pub(crate) sources: Arc<dyn Sources>,
    pub(crate) replicas: Arc<dyn Replicas>,
    pub(crate) tasks: Tasks,
    pub(crate) locks: WorkLocks,
    pub(crate) bases: Bases,
    pub(crate) observed_runs: ObservedRuns,
    pub(crate) saved_workspaces: SavedWorkspaces,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("data", &self.data).finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) async fn notify(&self, key: Key, text: String) {
        self.replicas.notify(key, text).await;
    }
}
