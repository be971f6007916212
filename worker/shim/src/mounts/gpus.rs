//! Hides the GPUs of other jobs from a replica that has no keeper.
//!
//! All GPUs of the gang on this node stay accessible, because NCCL reaches its peers' memory
//! through them.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use muster_privileges::devices;

use super::Namespaces;
use crate::machine::processes;
use crate::record::{self, GpuIsolation, LAUNCH_FILE, Launch, SHIM_FILE, ShimProcess};

impl Namespaces {
    /// Blocks access to the GPUs of other jobs, and returns whether that was possible. Must be
    /// called after all replicas of the gang are prepared. CUDA numbers only the cards that it can
    /// open, so their names in `launch` are updated.
    pub(crate) fn close_other_gpus(
        &self,
        launch: &mut Launch,
        directory: &Path,
    ) -> io::Result<bool> {
        let gpus = gang_gpus(launch, directory.parent().unwrap_or(directory))?;
        let open = launch.minors(&gpus);
        if launch.gpu_isolation == GpuIsolation::DeviceCgroup {
            launch.groups.allow_cards(launch.only_cards(&open))?;
        } else {
            let first = launch.spec.role.pod.init_containers.len();
            // Container engines isolate GPUs themselves.
            let containers = (first..launch.containers.len())
                .filter(|index| launch.containers[*index].engine.is_none());
            if containers.clone().any(|index| self.of(index).is_none()) {
                return Ok(false);
            }
            for index in containers {
                self.within(index, || devices::close_all_but(&open))??;
            }
        }
        number_cards(launch, &gpus);
        Ok(true)
    }
}

/// Names the cards as CUDA does if it can open only those that have `gpus`.
pub(crate) fn number_cards(launch: &mut Launch, gpus: &[u32]) {
    let cards: BTreeSet<_> = gpus.iter().filter_map(|gpu| launch.cards.get(gpu)).collect();
    for (number, card) in cards.into_iter().enumerate() {
        let name = launch.node.slices.entry(card.index).or_default();
        // A UUID does not depend on which cards are open.
        if !name.starts_with("GPU-") {
            *name = number.to_string();
        }
    }
}

/// Returns the GPUs of the gang on this node. `replicas` holds the directories of all replicas.
pub(crate) fn gang_gpus(launch: &Launch, replicas: &Path) -> io::Result<Vec<u32>> {
    let mut gpus = Vec::new();
    for entry in fs::read_dir(replicas)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(&launch.spec.job_uid.0)
            && let Some(other) = record::read::<Launch>(&entry.path(), LAUNCH_FILE)?
            && other.spec.id.job == launch.spec.id.job
            && !other.is_standby
            && holds_gpus(&entry.path(), &other, launch)
        {
            gpus.extend(other.gpus());
        }
    }
    Ok(gpus)
}

/// Whether the replica `other` in `directory` still has the GPUs of its launch record.
fn holds_gpus(directory: &Path, other: &Launch, launch: &Launch) -> bool {
    if other.isolation.is_none() {
        // A replica that survived an earlier generation has an older fence.
        return other.spec.fence == launch.spec.fence
            || !directory.join(record::EXIT_FILE).exists();
    }
    // The job could delete its exit record, but cannot change the record of its shim.
    let shim = record::read::<ShimProcess>(directory, SHIM_FILE).ok().flatten();
    shim.is_some_and(|shim| processes::start_ticks(shim.pid) == Some(shim.started))
}
