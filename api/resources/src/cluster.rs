//! Resources that describe the cluster itself: nodes, events, leases, retention and webhooks.

pub(crate) mod event;
pub(crate) mod lease;
pub(crate) mod node;
pub mod retention;
pub(crate) mod webhook;
