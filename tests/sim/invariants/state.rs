//! The state machine's own invariants, in every committed state and across every step: gangs are
//! whole, the ledger is the sum of the replicas' requests, no node is overcommitted, phases follow
//! their graphs, fences only grow, finished jobs hold no resources, and timers and indexes are
//! consistent.

use muster_model::ResourceName;
use muster_state::invariants::{check, check_capacity, check_step};

use crate::history::History;
use crate::queues::GPUS_PER_MACHINE;
use crate::violation::Violation;

pub(crate) fn hold(history: &History) -> Result<(), Violation> {
    let before = &history.before;
    let after = &history.state;
    check(after)
        .and_then(|()| check_step(before, after))
        .and_then(|()| if has_only_lost_gpus(history) { Ok(()) } else { check_capacity(after) })
        .map_err(|broken| {
            Violation::safety(
                broken.invariant,
                format!("at {}: {}", after.applied(), broken.detail),
            )
        })
}

/// Whether nodes are overcommitted, and only with GPUs that were reserved before they broke.
fn has_only_lost_gpus(history: &History) -> bool {
    let gpu = ResourceName::nvidia_gpu();
    let mut has_lost_gpus = false;
    for (id, node) in history.state.tables().nodes.iter() {
        let reserved = history.state.reserved(*id);
        if node.capacity.covers(&reserved) {
            continue;
        }
        let mut promised = node.capacity.clone();
        promised.set(gpu.clone(), history.before.reserved(*id).get(&gpu));
        if node.capacity.get(&gpu) >= GPUS_PER_MACHINE || !promised.covers(&reserved) {
            return false;
        }
        has_lost_gpus = true;
    }
    has_lost_gpus
}
