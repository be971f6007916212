//! L1: one member of the coordinator, without I/O, clock, threads or randomness.
//!
//! ```text
//!   command  read  message  tick            a Host does the I/O
//!      |       |      |      |                 ^
//!      v       v      v      v                 |  persist, send, answer, publish, ...
//!   +------------------------------------------+--+
//!   | Member: decide a batch -> propose -> commit |
//!   |         a single entry in flight            |
//!   +---------------------------------------------+
//! ```
//!
//! A single member takes the same steps as several: propose, persist, commit, apply. The leader has
//! at most one entry in flight. It decides a batch of commands against its state, applies them
//! there, and releases replies and effects only once the entry is committed. If it loses leadership
//! in between, it restores the previous state.
//!
//! Reads are linearizable: the leader asks a majority whether it still leads (ReadIndex, Raft
//! thesis section 6.4), and returns a state that contains everything acknowledged before the read
//! arrived, and nothing that is not committed. The copy takes constant time, and responses are
//! rendered from it on other threads.
//!
//! The coordinator daemon and the simulator drive the same code; they differ in their [`Host`]
//! alone.

mod batch;
mod failover;
mod full_disk;
mod host;
mod leader;
pub mod lighthouse;
mod member;
mod membership;
mod planner;
mod reads;
mod refused;
mod time;

pub use batch::MAX_ENTRY_BYTES;
pub use host::{Host, HostEvent};
pub use leader::{Heartbeat, LeaderServices, SilentReplica, Task, UnreachableNode};
pub use member::{Fatal, Member, Parts, RoleView};
pub use planner::Planner;
pub use refused::{NoRoom, Outcome, Refused};
pub use time::{ClockReading, MAX_CLOCK_OFFSET, are_far_apart};
