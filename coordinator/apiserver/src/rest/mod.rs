//! The Kubernetes-style API: kubectl and the SDKs of Kubeflow work against it unmodified.
//!
//! Everything that is shown comes from the [`Feed`], which follows the replicated state and keeps each object rendered,
//! with a history for watches. Everything that is written goes through Raft, as what comes over gRPC does.
//! What is served and what is not: `docs/kubernetes-api.md`.

mod access;
pub mod answer;
mod authentication;
pub mod body;
mod compression;
mod context;
mod dispatch;
mod eviction;
mod feed;
pub mod forward;
mod history;
mod log;
mod middleware;
mod nodes;
mod object_watch;
mod read;
mod refused;
mod remote;
mod render;
mod review;
mod route;
mod scale;
mod schemas;
mod serve;
mod tokens;
mod watch;
mod write;

pub use access::{require, user};
pub use authentication::authenticate;
pub use context::{Received, RestContext};
pub use dispatch::respond;
pub use feed::Feed;
pub use middleware::with_middleware;
pub use object_watch::{ObjectChange, ObjectNews, ObjectWatch};
pub use refused::refused;
pub use remote::forwarded_program;
pub use serve::serve;
