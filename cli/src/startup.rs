//! What `muster up`, `muster coordinator` and `muster agent` share.

pub(crate) mod agent;
pub(crate) mod coordinator;
mod gateway;
pub(crate) mod node_options;
mod oidc;
pub(crate) mod supervision;
