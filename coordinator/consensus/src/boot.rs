//! The state that a node starts from, as recovered by its store.

use thiserror::Error as ThisError;

use crate::entry::{Entry, HardState, SnapshotMeta};
use crate::ids::{Index, Position, Term};
use crate::membership::{self, Membership};

/// The position at which the log of a new cluster begins. It is not zero, so a member that joins
/// later with an empty log always receives a snapshot first. The snapshot carries the initial
/// membership, which no log entry contains.
const INITIAL_POSITION: Position = Position { index: Index(1), term: Term(1) };

/// The state recovered from a store.
///
/// ```text
///        base       snapshot.at        applied                    last
///   ------|=============|=================|=========================|
///    gone   entries ...   entries already   entries still to be applied,
///                         in the state      as far as they are committed
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Boot {
    /// Term, vote and commit index as last made durable.
    pub hard_state: HardState,
    /// The last position before `entries`.
    pub base: Position,
    /// The newest usable snapshot, at or after the base. The node replays the membership entries of
    /// the log on top of the snapshot's membership.
    pub snapshot: SnapshotMeta,
    /// All entries after the base.
    pub entries: Vec<Entry>,
    /// The last entry that the application has applied, at or after the snapshot. Committed entries
    /// after it are delivered again.
    pub applied: Index,
}

/// The recovered state is inconsistent. Every variant means that acknowledged state was lost or
/// mixed up, so the member must not take part in elections.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum Error {
    /// The entries after the base are not contiguous.
    #[error(
        "the log has a gap: after {after} comes {found}; restore this member from a backup, or \
         remove it, empty its directory and add it again"
    )]
    Gap {
        /// The entry before the gap.
        after: Index,
        /// The next entry found.
        found: Index,
    },
    /// Terms may only grow along the log and may not exceed the hard state's.
    #[error(
        "the entry at {at} does not fit: terms only grow along a log and the newest known term is \
         {newest}"
    )]
    Terms {
        /// The entry that breaks the rule.
        at: Position,
        /// The term of the hard state.
        newest: Term,
    },
    /// The snapshot's position is not in this log.
    #[error(
        "the snapshot at {snapshot} is not a point of the log, which reaches from {base} to {last}"
    )]
    SnapshotOutside {
        /// The position of the snapshot.
        snapshot: Position,
        /// Where the log begins.
        base: Position,
        /// Where the log ends.
        last: Position,
    },
    /// The application is behind the snapshot or ahead of the log.
    #[error(
        "the applied state is at {applied}, outside of the snapshot at {snapshot} and the last \
         entry at {last}: rebuild it from the snapshot"
    )]
    AppliedOutside {
        /// The applied index that the application reported.
        applied: Index,
        /// The index of the snapshot.
        snapshot: Index,
        /// The last entry.
        last: Index,
    },
    /// The commit index is beyond the end of the log.
    #[error(
        "the log ends at {last} but {commit} was committed: acknowledged entries are lost; remove \
         this member, empty its directory and add it again"
    )]
    LogLost {
        /// The stored commit index.
        commit: Index,
        /// The last entry.
        last: Index,
    },
    /// The snapshot's membership contradicts itself.
    #[error(transparent)]
    Membership(#[from] membership::Error),
}

impl Boot {
    /// Returns the initial state of a member of a new cluster. All initial members must start with
    /// the same membership.
    pub fn first_start(membership: Membership) -> Self {
        Self {
            hard_state: HardState {
                term: INITIAL_POSITION.term,
                vote: None,
                commit: INITIAL_POSITION.index,
            },
            base: INITIAL_POSITION,
            snapshot: SnapshotMeta { at: INITIAL_POSITION, membership },
            entries: Vec::new(),
            applied: INITIAL_POSITION.index,
        }
    }

    /// Returns the initial state of a member that joins a running cluster. It has no membership
    /// until the leader adds it and sends a snapshot.
    pub fn joining() -> Self {
        Self {
            hard_state: HardState::default(),
            base: Position::default(),
            snapshot: SnapshotMeta { at: Position::default(), membership: Membership::default() },
            entries: Vec::new(),
            applied: Index::default(),
        }
    }

    /// The last position of the log.
    pub fn last(&self) -> Position {
        self.entries.last().map_or(self.base, Entry::position)
    }

