//! L2: the thread that drives Raft, its disk, and the snapshots of the state that it publishes.
//!
//! ```text
//!  API, sessions, planner             the Raft thread
//!  -----------------------    +------------------------------------------+
//!   submit(body) ---------->  | queue -> decide a batch -> propose       |
//!                             |             |                            |
//!   reply, effects <--------  | committed <-+- write + fsync <- ready    |
//!                             |     |                                    |
//!   Arc<State> <------------  |     +--> a snapshot of the state         |
//!                             +------------------------------------------+
//!                               ^ messages of peers        | messages to peers
//! ```
//!
//! Nothing is rendered on that thread: a leader that is busy with an answer sends no heartbeats,
//! and loses its leadership. It returns the state as a persistent copy, which takes constant time,
//! and callers read it on their own threads. `muster-coordinator-core` implements the logic in the
//! box.

mod clock;
mod convert;
mod disk;
mod disk_latency;
mod handle;
mod join_addresses;
mod keys;
mod machine;
mod metrics;
mod outbox;
mod purge;
mod recorder;
mod recovery;
mod request_batches;
mod snapshot;
mod stopped;
mod thread;

pub use clock::Clock;
pub use disk::{DiskError, has_room};
pub use handle::{AddressBook, Driver, DriverError, PeerInbox};
pub use keys::{Key, KeyDirectory, KeyError, Keyring};
pub use machine::Subscriber;
pub use metrics::Metrics;
pub use outbox::{Outbox, OutgoingMessage};
pub use recovery::{Origin, create_from_state, is_member};
pub use snapshot::{SnapshotError, from_snapshot, snapshot_chunks};
pub use stopped::StoppedMember;
pub use thread::{DriverConfig, Fatal, OpenError, Opened, Parts, open};
