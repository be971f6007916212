//! Streams between members.
//!
//! ```text
//!   Raft thread --Outbox--> a queue and a task for each peer --one stream--> its Raft thread
//!               \--> a snapshot: a stream of its own, from the file
//! ```
//!
//! Raft tolerates lost messages, so senders never block: a full queue drops new messages, and Raft
//! is notified that the peer is unreachable.
//!
//! When a peer's process dies, its connections close and its machine refuses new ones. Raft is
//! notified of the death only if a connection is refused and no stream from that peer is open. This
//! distinguishes a death from a network failure, a listener that restarts, and a listener at its
//! connection limit.

mod disk_status;
mod inbound;
mod join;
mod membership;
mod sender;
mod service;
mod snapshot;

use muster_state::State;

pub(crate) use disk_status::DiskStatus;
pub(crate) use inbound::InboundStreams;
pub(crate) use join::{Joined, announce, enrol, join};
pub use membership::MEMBERSHIP_TASK;
pub(crate) use membership::{probe, stop_when_excluded};
pub(crate) use sender::{Context as PeerContext, run};
pub(crate) use service::PeerService;

/// The header with which a member names its version when it opens a stream of Raft messages.
const VERSION_HEADER: &str = "muster-member-version";

/// Returns the epoch, unless the state has no members yet: this member has not received it, or is
/// the first one and has not announced itself.
fn known_epoch(state: &State) -> Option<u64> {
    let has_members = state.tables().members.iter().next().is_some();
    has_members.then(|| state.epoch())
}
