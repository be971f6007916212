//! Resource usage of replicas.

use std::collections::BTreeMap;
use std::path::Path;

use muster_shim::machine::cgroup::Groups;
use muster_shim::machine::memory::MemorySampler;
use muster_shim::machine::processes::{self, ProcessUsage};
use muster_shim::record::{self, LAUNCH_FILE, Launch, SHIM_FILE, ShimProcess};

use super::shared::Shared;
use crate::runtime::contract::ReplicaUsage;

/// Where the processes of a replica or a standby are found.
#[derive(Debug, Clone)]
pub(super) struct MeasuredShim {
    pid: i32,
    groups: Groups,
    containers: usize,
    uses_engine: bool,
}

impl MeasuredShim {
    pub(super) fn new(pid: i32, launch: &Launch) -> Self {
        let uses_engine = !launch.engines().is_empty();
        Self {
            pid,
            groups: launch.groups.clone(),
            containers: launch.containers.len(),
            uses_engine,
        }
    }

    /// Returns `None` if the replica in this directory has no shim.
    pub(super) fn read(directory: &Path) -> Option<Self> {
        let shim: ShimProcess = record::read(directory, SHIM_FILE).ok()??;
        let launch: Launch = record::read(directory, LAUNCH_FILE).ok()??;
        Some(Self::new(shim.pid, &launch))
    }

    fn counted_memory(&self) -> Option<u64> {
        self.groups.memory(self.containers)
    }
}

/// Measures the usage of each replica that has a shim. Podman and Docker containers are not
/// children of the shim, so they are not counted.
pub(super) fn measure(shared: &Shared) -> Vec<ReplicaUsage> {
    let mut replicas = Vec::new();
    let mut shims = Vec::new();
    for (key, path) in shared.directories() {
        let Some(shim) = MeasuredShim::read(&path) else { continue };
        let next_start = shared.next_start(key);
        shims.extend(next_start.as_ref().and_then(|next| next.standby_shim.clone()));
        replicas.push((key, shim.pid, next_start));
        shims.push(shim);
    }

    let usage = usage_by_pid(&shared.memory_sampler, &shims);
    let devices = shared.devices();
    let measured = replicas.into_iter().map(|(key, pid, next_start)| {
        let (id, fence) = key;
        let standby = next_start.as_ref().and_then(|next| next.standby_shim.as_ref());
        let standby_memory = standby.map_or(0, |shim| usage[&shim.pid].0.memory);
        let (mut used, written) = usage[&pid];
        used.memory += standby_memory;
        let readiness = next_start.map(|next| next.readiness);
        ReplicaUsage {
            id,
            fence,
            used,
            written,
            gpus: devices.held_by(key),
            readiness,
            standby_memory,
        }
    });
    measured.collect()
}

/// Returns the memory below these shims. It reads no process if control groups count all of it.
pub(super) fn total_memory(sampler: &MemorySampler, shims: &[MeasuredShim]) -> u64 {
    let counted: Option<u64> = shims.iter().map(MeasuredShim::counted_memory).sum();
    counted
        .unwrap_or_else(|| usage_by_pid(sampler, shims).values().map(|(used, _)| used.memory).sum())
}

/// Returns the usage below each shim, and [`ReplicaUsage::written`].
fn usage_by_pid(
    sampler: &MemorySampler,
    shims: &[MeasuredShim],
) -> BTreeMap<i32, (ProcessUsage, Option<u64>)> {
    let pids: Vec<i32> = shims.iter().map(|shim| shim.pid).collect();
    let measured = shims.iter().zip(processes::trees(&pids)).map(|(shim, tree)| {
        let memory = shim.counted_memory().unwrap_or_else(|| sampler.measure(shim.pid, &tree));
        let written =
            (!shim.uses_engine).then(|| tree.resident.keys().filter_map(written_by).sum());
        (shim.pid, (ProcessUsage { cpu: tree.cpu, memory }, written))
    });
    measured.collect()
}

/// Returns the bytes that a process and its collected children have written to files. Pipes and
/// sockets do not count, because programs that only wait use them too.
fn written_by(pid: &i32) -> Option<u64> {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    counters.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.parse().ok()
}
