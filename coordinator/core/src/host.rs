//! The I/O interface between a member and the machine it runs on.

use muster_consensus::{Index, Message, Position, Snapshot, SnapshotMeta, Write};
use muster_state::{Changes, Effect, State};

use crate::member::RoleView;
use crate::refused::{NoRoom, Outcome, Refused};

/// A member's disk, network and callers. All methods are synchronous except [`Host::send`], whose
/// messages may be lost, delayed, duplicated or reordered, and [`Host::snapshot`], which works in
/// the background.
pub trait Host {
    /// The handle for replying to a command.
    type Reply;
    /// The handle for replying to a read.
    type Read;
    /// A fatal disk error.
    type Error: std::error::Error;

    /// Sends messages to peers.
    fn send(&mut self, messages: Vec<Message>);

    /// Makes a write without a snapshot durable.
    ///
    /// # Errors
    /// The member must stop.
    fn persist(&mut self, write: &Write) -> Result<(), Self::Error>;

    /// Makes a write with a snapshot durable and returns the snapshot's state. The snapshot, which
    /// arrived before the message that refers to it, replaces the log and the state.
    ///
    /// # Errors
    /// The member must stop.
    fn install(&mut self, snapshot: &Snapshot, write: &Write) -> Result<State, Self::Error>;

    /// Called after an entry was committed and applied. `state` is the result, and later replies
    /// may be read from it. It need not be made durable, because the log already is.
    fn applied(&mut self, at: Position, changes: &Changes, state: &State);

    /// Checks that the disk has space for further changes.
    ///
    /// # Errors
    /// The disk is nearly full.
    fn check_free_space(&mut self) -> Result<(), NoRoom>;

    /// Returns the size of the largest entry that the log can take although the disk is full.
    fn preallocated_bytes(&self) -> u64 {
        0
    }

    /// Whether the log has grown enough for a new snapshot.
    fn snapshot_is_due(&self) -> bool;

    /// Starts writing a snapshot of `state`. Does nothing while another snapshot is being written.
    fn snapshot(&mut self, meta: &SnapshotMeta, state: &State);

    /// If the started snapshot has become durable, compacts the log on disk and returns the index
    /// up to which the in-memory log may be compacted. Returns an index once per snapshot, and
    /// never for a snapshot that ran out of space or was superseded by an
    /// [installed](Host::install) one.
    ///
    /// # Errors
    /// The member must stop.
    fn snapshot_written(&mut self) -> Result<Option<Index>, Self::Error>;

    /// Returns the newest durable snapshot that corresponds to a log position.
    fn newest_snapshot(&self) -> Option<SnapshotMeta>;

    /// Replies to a command.
    fn answer(&mut self, reply: Self::Reply, outcome: Outcome);

    /// Replies to a read with the committed state or an error. Responses must be rendered on
    /// another thread, because a busy member sends no heartbeats.
    fn answer_read(&mut self, read: Self::Read, state: Result<&State, Refused>);

    /// Publishes the effects of a commit. They are hints that can be recomputed from the state at
    /// any time.
    fn publish(&mut self, effects: &[Effect]);

    /// Called when the role, the term or the leader has changed.
    fn role_changed(&mut self, view: RoleView);

    /// Records an event for metrics.
    fn observe(&mut self, event: HostEvent) {
        let _ = event;
    }
}

/// An event that the host may record in its metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostEvent {
    /// An entry was decided and proposed.
    Proposed {
        /// The number of commands in the entry.
        commands: usize,
    },
    /// An entry was committed and applied.
    Committed {
        /// The index of the entry.
        index: Index,
        /// Whether this member proposed it.
        ours: bool,
    },
    /// This many commands were decided without producing an entry.
    Refused(usize),
    /// The current length of the command queue.
    Queued(usize),
    /// A snapshot was written.
    SnapshotWritten,
    /// Leadership was lost while an entry was in flight.
    InFlightLost,
}
