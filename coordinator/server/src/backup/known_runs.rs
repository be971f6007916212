//! Tells pipeline runs that were deleted from those that are newer than a restored backup.

use std::collections::BTreeSet;

use muster_driver::Clock;
use muster_kinds::pipelines::RUNS;
use muster_model::Uid;
use muster_state::State;

/// The runs that this member has seen in a recently restored state.
#[derive(Debug, Clone, Default)]
pub(crate) struct KnownRuns(BTreeSet<Uid>);

impl KnownRuns {
    /// Remembers the runs of `state`.
    pub(crate) fn observe(&mut self, state: &State) {
        if state.is_recently_restored(Clock.now()) {
            self.0.extend(state.objects_of(RUNS).map(|(_, run)| run.uid.clone()));
        } else {
            self.0.clear();
        }
    }

    /// Whether a run is certain to have been deleted, so that its files can go too.
    pub(crate) fn was_deleted(&self, state: &State, run: &Uid) -> bool {
        let may_be_newer = state.is_recently_restored(Clock.now()) && !self.0.contains(run);
        state.object_by_uid(run).is_none() && !may_be_newer
    }
}
