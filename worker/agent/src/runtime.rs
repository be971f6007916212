//! The [`Runtime`] trait for running replicas, and its implementation with host processes.
//!
//! The trait is defined in `contract`. `tests/runtime/contract.rs` tests its guarantees for any
//! runtime.

mod contract;
mod images;
mod inputs;
mod logs;
mod process;

pub use contract::{
    AdoptedReplica, EventKind, Events, LeaseDeadline, MovedOutputs, OpenedRuntime, ProcessUsage,
    ReplicaUsage, Runtime, RuntimeEvent, StoppedRun, WorkingFolder,
};
pub use images::{ExecutionEnvironment, Gang, ImageError, ImageRequest, Images, Logins, Source};
pub use inputs::{InputCopy, Inputs};
pub use logs::{Entry, LogChunk, LogError, LogQuery, LogStream, Stamp, Stream};
pub use muster_agent_core::{Observation, Update};
pub(crate) use process::{
    ACCOUNTS_DIR, CLAIMS, KEPT_DIR, KERNELS_DIR, KernelCache, LIST_FILE, MERGE_REQUEST_PREFIX,
    MODELS_DIR, NAME_FILE, ORIGINALS_DIR, ORPHANS_DIR, REPLACED_DIR, highest_account, moved_list,
    release_copy,
};
pub use process::{Config, Error, Inheritance, ProcessRuntime, ShimCommand};

/// Returns the name that the `/var/tmp` of a replica has among the job's kept files.
pub(crate) fn var_tmp_folder(replica: &str) -> String {
    format!("{replica}-var-tmp")
}
