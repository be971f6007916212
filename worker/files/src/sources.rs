//! The interfaces through which files come to this node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_model::LaunchSpec;
use muster_models::{CacheLock, Node, TaskError};
use muster_proto::v1::DataSetId;
use muster_shim::Failure;

/// Fetches folders, data sets and models from the cluster. The default methods are those of a node
/// that has no cluster.
pub trait Sources: Send + Sync + 'static {
    /// Returns the newest major version of CUDA that the node's GPUs run, if it is known and a
    /// built-in rule decides what `image` contains.
    fn cuda_for_builtin_rule(&self, _image: &str) -> Option<u32> {
        None
    }

    /// Writes the folder that was sent with a replica's job to `target`, which already holds the
    /// folder `previous` if that is given. It is called on a thread that may block.
    ///
    /// # Errors
    /// When the folder cannot be fetched or written.
    fn materialize_folder(
        &self,
        _spec: &LaunchSpec,
        _folder: &str,
        _previous: Option<&str>,
        _target: &Path,
    ) -> Result<(), Failure> {
        Err(Failure::permanent("this agent cannot fetch folders"))
    }

    /// Fetches the folder that was sent with a replica's job, and calls `work` while all of it is
    /// in the store. It is called on a thread that may block.
    ///
    /// # Errors
    /// When the folder cannot be fetched.
    fn with_folder(
        &self,
        _spec: &LaunchSpec,
        _folder: &str,
        _work: &mut dyn FnMut(&muster_folders::Store, muster_folders::Digest),
    ) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the store of the folders that were sent.
    fn folder_store(&self) -> Option<muster_folders::Store> {
        None
    }

    /// Whether a container engine may run replicas.
    fn has_engine(&self) -> bool {
        false
    }

    /// Returns the files of a folder that was sent, if they are still known. It is called on a
    /// thread that may block.
    fn sent_files(&self, _folder: &str) -> Option<muster_folders::List> {
        None
    }

    /// Copies the trial folder that a replica starts from to the empty directory `to`. It is
    /// called on a thread that may block.
    ///
    /// # Errors
    /// When the folder cannot be fetched or written.
    fn fetch_parent_folder(
        &self,
        _spec: &LaunchSpec,
        _to: &std::path::Path,
    ) -> Result<(), Failure> {
        Err(Failure::permanent("this agent cannot fetch folders"))
    }

    /// Returns the node's copy of a data set for a replica. Blocks.
    ///
    /// # Errors
    /// When the node has none, and cannot fetch it.
    fn data_set(&self, _id: &DataSetId, _node: &Node<'_>) -> Result<CacheLock, TaskError> {
        Err(TaskError::Permanent("this agent cannot fetch data sets".into()))
    }

    /// Returns the agent at a peer address, as a source of models.
    fn peer(&self, _address: &str) -> Option<Arc<dyn muster_blobs::Source>> {
        None
    }

    /// Returns what brings the inputs of pipeline steps to this node.
    fn inputs(&self) -> Option<&dyn Inputs> {
        None
    }

    /// Evicts from the node's caches until they are within their budget. Blocks.
    fn enforce_budget(&self) {}
}

/// This node's copy of the folder of an earlier step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputCopy {
    /// The path at which steps see the folder.
    pub folder: String,
    /// Where the copy is.
    pub path: PathBuf,
    /// What the owner of the job should know about the copy.
    pub notice: Option<String>,
}

/// Brings input artifacts to this node.
#[tonic::async_trait]
pub trait Inputs: Send + Sync {
    /// Returns the copies that a replica must use in place of the originals. Dropping the future
    /// ends the transfers.
    ///
    /// # Errors
    /// When an input is missing.
    async fn provide(
        &self,
        spec: &LaunchSpec,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<Vec<InputCopy>, Failure>;
}
