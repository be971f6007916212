//! The Kubernetes-style API: kubectl and the SDKs of Kubeflow work against it unmodified.
//!
//! Everything that is shown comes from the [`Feed`], which follows the replicated state and keeps each object rendered,
//! with a history for watches. Everything that is written goes through Raft, as what comes over gRPC does.
//! What is served and what is not: `docs/kubernetes-api.md`.

mod access;
mod answer;
mod body;
mod compression;
mod eviction;
mod feed;
mod forward;
mod history;
mod log;
mod nodes;
mod object_watch;
mod pipelines;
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
mod web;
mod write;

pub use feed::Feed;
pub use forward::forwarded;
pub use object_watch::{ObjectChange, ObjectNews, ObjectWatch};
pub use remote::forwarded_program;
pub use serve::{PeerInfo, RestContext, serve};
pub use web::{WebProxy, WebService, WebStreams};
