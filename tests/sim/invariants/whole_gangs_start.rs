//! All or none: a program starts only when every rank of its gang was prepared under the same
//! fence, or has paused for it.

use std::collections::BTreeSet;
use std::ops::Range;

use muster_model::{Rank, ReplicaId};
use muster_state::State;

use crate::violation::{Violation, ensure};
use crate::wire::Key;

/// `prepared` holds every replica that was ever ready. `together` holds the ranks that must start
/// together: the whole gang, unless it runs only some at a time.
pub(crate) fn holds(
    prepared: &BTreeSet<Key>,
    state: &State,
    (id, fence): Key,
    together: Range<u32>,
) -> Result<(), Violation> {
    let is_ready = |rank| {
        let id = ReplicaId { job: id.job, rank: Rank(rank) };
        prepared.contains(&(id, fence))
            || state.replica(id).is_some_and(|replica| replica.adopted_fence == Some(fence))
    };
    let missing: Vec<u32> = together.clone().filter(|rank| !is_ready(*rank)).collect();
    ensure(missing.is_empty() && together.contains(&id.rank.0), "gangs start whole", || {
        format!("{id} of {together:?} starts under {fence} before ranks {missing:?} were ready")
    })
}
