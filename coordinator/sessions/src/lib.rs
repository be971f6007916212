//! L2: the coordinator's side of agent sessions, and the calls that every API makes to agents and
//! to other members.
//!
//! The [`Hub`] tells sessions and watchers what commits have changed, and [`AgentCalls`] asks
//! agents for logs, files, programs, ports and answers. The daemon authenticates agents and runs
//! their gRPC service.

mod calls;
pub mod convert;
mod dial;
mod hub;
mod location;
mod preparation;
mod store_keys;
pub mod traffic;
mod tunnels;
mod witness;

pub use calls::{
    AgentCalls, Call, CallError, CallInputs, CallOutput, CallOutputs, CurveDetail, CurvePiece,
    CurveQuery, CurveSource, ExecInputs, ExecOutputs, FolderSurvey, LogReader, Missing,
    Whereabouts, first_input, port_from_member, port_to_member,
};
pub use dial::{Connection as PeerConnection, PeerClient, PeerDialer};
pub use hub::{
    HttpWatchGuard, Hub, Inbox, Replaced, SessionChanges, WatchChanges, WatchSubscription,
};
pub use location::{NotRunning, ReplicaLocation, locate_running};
pub use preparation::PreparationProgress;
pub use store_keys::StoreKeys;
pub use tunnels::{Tunnel, TunnelError, Tunnels, UpstreamConnection};
pub use witness::WitnessService;
