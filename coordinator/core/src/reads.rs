//! Pending linearizable reads. A read is first new, then waits for a majority to confirm its read
//! index, and then waits for that index to be applied.

use std::collections::BTreeMap;

use muster_consensus::{Index, ReadId, ReadReady};

/// The pending reads, by stage.
pub(crate) struct Reads<L> {
    new: Vec<L>,
    requested: BTreeMap<ReadId, Vec<L>>,
    ready: Vec<(Index, Vec<L>)>,
    next: u64,
}

impl<L> Reads<L> {
    pub(crate) fn new() -> Self {
        Self { new: Vec::new(), requested: BTreeMap::new(), ready: Vec::new(), next: 1 }
    }

    pub(crate) fn add(&mut self, read: L) {
        self.new.push(read);
    }

    /// Returns the id under which to request a read index, if there are new reads.
    pub(crate) fn next_request_id(&self) -> Option<ReadId> {
        (!self.new.is_empty()).then_some(ReadId(self.next))
    }

    /// Records that a read index was requested under the id from [`Reads::next_request_id`].
    pub(crate) fn mark_requested(&mut self) {
        self.requested.insert(ReadId(self.next), std::mem::take(&mut self.new));
        self.next += 1;
    }

    /// Records read indexes that a majority has confirmed.
    pub(crate) fn confirmed(&mut self, reads: &[ReadReady]) {
        for read in reads {
            // Consensus confirms in request order, so a confirmation covers all earlier requests.
            let later = self.requested.split_off(&ReadId(read.id.0 + 1));
            let confirmed = std::mem::replace(&mut self.requested, later);
            self.ready.extend(confirmed.into_values().map(|batch| (read.index, batch)));
        }
    }

    /// Removes the reads that a state at index `applied` can answer.
    pub(crate) fn take_ready(&mut self, applied: Index) -> Vec<L> {
        let mut due = Vec::new();
        self.ready.retain_mut(|(index, batch)| {
            let is_due = *index <= applied;
            if is_due {
                due.append(batch);
            }
            !is_due
        });
        due
    }

    /// Removes all reads, for when this member is no longer the leader.
    pub(crate) fn take_all(&mut self) -> Vec<L> {
        let mut reads = std::mem::take(&mut self.new);
        reads.extend(std::mem::take(&mut self.requested).into_values().flatten());
        reads.extend(std::mem::take(&mut self.ready).into_iter().flat_map(|(_, batch)| batch));
        reads
    }

    /// Whether no read is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.requested.is_empty() && self.ready.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_answered_once_a_majority_confirmed_it_and_the_entry_is_applied() {
        let mut reads = Reads::new();
        assert_eq!(reads.next_request_id(), None);
        reads.add("a");
        let first = reads.next_request_id().unwrap();
        reads.mark_requested();
        reads.add("b");
        let second = reads.next_request_id().unwrap();
        reads.mark_requested();
        assert_ne!(first, second);
        assert!(reads.take_ready(Index(9)).is_empty(), "nobody has confirmed them");
        reads.confirmed(&[ReadReady { id: first, index: Index(5) }]);
        assert!(reads.take_ready(Index(4)).is_empty());
        assert_eq!(reads.take_ready(Index(5)), ["a"]);
        reads.confirmed(&[ReadReady { id: second, index: Index(5) }]);
        assert_eq!(reads.take_ready(Index(5)), ["b"]);
        assert!(reads.is_empty());
    }

    #[test]
    fn reads_of_a_leader_that_was_deposed_are_all_given_back() {
        let mut reads = Reads::new();
        for read in ["a", "b", "c"] {
            reads.add(read);
            if read != "c" {
                reads.mark_requested();
            }
        }
        reads.confirmed(&[ReadReady { id: ReadId(1), index: Index(3) }]);
        assert_eq!(reads.take_all(), ["c", "b", "a"]);
        assert!(reads.is_empty());
    }
}
