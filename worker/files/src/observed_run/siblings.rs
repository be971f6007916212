//! Lists the outputs of a run again if other replicas on the node outlive its first one.

use std::collections::BTreeMap;

use muster_model::{Fence, JobId};
use parking_lot::Mutex;

use super::{Finished, Watch};
use crate::shared::{Key, Shared};

/// Which listing of a generation's outputs is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listing {
    /// The first replica has ended, and no other one is running on this node.
    Only,
    /// The first replica has ended while others are running on this node.
    First,
    /// The last of those others has ended.
    Second,
}

/// The running replicas of each generation on this node.
#[derive(Default)]
pub(super) struct Siblings(Mutex<BTreeMap<(JobId, Fence), Generation>>);

#[derive(Default)]
struct Generation {
    running: usize,
    /// The observation of the first replica, if that has ended while others were running.
    first: Option<Finished>,
}

/// Notes that a replica has started. [`end_replica`] must follow.
pub(crate) fn begin_replica(shared: &Shared, (id, fence): Key) {
    shared.observed_runs.siblings.0.lock().entry((id.job, fence)).or_default().running += 1;
}

/// Finishes the replica's observation, if it has one. The last replica of a generation also adds
/// what has been written since the first one ended.
pub(crate) async fn end_replica(
    shared: &Shared,
    key: Key,
    watch: Option<Watch>,
    has_run: bool,
    has_succeeded: bool,
) {
    let siblings = &shared.observed_runs.siblings.0;
    let generation = (key.0.job, key.1);
    let has_siblings = siblings.lock().get(&generation).is_some_and(|it| it.running > 1);
    let listing = if has_siblings && has_run { Listing::First } else { Listing::Only };
    let mut first = None;
    if let Some(watch) = watch {
        first = watch.finish(listing, has_run, has_succeeded).await;
    }

    let outlived = {
        let mut all = siblings.lock();
        let Some(entry) = all.get_mut(&generation) else { return };
        entry.running -= 1;
        entry.first = first.or(entry.first.take());
        if entry.running > 0 {
            return;
        }
        all.remove(&generation).and_then(|entry| entry.first)
    };
    if let Some(first) = outlived {
        first.list_again(key).await;
    }
}
