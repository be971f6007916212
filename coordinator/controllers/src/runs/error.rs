//! The errors that keep a step from becoming a job.

use muster_model::annotations::WORLD_SIZE;

use crate::admission::AdmissionError;

/// Why no job can be created for a step. The message is shown after the name of the step.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    #[error(transparent)]
    Unreadable(#[from] muster_model::UnreadableManifest),
    #[error("its claim {name} no longer exists; start a new run")]
    MissingClaim { name: String },
    #[error(
        "its annotation {WORLD_SIZE} is {value:?}, which is neither a number of ranks nor an input \
         that holds one"
    )]
    InvalidWorldSize { value: String },
    #[error(
        "the pipeline root {root:?} must be an absolute path, or begin with s3://, minio:// or \
         gs://"
    )]
    InvalidRoot { root: String },
    #[error("its input {uri} is an image; put the model in a folder or bucket")]
    ImageInput { uri: String },
    #[error(
        "its input {name} has {} KiB, which is too much for a command line; pass it as an \
         artifact, such as dsl.Dataset",
        bytes >> 10
    )]
    InputTooLarge { name: String, bytes: usize },
    #[error("the workspace of its run was on a node that has been removed; start a new run")]
    WorkspaceLost,
    #[error("a step with artifacts in a bucket must specify its command")]
    MissingCommand,
}
