//! No node is overcommitted: its reservations never exceed its capacity. The only exception are
//! GPUs that were reserved before they broke.

use muster_model::ResourceName;

use super::{Violation, violated};
use crate::state::State;

pub(super) fn check(before: &State, after: &State) -> Result<(), Violation> {
    let gpu = ResourceName::nvidia_gpu();
    for (id, node) in after.tables().nodes.iter() {
        if let Some(number) = after.shared_gpus(*id).oversold() {
            let details = format!("the shares of GPU {number} of node {} exceed it", node.name);
            return violated("no GPU is sold twice", details);
        }
        let reserved = after.reserved(*id);
        if node.capacity.covers(&reserved) {
            continue;
        }

        let mut promised = node.capacity.clone();
        promised.set(gpu.clone(), before.reserved(*id).get(&gpu));
        if !promised.covers(&reserved) {
            return violated(
                "no node is overcommitted",
                format!("node {} has {} and {reserved} is reserved", node.name, node.capacity),
            );
        }
    }
    Ok(())
}
