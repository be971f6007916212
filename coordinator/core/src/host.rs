//! What a member needs of the machine that it runs on.

use muster_consensus::{Index, Message, Position, Snapshot, SnapshotMeta, Write};
use muster_state::{Changes, Effect, State};

use crate::member::RoleView;
use crate::refused::{NoRoom, Outcome, Refused};

/// Disk, network and callers of a member. Everything is done when a method returns, except for [`Host::send`], whose messages
/// may be lost, late, doubled and out of order, and for [`Host::snapshot`], which takes its time.
pub trait Host {
    /// What a caller of a command is answered through.
    type Reply;
    /// Who waits for the state.
    type Read;
    /// Why a disk cannot be used any more.
    type Error: std::error::Error;

    /// Sends messages to peers.
    fn send(&mut self, messages: Vec<Message>);

    /// Makes a write without a snapshot durable.
    ///
    /// # Errors
    /// The member must stop.
    fn persist(&mut self, write: &Write) -> Result<(), Self::Error>;

    /// Makes a write with a snapshot durable: the snapshot (which arrived before the message that names it) replaces
    /// log and state. Answers the state that it holds.
    ///
    /// # Errors
    /// The member must stop.
    fn install(&mut self, snapshot: &Snapshot, write: &Write) -> Result<State, Self::Error>;

    /// An entry was committed and applied; `state` is what came of it, and what callers are answered next may be read from
    /// it. Need not be durable: the log is.
    fn applied(&mut self, at: Position, changes: &Changes, state: &State);

    /// Whether there is room for changes.
    ///
    /// # Errors
    /// The disk is nearly full.
    fn room(&mut self) -> Result<(), NoRoom>;

    /// Whether so much has happened that a snapshot should be written.
    fn snapshot_is_due(&self) -> bool;

    /// Begins to write a snapshot of a state. Does nothing while another one is being written.
    fn snapshot(&mut self, meta: &SnapshotMeta, state: &State);

    /// When the snapshot that was begun is durable: lets the log on disk forget what is long before it, and answers up to
    /// where the log may be forgotten in memory, too. Answers so once for each snapshot; never for one that there was no
    /// room for, or that an [installed](Host::install) one has overtaken.
    ///
    /// # Errors
    /// The member must stop.
    fn snapshot_written(&mut self) -> Result<Option<Index>, Self::Error>;

    /// The newest durable snapshot that is a point of the log, if any.
    fn newest_snapshot(&self) -> Option<SnapshotMeta>;

    /// Answers a caller.
    fn answer(&mut self, reply: Self::Reply, outcome: Outcome);

    /// Hands out the committed state, or tells why not. What is made of it is made elsewhere: a member that renders a large
    /// answer sends no heartbeats meanwhile.
    fn hand_out(&mut self, read: Self::Read, state: Result<&State, Refused>);

    /// What a commit means for others: hints, which can be recomputed from the state at any time.
    fn publish(&mut self, effects: &[Effect]);

    /// Role, term or leader have changed.
    fn role_changed(&mut self, view: RoleView);

    /// Something worth counting has happened.
    fn note(&mut self, note: Note) {
        let _ = note;
    }
}

/// Something worth counting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Note {
    /// An entry with so many commands was decided and proposed.
    Proposed {
        /// How many commands it holds.
        commands: usize,
    },
    /// An entry was committed and applied.
    Committed {
        /// Which.
        index: Index,
        /// Whether this member proposed it.
        ours: bool,
    },
    /// So many commands were refused.
    Refused(usize),
    /// So many commands wait.
    Waiting(usize),
    /// A snapshot was written.
    SnapshotWritten,
    /// The leadership was lost with an entry in flight.
    FlightLost,
}
