//! The Kubernetes-style API, against which kubectl and the Kubeflow SDKs work unmodified.
//!
//! Reads are served from the [`Feed`], which follows the replicated state and caches rendered
//! objects with a history for watches. Writes go through Raft, like those over gRPC.
//! `docs/compatibility/kubernetes.md` lists what is supported.

mod access;
mod archive;
mod authentication;
pub mod body;
mod cached;
pub mod compression;
mod context;
mod dispatch;
mod eviction;
mod feed;
pub mod forward;
mod history;
mod list_body;
mod log;
mod middleware;
mod nodes;
mod object_watch;
mod read;
mod remote;
mod render;
pub mod response;
mod review;
mod route;
mod scale;
mod schemas;
mod serve;
mod tokens;
mod watch;
mod write;
mod write_status;

pub use access::{require, user};
pub use authentication::authenticate;
pub use cached::CachedObject;
pub use context::{ReceivedRequest, RestContext};
pub use dispatch::respond;
pub use feed::Feed;
pub use middleware::with_middleware;
pub use object_watch::{ObjectChange, ObjectUpdate, ObjectWatch};
pub use remote::serve_forwarded_exec;
pub use serve::serve;
pub use write_status::write_error_status;
