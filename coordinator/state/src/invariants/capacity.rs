//! No node is overcommitted: its reservations never exceed its capacity.

use super::{Violation, violated};
use crate::state::State;

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, node) in state.tables().nodes.iter() {
        if let Some(number) = state.shared_gpus(*id).oversold() {
            let details = format!("the shares of GPU {number} of node {} exceed it", node.name);
            return violated("no GPU is sold twice", details);
        }
        let reserved = state.reserved(*id);
        if !node.capacity.covers(&reserved) {
            return violated(
                "no node is overcommitted",
                format!("node {} has {} and {reserved} is reserved", node.name, node.capacity),
            );
        }
    }
    Ok(())
}
