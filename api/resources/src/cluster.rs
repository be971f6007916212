//! Resources that describe the cluster itself: nodes, events, leases and retention.

pub(crate) mod event;
pub(crate) mod lease;
pub(crate) mod node;
pub mod retention;
