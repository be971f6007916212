//! The interface through which the process runtime gets the input artifacts of pipeline steps.

use std::path::PathBuf;

use muster_model::LaunchSpec;
use muster_shim::Failure;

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
