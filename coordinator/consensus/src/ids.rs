//! Newtype numbers: members, terms, indexes, positions and reads.

use std::fmt;

/// The ID of a cluster member. Zero is reserved: Raft uses it for "no member".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MemberId(pub u64);

/// A Raft term: the number of an election period. It only grows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Term(pub u64);

/// A log index. The first entry that can be replicated has index 1; 0 means "before the log".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Index(pub u64);

/// An index and the term of the entry at that index. Together they identify one entry permanently
/// (Log Matching Property, Raft paper section 5.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The entry's index in the log.
    pub index: Index,
    /// The term in which the entry was created.
    pub term: Term,
}

/// A caller-chosen ID for a linearizable read. It must be unique among pending reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ReadId(pub u64);

impl MemberId {
    /// Converts a raw Raft ID, in which zero means "no member".
    pub(crate) fn some(raw: u64) -> Option<Self> {
        (raw != 0).then_some(Self(raw))
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Position {
    /// Creates a position from an index and a term.
    pub fn new(index: Index, term: Term) -> Self {
        Self { index, term }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of term {}", self.index, self.term)
    }
}

impl ReadId {
    pub(crate) fn to_context(self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    pub(crate) fn from_context(context: &[u8]) -> Option<Self> {
        Some(Self(u64::from_le_bytes(context.try_into().ok()?)))
    }
}
