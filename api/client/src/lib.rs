//! L2: a typed client of the native API.
//!
//! Mutating calls carry a request id, so that a retry after a lost reply is applied only once.
//! [`RetryPolicy`] sets how long transient errors are retried.

pub mod byte_stream;
mod changes;
mod client;
mod error;
mod leader_channel;
mod notebook_proxy;
mod phases;
mod retry;
mod stream;

pub use client::Client;
pub use error::Error;
pub use muster_model::{GangStage, JobPhase};
pub use muster_proto::SESSION_PROTOCOL;
pub use muster_proto::v1 as api;
pub use muster_trust::Credentials;
pub use notebook_proxy::{NotebookProxy, link_url};
pub use phases::JobPhases;
pub use retry::{RetryCallback, RetryPolicy};
pub use stream::{
    AddressStream, BackupStream, CurveStream, ExecStream, FilesStream, ListStream, LogStream,
    PipelineRunStream, ServerStream, WatchStream,
};
