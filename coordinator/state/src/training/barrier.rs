//! The barrier of a checkpoint: the first acknowledgement opens it, the last one commits it.

use muster_model::copies::Durability;
use muster_model::{Ack, Checkpoint, CheckpointId, Closed, Rank, Severity, Shards, seeded_bug};

use super::ranks::Ranks;
use super::record::Barrier;
use super::{Edit, timeline};

impl Edit<'_, '_> {
    pub(super) fn saved(&mut self, rank: Rank, ack: &Ack) {
        let checkpoint = ack.checkpoint;
        let open = self.training.barrier.as_ref().map(|open| open.checkpoint);
        let closed = self.training.closed.as_ref().map(|closed| closed.checkpoint);
        // Ranks delete their shards of what is closed or overtaken, so it must never open again.
        let is_over = closed >= Some(checkpoint) || open > Some(checkpoint);
        if is_over || checkpoint.generation != self.draft.the_gang(self.job).generation {
            return;
        }
        if open != Some(checkpoint) {
            self.abort(&format!("{} has saved step {} instead", self.name(rank), checkpoint.step));
        }
        let (size, until) = (self.size(), self.draft.now.plus(self.training.settings.timeout));
        let new =
            Barrier { checkpoint, arrived: Ranks::default(), shards: Shards::default(), until };
        let barrier = self.training.barrier.get_or_insert(new);
        match &ack.shards {
            Err(why) => return self.abort(&format!("{}: {why}", self.name(rank))),
            Ok(shards) if barrier.arrived.insert(rank) => {
                barrier.shards = barrier.shards.plus(*shards)
            }
            Ok(_) => {}
        }
        if barrier.arrived.count() == size || seeded_bug("commit_checkpoint_early") {
            let shards = barrier.shards;
            self.commit(checkpoint, shards);
        } else if open != Some(checkpoint)
            && let Some(gone) = self.exited()
        {
            self.abort(&format!("{} has ended", self.name(gone)));
        }
    }

    /// A replica that has ended.
    pub(super) fn exited(&self) -> Option<Rank> {
        self.draft.the_gang(self.job).tally.iter().find(|role| role.exited() > 0)?;
        let mut all = self.draft.replica_ids(self.job).into_iter();
        Some(all.find(|id| self.draft.replica(*id).is_some_and(|one| one.phase.is_exited()))?.rank)
    }

    fn commit(&mut self, id: CheckpointId, shards: Shards) {
        let trained = timeline::committed(self.draft, self.job, id.step);
        let kept = &mut self.training.kept;
        kept.retain(|one| one.damage.is_none());
        let (committed, durability) = (self.draft.now, Durability::Written);
        kept.push(Checkpoint { id, shards, committed, trained, damage: None, durability });
        self.training.apply_retention();
        self.training.barrier = None;
        self.training.closed = Some(Closed { checkpoint: id, aborted: None });
        // A later step stays agreed: some ranks may know it already, and saving may be a collective.
        if self.training.agreed().is_none_or(|step| step <= id.step) {
            self.answer(Ok(id));
        }
        self.schedule();
    }

    /// Aborts the open barrier, if there is one.
    pub(super) fn abort(&mut self, why: &str) {
        let Some(Barrier { checkpoint, .. }) = self.training.barrier.take() else { return };
        self.training.closed = Some(Closed { checkpoint, aborted: Some(why.to_owned()) });
        let message = format!("The checkpoint of step {} is aborted: {why}.", checkpoint.step);
        self.draft.event(self.job, Severity::Warning, "CheckpointAborted".into(), message);
        if self.training.agreed().is_some_and(|step| step <= checkpoint.step) {
            self.answer(Err(why.to_owned()));
        }
    }

    pub(super) fn expire_barrier(&mut self) {
        if let Some(open) =
            self.training.barrier.as_ref().filter(|open| open.until <= self.draft.now)
        {
            let (late, timeout) = (self.late(&open.arrived), self.training.settings.timeout);
            self.abort(&format!(
                "{late} did not acknowledge it within {timeout}; every process has to call muster.checkpoint()"
            ));
        }
    }
}
