//! Runs random histories against an in-memory model and compares the two after every reopen.

use muster_store::{Batch, Entry, HardState, Index, LogStore, Position};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::scratch::{INITIAL_POSITION, Scratch, at, entries, meta, snapshot, state};

/// What the store must hold.
#[derive(Debug, Clone)]
struct Model {
    base: Position,
    entries: Vec<Entry>,
    hard_state: HardState,
    /// The snapshot that the log continues from.
    snapshot: Position,
    term: u64,
}

#[derive(Debug, Clone)]
enum Action {
    /// Appends a number of entries, with or without a hard state, with or without a sync.
    Append(u64, bool, bool),
    /// Replaces the last entries (second field) with a number of entries (first field) in a new
    /// term.
    Overwrite(u64, u64),
    Vote(u64),
    /// Takes a snapshot at a fraction of the log, and compacts to a fraction of that.
    Compact(u8, u8),
    /// Installs a snapshot that is ahead of the log by the first field, then appends entries.
    Reset(u64, u64),
    Reopen,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => (1u64..20, any::<bool>(), any::<bool>()).prop_map(|(n, s, y)| Action::Append(n, s, y)),
        2 => (1u64..10, 1u64..40).prop_map(|(n, back)| Action::Overwrite(n, back)),
        1 => (0u64..5).prop_map(Action::Vote),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(s, c)| Action::Compact(s, c)),
        1 => (1u64..50, 0u64..5).prop_map(|(ahead, n)| Action::Reset(ahead, n)),
        2 => Just(Action::Reopen),
    ]
}

impl Model {
    fn new() -> Self {
        let entries = Vec::new();
        let hard_state = state(1, 0, 1);
        Self { base: INITIAL_POSITION, entries, hard_state, snapshot: INITIAL_POSITION, term: 1 }
    }

    fn last(&self) -> Position {
        self.entries.last().map_or(self.base, Entry::position)
    }

    fn position(&self, index: u64) -> Position {
        match index.checked_sub(self.base.index.0 + 1) {
            Some(slot) => self.entries[slot as usize].position(),
            None => self.base,
        }
    }

    fn write(&mut self, store: &mut LogStore, new: Vec<Entry>, more: (bool, bool)) {
        let (with_state, sync) = more;
        if with_state {
            self.hard_state = state(self.term, self.term % 3, self.base.index.0);
        }
        let hard_state = with_state.then_some(self.hard_state);
        store
            .append(&Batch { reset: None, entries: &new, hard_state, sync })
            .expect("enough disk space");
        if let Some(first) = new.first() {
            self.entries.truncate((first.index.0 - self.base.index.0 - 1) as usize);
        }
        self.entries.extend(new);
    }

    fn apply(&mut self, store: &mut LogStore, action: Action) {
        let last = self.last().index.0;
        match action {
            Action::Append(count, with_state, sync) => {
                let new = entries(last + 1..last + 1 + count, self.term);
                self.write(store, new, (with_state, sync));
            }
            Action::Overwrite(count, back) => {
                // Never below what a snapshot contains: that is committed.
                let first = last.saturating_sub(back).max(self.snapshot.index.0) + 1;
                self.term += 1;
                self.write(store, entries(first..first + count, self.term), (true, true));
            }
            Action::Vote(vote) => {
                self.term += 1;
                self.hard_state = state(self.term, vote, self.base.index.0);
                let hard_state = Some(self.hard_state);
                store
                    .append(&Batch { hard_state, sync: true, ..Batch::default() })
                    .expect("enough disk space");
            }
            Action::Compact(snap, to) => {
                let low = self.snapshot.index.0;
                let at_index = low + (last - low) * u64::from(snap) / 255;
                self.snapshot = self.position(at_index);
                snapshot(store, self.snapshot);
                let low = self.base.index.0;
                let to = low + (at_index - low) * u64::from(to) / 255;
                store.compact(Index(to)).expect("enough disk space");
                let base = self.position(to);
                self.entries.drain(..(to - low) as usize);
                self.base = base;
            }
            Action::Reset(ahead, count) => {
                self.term += 1;
                let to = at(last + ahead, self.term);
                snapshot(store, to);
                let new = entries(to.index.next().0..to.index.next().0 + count, self.term);
                self.hard_state = state(self.term, 0, to.index.0);
                let hard_state = Some(self.hard_state);
                let batch = Batch { reset: Some(to), entries: &new, hard_state, sync: true };
                store.append(&batch).expect("enough disk space");
                (self.base, self.snapshot, self.entries) = (to, to, new);
            }
            Action::Reopen => {}
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn the_store_holds_what_the_model_holds(actions in vec(any_action(), 1..40)) {
        let scratch = Scratch::new();
        let mut store = scratch.begin();
        let mut model = Model::new();
        for action in actions.into_iter().chain([Action::Reopen]) {
            let reopens = matches!(action, Action::Reopen);
            model.apply(&mut store, action);
            prop_assert_eq!((store.base(), store.last()), (model.base, model.last()));
            if reopens {
                drop(store);
                let (opened, recovered) = scratch.open();
                store = opened;
                prop_assert_eq!(recovered.base, model.base);
                prop_assert_eq!(&recovered.entries, &model.entries);
                prop_assert_eq!(recovered.hard_state, model.hard_state);
                prop_assert_eq!(recovered.snapshot, meta(model.snapshot));
                prop_assert_eq!(recovered.cut, None);
            }
        }
    }
}
