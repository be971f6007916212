//! Agents' sessions: the coordinator's end.

mod convert;
mod service;
mod witness;

pub(crate) use convert::replica;
pub(crate) use service::{AgentService, SessionContext};
pub(crate) use witness::WitnessService;
