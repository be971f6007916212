//! L2: the coordinator's side of agent sessions, and the calls that every API makes to agents and to other members.
//!
//! The [`Hub`] tells sessions and watchers what commits have changed. The daemon authenticates agents and runs their gRPC service.

pub mod convert;
mod dial;
mod exec_relay;
mod hub;
mod log_relay;
mod preparation;
mod questions;
mod witness;

pub use dial::{Dial, PeerClient};
pub use exec_relay::{
    ExecRelay, Inputs, Outputs, ReplicaLocation, UntilStop, first_input, running,
};
pub use hub::{Follower, Hub, Inbox, LogOrder, Replaced, SessionChanges, WatchChanges, Watcher};
pub use log_relay::{LogReader, LogRelay, LogRequest};
pub use preparation::PreparationProgress;
pub use questions::Questions;
pub use witness::WitnessService;
