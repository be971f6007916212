//! Entries and hard state. The payload of entries is opaque to the store.

use std::fmt;

use bytes::Bytes;
pub use muster_consensus::{Index, Position, Term};

/// One log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The entry's index in the log.
    pub index: Index,
    /// The term in which it was created.
    pub term: Term,
    /// Its type, defined by the caller.
    pub kind: u8,
    /// The opaque payload.
    pub data: Bytes,
    /// Additional data for the payload.
    pub context: Bytes,
}

/// The state that a Raft member must persist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The newest term seen.
    pub term: Term,
    /// The member voted for in that term; 0 for none.
    pub vote: u64,
    /// Everything up to here is known to be committed.
    pub commit: Index,
}

/// One atomic write.
#[derive(Debug, Clone, Copy, Default)]
pub struct Batch<'a> {
    /// Drops the whole log and restarts it after this position, for which there must be a durable
    /// snapshot. Applied before the entries.
    pub reset: Option<Position>,
    /// Consecutive entries. They replace existing entries from the first one's index on.
    pub entries: &'a [Entry],
    /// The new hard state.
    pub hard_state: Option<HardState>,
    /// Whether to sync before the call returns. A reset always does.
    pub sync: bool,
}

/// The cluster that a directory belongs to, so that a member never starts with the files of another
/// cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct ClusterId(pub [u8; 16]);

impl Entry {
    /// Returns the entry's index and term.
    pub fn position(&self) -> Position {
        Position::new(self.index, self.term)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterId({self})")
    }
}
