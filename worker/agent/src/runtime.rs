//! The [`Runtime`] trait for running replicas, and its implementation with host processes.
//!
//! The trait is defined in `contract`. `tests/runtime/contract.rs` tests its guarantees for any
//! runtime.

mod contract;
mod images;
mod logs;
mod process;

pub use contract::{
    AdoptedReplica, EventKind, Events, LeaseDeadline, OpenedRuntime, ProcessUsage, ReplicaUsage,
    Runtime, RuntimeEvent,
};
pub use images::{ExecutionEnvironment, Gang, ImageError, ImageRequest, Images, Logins, Source};
pub use logs::{Entry, LogChunk, LogError, LogQuery, LogStream, Stamp, Stream};
pub use muster_agent_core::{Observation, Update};
pub use process::{Config, Error, Inheritance, ProcessRuntime, ShimCommand};
pub(crate) use process::{KERNELS_DIR, KernelCache};
