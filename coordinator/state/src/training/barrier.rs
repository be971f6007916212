//! The checkpoint barrier: the first acknowledgement opens it, and the last one commits the
//! checkpoint.

use muster_model::copies::Durability;
use muster_model::{
    Ack, Checkpoint, CheckpointId, Closed, Finiteness, Rank, Severity, Shards, seeded_bug,
};

use super::ranks::Ranks;
use super::record::{Barrier, Deferred};
use super::{Edit, timeline};

impl Edit<'_, '_> {
    pub(super) fn on_saved(&mut self, rank: Rank, ack: &Ack, weights: Finiteness) {
        let checkpoint = ack.checkpoint;
        let open = self.training.barrier.as_ref().map(|open| open.checkpoint);
        let closed = self.training.closed.as_ref().map(|closed| closed.checkpoint);

        // Ranks delete their shards of closed or superseded checkpoints, so such a barrier must
        // never reopen.
        let is_obsolete = closed >= Some(checkpoint) || open > Some(checkpoint);
        if is_obsolete || checkpoint.generation != self.draft.expect_gang(self.job).generation {
            return;
        }
        if open != Some(checkpoint) {
            self.abort(&format!("{} has saved step {} instead", self.name(rank), checkpoint.step));
        }

        let size = self.size();
        let until = self.draft.now.plus(self.training.settings.timeout);
        let new = Barrier {
            checkpoint,
            arrived: Ranks::default(),
            shards: Shards::default(),
            weights,
            until,
        };
        let barrier = self.training.barrier.get_or_insert(new);
        match &ack.shards {
            Err(reason) => return self.abort(&format!("{}: {reason}", self.name(rank))),
            Ok(shards) if barrier.arrived.insert(rank) => {
                barrier.shards = barrier.shards.plus(*shards);
                barrier.weights = barrier.weights.max(weights);
            }
            Ok(_) => {}
        }

        if barrier.arrived.count() == size || seeded_bug("commit_checkpoint_early") {
            let Barrier { shards, weights, .. } = *barrier;
            self.commit(checkpoint, shards, weights);
        } else if open != Some(checkpoint)
            && let Some(exited_rank) = self.first_exited_rank()
        {
            self.abort(&self.describe_exit(exited_rank));
        }
    }

    /// Records that a rank finishes a checkpoint in the background, which releases the others.
    pub(super) fn on_deferred(&mut self, checkpoint: Option<CheckpointId>) {
        if checkpoint > self.training.deferred.map(|deferred| deferred.checkpoint) {
            let since = self.draft.now;
            self.training.deferred = checkpoint.map(|checkpoint| Deferred { checkpoint, since });
        }
    }

    /// Names an exited replica, and the error that has ended it.
    pub(super) fn describe_exit(&self, rank: Rank) -> String {
        let first =
            timeline::first_fault(self.draft, self.job).filter(|first| first.rank == Some(rank));
        let cause = first.map(|first| format!(" after {}", first.fault.description));
        format!("{} has ended{}", self.name(rank), cause.unwrap_or_default())
    }

    /// Returns the rank of the first replica that has exited, if any.
    pub(super) fn first_exited_rank(&self) -> Option<Rank> {
        self.draft.expect_gang(self.job).tally.iter().find(|role| role.exited() > 0)?;
        let mut ids = self.draft.replica_ids(self.job).into_iter();
        Some(
            ids.find(|id| {
                self.draft.replica(*id).is_some_and(|replica| replica.phase.is_exited())
            })?
            .rank,
        )
    }

    fn commit(&mut self, id: CheckpointId, shards: Shards, weights: Finiteness) {
        let deferred = self.training.deferred.filter(|deferred| deferred.checkpoint == id);
        let written = deferred.map_or(self.draft.now, |deferred| deferred.since);
        let trained = timeline::on_committed(self.draft, self.job, id.step, written);
        let kept = &mut self.training.kept;
        kept.retain(|checkpoint| checkpoint.damage.is_none() || !checkpoint.pins.is_empty());
        let committed = self.draft.now;
        let durability = Durability::Written;
        // After a restore, a pinned checkpoint may be acknowledged again.
        let pins = kept.pop_if(|last| last.id == id).map(|last| last.pins).unwrap_or_default();
        kept.push(Checkpoint {
            id,
            shards,
            committed,
            trained,
            damage: None,
            durability,
            pins,
            weights,
        });
        self.apply_pending_pins(id);
        // The finding may come only after `keep` more checkpoints. Once set, the pin follows the
        // finite ones, so that a training that recovers keeps no old checkpoint.
        if weights == Finiteness::NotFinite || self.training.has_finite_pin() {
            self.pin_last_finite();
        }
        self.training.apply_retention();
        self.training.record_writer();
        // No folder has a newer checkpoint, even if the gang has outlived a restore.
        self.end_search();
        self.training.barrier = None;
        self.training.closed = Some(Closed { checkpoint: id, aborted: None });
        // Keep a request for a later step: some ranks may know that step already, and saving may be
        // a collective operation.
        let answers_request = match self.training.agreed_step() {
            Some(step) => step <= id.step,
            // The ranks may have trained on, and a gang that stops would lose those steps.
            None => deferred.is_none() || !self.can_save_before_stop(),
        };
        if answers_request {
            self.complete_request(Ok(id));
        }
        self.schedule();
    }

    /// Aborts the open barrier, if there is one.
    pub(super) fn abort(&mut self, reason: &str) {
        let Some(Barrier { checkpoint, .. }) = self.training.barrier.take() else { return };
        self.training.closed = Some(Closed { checkpoint, aborted: Some(reason.to_owned()) });
        let message = format!("The checkpoint of step {} is aborted: {reason}.", checkpoint.step);
        self.draft.event(self.job, Severity::Warning, "CheckpointAborted".into(), message);
        if self.training.agreed_step().is_some_and(|step| step <= checkpoint.step) {
            self.complete_request(Err(reason.to_owned()));
        }
    }

    pub(super) fn expire_barrier(&mut self) {
        if let Some(open) =
            self.training.barrier.as_ref().filter(|open| open.until <= self.draft.now)
        {
            let late = self.describe_late_ranks(&open.arrived);
            let timeout = self.training.settings.timeout;
            let deferred = self.training.deferred.map(|deferred| deferred.checkpoint);
            let advice = if deferred == Some(open.checkpoint) {
                "every process has to call muster.checkpoint(), and its futures have to complete"
            } else {
                "every process has to call muster.checkpoint()"
            };
            self.abort(&format!("{late} did not acknowledge it within {timeout}; {advice}"));
        }
    }
}