    /// Checks that the hard state, snapshot and entries are consistent.
    ///
    /// # Errors
    /// Returns the first inconsistency found.
    pub fn validate(&self) -> Result<(), Error> {
        let newest = self.hard_state.term;
        if self.base.term > newest {
            return Err(Error::Terms { at: self.base, newest });
        }

        let mut previous = self.base;
        for entry in &self.entries {
            if entry.index != previous.index.next() {
                return Err(Error::Gap { after: previous.index, found: entry.index });
            }
            if entry.term < previous.term || entry.term > newest || entry.term == Term(0) {
                return Err(Error::Terms { at: entry.position(), newest });
            }
            previous = entry.position();
        }

        let snapshot = self.snapshot.at;
        let base = self.base;
        let last = self.last();
        if self.position_at(snapshot.index) != Some(snapshot) {
            return Err(Error::SnapshotOutside { snapshot, base, last });
        }

        if self.applied < snapshot.index || self.applied > last.index {
            return Err(Error::AppliedOutside {
                applied: self.applied,
                snapshot: snapshot.index,
                last: last.index,
            });
        }

        if self.hard_state.commit > last.index {
            return Err(Error::LogLost { commit: self.hard_state.commit, last: last.index });
        }
        self.snapshot.membership.validate()?;
        Ok(())
    }

    /// Returns the effective commit index. The stored one may lag, but every applied entry was
    /// committed.
    pub(crate) fn commit(&self) -> Index {
        self.hard_state.commit.max(self.applied)
    }

    fn position_at(&self, index: Index) -> Option<Position> {
        if index == self.base.index {
            return Some(self.base);
        }
        let slot = index.0.checked_sub(self.base.index.0 + 1)?;
        self.entries.get(usize::try_from(slot).ok()?).map(Entry::position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::EntryKind;
    use crate::ids::MemberId;

    fn entry(index: u64, term: u64) -> Entry {
        let index = Index(index);
        let term = Term(term);
        Entry { index, term, kind: EntryKind::Data, data: [1][..].into(), context: [][..].into() }
    }

    fn boot() -> Boot {
        let mut boot = Boot::first_start(Membership::of_voters([MemberId(1)]));
        boot.hard_state.term = Term(3);
        boot.entries = vec![entry(2, 1), entry(3, 2), entry(4, 2)];
        boot
    }

    #[test]
    fn a_sound_boot_is_accepted_and_what_was_applied_counts_as_committed() {
        let mut boot = boot();
        boot.applied = Index(3);
        assert_eq!(boot.validate(), Ok(()));
        assert_eq!(boot.commit(), Index(3));
        boot.snapshot.at = Position::new(Index(3), Term(2));
        assert_eq!(boot.validate(), Ok(()));
        assert_eq!(Boot::joining().validate(), Ok(()));
    }

    #[test]
    fn what_does_not_fit_is_named() {
        let break_it = |change: fn(&mut Boot)| {
            let mut broken = boot();
            change(&mut broken);
            broken.validate().expect_err("it is broken")
        };
        assert!(matches!(break_it(|b| b.entries[1].index = Index(9)), Error::Gap { .. }));
        assert!(matches!(break_it(|b| b.entries[2].term = Term(1)), Error::Terms { .. }));
        assert!(matches!(break_it(|b| b.hard_state.term = Term(1)), Error::Terms { .. }));
        assert!(matches!(break_it(|b| b.base.term = Term(9)), Error::Terms { .. }));
        let outside: fn(&mut Boot) = |b| b.snapshot.at.index = Index(5);
        assert!(matches!(break_it(outside), Error::SnapshotOutside { .. }));
        let other: fn(&mut Boot) = |b| b.snapshot.at = Position::new(Index(3), Term(1));
        assert!(matches!(break_it(other), Error::SnapshotOutside { .. }));
        assert!(matches!(break_it(|b| b.applied = Index(5)), Error::AppliedOutside { .. }));
        assert!(matches!(break_it(|b| b.applied = Index(0)), Error::AppliedOutside { .. }));
        assert!(matches!(break_it(|b| b.hard_state.commit = Index(5)), Error::LogLost { .. }));
        let nobody: fn(&mut Boot) = |b| b.snapshot.membership.learners = [MemberId(0)].into();
        assert!(matches!(break_it(nobody), Error::Membership(_)));
    }
}
