//! Decides whether there is memory for a standby. A running job always comes first.

use muster_machine::{self as machine, MachineMemory};
use muster_model::{LaunchSpec, ResourceName};

use crate::runtime::process::shared::Shared;
use crate::runtime::process::usage::{self, MeasuredShim};

/// About what an interpreter needs for torch, without the files that it shares with others.
const INTERPRETER_BYTES: u64 = 512 << 20;
/// Standbys leave a tenth of the node's memory available, or this much if that is less.
const MAX_RESERVE_BYTES: u64 = 8 << 30;

const NODE_IS_SHORT: &str = "its node has too little free memory for a standby";
const LIMIT_IS_SHORT: &str = "its memory limit leaves no room for a standby";

fn has_room(memory: MachineMemory, interpreters: usize) -> bool {
    let reserve = (memory.total / 10).min(MAX_RESERVE_BYTES);
    memory.available >= reserve + INTERPRETER_BYTES * interpreters as u64
}

/// Checks that the node can start this many more interpreters.
pub(super) fn check_node(interpreters: usize) -> Result<(), &'static str> {
    if has_room(machine::memory(), interpreters) { Ok(()) } else { Err(NODE_IS_SHORT) }
}

/// Checks that a replica and its standby, which descend from `shims`, fit into the replica's limit.
pub(super) async fn check_limit(
    shared: &Shared,
    spec: &LaunchSpec,
    shims: &[MeasuredShim],
) -> Result<(), &'static str> {
    let containers = spec.role.pod.containers.iter();
    let limits: Vec<u64> =
        containers.map(|container| container.limits.get(&ResourceName::memory())).collect();
    if limits[spec.role.pod.main] == 0 {
        return Ok(());
    }

    let shims = shims.to_vec();
    let sampler = shared.memory_sampler.clone();
    let measured = tokio::task::spawn_blocking(move || usage::total_memory(&sampler, &shims));
    let used = measured.await.unwrap_or(0);
    if used <= limits.iter().sum() { Ok(()) } else { Err(LIMIT_IS_SHORT) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standbys_leave_a_reserve() {
        let fits = |total: u64, available: u64, interpreters| {
            has_room(MachineMemory { total: total << 30, available: available << 30 }, interpreters)
        };
        assert!(fits(20, 3, 2) && !fits(20, 3, 3) && !fits(20, 1, 0));
        assert!(fits(2000, 12, 8));
    }
}
