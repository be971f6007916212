//! A checkpoint is committed only when every rank has written its shard, and no rank discards a shard of it. All ranks
//! of a generation resume from the same one: the newest that is kept and whole.

use std::collections::BTreeMap;

use muster_model::{CheckpointId, JobId, LaunchSpec, Rank, ReplicaId};
use muster_state::{Change, Changes};

use crate::violation::{Violation, demand};
use crate::wire::Key;

const NAME: &str = "checkpoints are whole";

/// What is on the disk, and what was committed.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// Whether each shard stays whole. One that does not is torn after it was acknowledged.
    shards: BTreeMap<(ReplicaId, CheckpointId), bool>,
    sizes: BTreeMap<(JobId, CheckpointId), u32>,
    kept: BTreeMap<JobId, Vec<CheckpointId>>,
    /// Each with the size of the gang that wrote it.
    pub(crate) committed: BTreeMap<(JobId, CheckpointId), u32>,
    /// How often a rank has resumed from another checkpoint than the newest.
    pub(crate) fallbacks: usize,
}

impl Files {
    pub(crate) fn write(&mut self, by: &LaunchSpec, checkpoint: CheckpointId, stays_whole: bool) {
        self.sizes.insert((by.id.job, checkpoint), by.gang_size);
        self.shards.insert((by.id, checkpoint), stays_whole);
    }

    pub(crate) fn is_whole(&self, id: ReplicaId, checkpoint: CheckpointId) -> bool {
        self.shards.get(&(id, checkpoint)) == Some(&true)
    }

    pub(crate) fn discard(
        &mut self,
        id: ReplicaId,
        checkpoint: CheckpointId,
    ) -> Result<(), Violation> {
        self.shards.remove(&(id, checkpoint));
        demand(!self.committed.contains_key(&(id.job, checkpoint)), NAME, || {
            format!("{id} discards its shard of {checkpoint}, which is committed")
        })
    }

    pub(crate) fn resumes(
        &mut self,
        (id, fence): Key,
        from: Option<CheckpointId>,
    ) -> Result<(), Violation> {
        let kept = self.kept.get(&id.job).map_or(&[][..], Vec::as_slice);
        let is_whole = |one: &CheckpointId| {
            replicas(id.job, self.committed[&(id.job, *one)]).all(|id| self.is_whole(id, *one))
        };
        let right = kept.iter().copied().rfind(is_whole);
        self.fallbacks += usize::from(from.as_ref() != kept.last());
        demand(from == right && from.is_none() == kept.is_empty(), NAME, || {
            format!("{id} resumes from {from:?} under {fence}, and not from {right:?} of {kept:?}")
        })
    }

    pub(crate) fn hold(&mut self, changes: &Changes) -> Result<(), Violation> {
        for change in changes.iter() {
            let Change::Training(job, Some(training)) = change else { continue };
            self.kept.insert(*job, training.kept.iter().map(|one| one.id).collect());
            for one in &training.kept {
                let size = self.sizes[&(*job, one.id)];
                if self.committed.insert((*job, one.id), size).is_some() {
                    continue;
                }
                let missing =
                    replicas(*job, size).find(|id| !self.shards.contains_key(&(*id, one.id)));
                demand(missing.is_none(), NAME, || {
                    format!("{} is committed without {missing:?}", one.id)
                })?;
            }
        }
        Ok(())
    }
}

fn replicas(job: JobId, size: u32) -> impl Iterator<Item = ReplicaId> {
    (0..size).map(move |rank| ReplicaId { job, rank: Rank(rank) })
}
