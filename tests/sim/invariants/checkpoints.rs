//! A checkpoint is committed only when every rank has written its shard, and no rank discards a
//! shard of it. All ranks of a generation resume from the same one: the newest that is kept and
//! whole.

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

    /// Checks a reply that tells a rank that its checkpoint is committed.
    pub(crate) fn reported_as_committed(
        &self,
        id: ReplicaId,
        checkpoint: CheckpointId,
    ) -> Result<(), Violation> {
        let size = self.committed.get(&(id.job, checkpoint));
        let has_all_shards = size.is_some_and(|size| {
            replicas(id.job, *size).all(|id| self.shards.contains_key(&(id, checkpoint)))
        });
        ensure(has_all_shards, "nothing that was discarded is reported as committed", || {
            format!("{id} is told that {checkpoint} is committed")
        })
    }

    /// Checks that a job's new list of checkpoints gives up the newest intact one only for a later
    /// one. No simulated user removes checkpoints, and ranks delete the files of those that are not
    /// listed.
    fn keeps_latest(&self, job: JobId, kept: &[CheckpointId]) -> Result<(), Violation> {
        let is_whole = |checkpoint: &&CheckpointId| {
            replicas(job, self.committed[&(job, **checkpoint)])
                .all(|id| self.is_whole(id, **checkpoint))
        };
        let latest = self.kept.get(&job).and_then(|before| before.iter().rfind(is_whole));
        let holds = latest.is_none_or(|latest| {
            kept.contains(latest)
                || kept.iter().any(|new| !self.committed.contains_key(&(job, *new)))
        });
        ensure(holds, "the only copy is never deleted", || {
            format!("job {job} drops {latest:?} and keeps {kept:?}")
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
            let Change::Training(job, training) = change else { continue };
            let Some(training) = training else {
                let is_deleted =
                    changes.iter().any(|other| matches!(other, Change::Job(id, None) if id == job));
                if !is_deleted {
                    self.keeps_latest(*job, &[])?;
                }
                continue;
            };
            let ids: Vec<CheckpointId> = training.kept.iter().map(|kept| kept.id).collect();
            self.keeps_latest(*job, &ids)?;
            self.kept.insert(*job, ids);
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
