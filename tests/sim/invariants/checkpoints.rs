//! A checkpoint is committed only when every rank has written its shard, and no rank discards a shard of it. All ranks
//! of a generation resume from the same one: the newest that is kept and whole.

use std::collections::BTreeMap;

use muster_model::{CheckpointId, JobId, LaunchSpec, Rank, ReplicaId};
use muster_state::{Change, Changes};

use crate::violation::{Violation, ensure};
use crate::wire::Key;

const INVARIANT: &str = "checkpoints are whole";

/// The shards on disk and the committed checkpoints.
#[derive(Debug, Default)]
pub(crate) struct Files {
    /// Whether each shard stays intact. A shard that does not is torn after it was acknowledged.
    shards: BTreeMap<(ReplicaId, CheckpointId), bool>,
    sizes: BTreeMap<(JobId, CheckpointId), u32>,
    kept: BTreeMap<JobId, Vec<CheckpointId>>,
    /// The committed checkpoints, each with the size of the gang that wrote it.
    pub(crate) committed: BTreeMap<(JobId, CheckpointId), u32>,
    /// How often a rank has resumed from a checkpoint other than the newest.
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
        ensure(!self.committed.contains_key(&(id.job, checkpoint)), INVARIANT, || {
            format!("{id} discards its shard of {checkpoint}, which is committed")
        })
    }

    pub(crate) fn resumes(
        &mut self,
        (id, fence): Key,
        from: Option<CheckpointId>,
    ) -> Result<(), Violation> {
        let kept = self.kept.get(&id.job).map_or(&[][..], Vec::as_slice);
        let is_whole = |checkpoint: &CheckpointId| {
            replicas(id.job, self.committed[&(id.job, *checkpoint)])
                .all(|id| self.is_whole(id, *checkpoint))
        };
        let expected = kept.iter().copied().rfind(is_whole);
        self.fallbacks += usize::from(from.as_ref() != kept.last());
        ensure(from == expected && from.is_none() == kept.is_empty(), INVARIANT, || {
            format!(
                "{id} resumes from {from:?} under {fence}, and not from {expected:?} of {kept:?}"
            )
        })
    }

    pub(crate) fn hold(&mut self, changes: &Changes) -> Result<(), Violation> {
        for change in changes.iter() {
            let Change::Training(job, Some(training)) = change else { continue };
            self.kept.insert(*job, training.kept.iter().map(|kept| kept.id).collect());
            for kept in &training.kept {
                let size = self.sizes[&(*job, kept.id)];
                if self.committed.insert((*job, kept.id), size).is_some() {
                    continue;
                }
                let missing =
                    replicas(*job, size).find(|id| !self.shards.contains_key(&(*id, kept.id)));
                ensure(missing.is_none(), INVARIANT, || {
                    format!("{} is committed without {missing:?}", kept.id)
                })?;
            }
        }
        Ok(())
    }
}

fn replicas(job: JobId, size: u32) -> impl Iterator<Item = ReplicaId> {
    (0..size).map(move |rank| ReplicaId { job, rank: Rank(rank) })
}
