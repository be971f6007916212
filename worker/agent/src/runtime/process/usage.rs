//! Resource usage of replicas.

use muster_shim::machine::processes;
use muster_shim::record::{self, SHIM_FILE, ShimProcess};

use super::shared::Shared;
use crate::runtime::contract::ReplicaUsage;

/// Measures the usage of each replica that has a shim. Podman and Docker containers are not
/// children of the shim, so they are not counted.
pub(super) fn measure(shared: &Shared) -> Vec<ReplicaUsage> {
    let replicas = shared.directories();
    let shims = replicas.into_iter().filter_map(|(key, path)| {
        let shim = record::read::<ShimProcess>(&path, SHIM_FILE).ok()??;
        Some((key, shim.pid))
    });
    let (keys, pids): (Vec<_>, Vec<_>) = shims.unzip();
    let devices = shared.devices();
    let replica = |(key, used): (_, _)| {
        let (id, fence) = key;
        ReplicaUsage { id, fence, used, gpus: devices.held_by(key) }
    };
    keys.into_iter().zip(processes::usage(&pids)).map(replica).collect()
}
