//! L1: one member of the coordinator, without I/O, clock, threads or randomness.
//!
//! ```text
//!   command  read  message  tick            a Host does what needs a machine
//!      |       |      |      |                 ^
//!      v       v      v      v                 |  persist, send, answer, publish, ...
//!   +------------------------------------------+--+
//!   | Member: decide a batch -> propose -> commit |
//!   |         one entry in flight                 |
//!   +---------------------------------------------+
//! ```
//!
//! A single member goes through the very same steps as several: propose, durable, commit, apply. The leader has at most
//! one entry in flight. It decides a batch of commands against its state, applies them there, and gives answers and
//! effects out only once the entry is committed. If it loses the leadership in between, it goes back to the state before.
//!
//! Reads are linearizable: the leader asks a majority whether it still leads (ReadIndex, Raft thesis section 6.4), and
//! hands out a state that contains everything which was acknowledged before the read came, and nothing that is not
//! committed. The copy takes constant time, and what is made of it is made elsewhere.
//!
//! The coordinator daemon and the simulator drive the same code; they differ in their [`Host`] alone.

mod batch;
mod failover;
mod host;
mod leader;
pub mod lighthouse;
mod member;
mod membership;
mod reads;
mod refused;
mod time;

pub use batch::MAX_ENTRY_BYTES;
pub use host::{Host, Note};
pub use leader::{Beat, LeaderServices, Lost, Task};
pub use member::{Fatal, Member, Parts, RoleView};
pub use refused::{NoRoom, Outcome, Refused};
