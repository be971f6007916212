//! The state machine's own invariants, in every committed state and across every step: gangs are
//! whole, the ledger is the sum of the replicas' requests, no node is overcommitted, phases follow
//! their graphs, fences only grow, finished jobs hold no resources, and timers and indexes are
//! consistent.

use muster_state::invariants::{check, check_capacity, check_step};

use crate::history::History;
use crate::violation::Violation;

pub(crate) fn hold(history: &History) -> Result<(), Violation> {
    let before = &history.before;
    let after = &history.state;
    check(after)
        .and_then(|()| check_step(before, after))
        .and_then(|()| check_capacity(before, after))
        .map_err(|broken| {
            Violation::safety(
                broken.invariant,
                format!("at {}: {}", after.applied(), broken.detail),
            )
        })
}
