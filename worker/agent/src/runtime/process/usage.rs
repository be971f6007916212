//! Resource usage of replicas.

use std::collections::BTreeMap;

use muster_shim::machine::processes;
use muster_shim::record::{self, SHIM_FILE, ShimProcess};
use muster_shim::standby::Readiness;

use super::shared::{Key, Shared};
use crate::runtime::contract::ReplicaUsage;

/// Measures the usage of each replica that has a shim. Podman and Docker containers are not
/// children of the shim, so they are not counted.
pub(super) fn measure(shared: &Shared) -> Vec<ReplicaUsage> {
    let mut replicas = Vec::new();
    let mut shims = Vec::new();
    for (key, path) in shared.directories() {
        let Ok(Some(shim)) = record::read::<ShimProcess>(&path, SHIM_FILE) else { continue };
        let next_start = shared.next_start(key);
        let standby_shim = next_start.as_ref().and_then(|next| next.standby_shim);
        shims.push(shim.pid);
        shims.extend(standby_shim);
        let readiness = next_start.map(|next| next.readiness);
        replicas.push(Shims { key, own: shim.pid, standby: standby_shim, readiness });
    }

    let usage: BTreeMap<_, _> = shims.iter().copied().zip(processes::usage(&shims)).collect();
    let devices = shared.devices();
    let measured = replicas.into_iter().map(|replica| {
        let (id, fence) = replica.key;
        let standby_memory = replica.standby.map_or(0, |pid| usage[&pid].memory);
        let mut used = usage[&replica.own];
        used.memory += standby_memory;
        let gpus = devices.held_by(replica.key);
        ReplicaUsage { id, fence, used, gpus, readiness: replica.readiness, standby_memory }
    });
    measured.collect()
}

/// The pids of a replica's shim and of its standby's.
struct Shims {
    key: Key,
    own: i32,
    standby: Option<i32>,
    readiness: Option<Readiness>,
}
