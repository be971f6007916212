//! Checkpoints that a process finishes on its background connection while it continues to train.

use muster_model::{CheckpointId, Millis, ProcessRank};

use super::{Call, Reply, State, Trainers, out_of_turn, sanitize_text};

/// A checkpoint whose block the process has left.
#[derive(Debug, Clone, Copy)]
pub(super) struct Background {
    pub(super) checkpoint: CheckpointId,
    /// When the process acknowledged its shard and began to wait for the outcome.
    pub(super) acked: Option<Millis>,
    /// The training time that the checkpoint contains.
    trained: Millis,
}

impl Trainers {
    /// Registers the background connection of a process, and returns the reply to it.
    pub fn connect_background(&mut self, rank: ProcessRank) -> Reply {
        match self.processes.get_mut(&rank) {
            Some(process) if process.state != State::Gone => {
                process.has_background_connection = true;
                Reply::Ready
            }
            _ => Reply::Error { why: format!("rank {rank} has not sent its hello") },
        }
    }

    /// Lets a process leave its block. Every other process of the gang may then do so, too.
    pub(super) fn defer(
        &mut self,
        rank: ProcessRank,
        checkpoint: CheckpointId,
        now: Millis,
    ) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        process.enter(State::Training, now);
        process.background = Some(Background { checkpoint, acked: None, trained: process.trained });
        self.report.deferred = self.report.deferred.max(Some(checkpoint));
        if !self.is_stopping {
            self.report.continued_after = self.report.continued_after.max(Some(checkpoint));
        }
        self.update_report(now);
        Some(Reply::Pending { stop: self.is_stopping })
    }

    /// Whether a process that waits at the end of its block should continue to train instead,
    /// because another one finishes the checkpoint in the background.
    pub(super) fn should_defer(&self, rank: ProcessRank, checkpoint: CheckpointId) -> bool {
        let deferred = self.order.as_ref().and_then(|order| order.deferred);
        [deferred, self.report.deferred].contains(&Some(checkpoint))
            && self.processes.get(&rank).is_some_and(|process| process.has_background_connection)
            && self.saving.as_ref().is_some_and(|round| round.shards.contains_key(&rank))
    }

    /// Handles a call on a background connection. Returns its reply, or `None` if that will come
    /// from [`Self::background_replies`].
    pub fn background_call(&mut self, rank: ProcessRank, call: Call, now: Millis) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        let background = process.background.as_mut();
        let Some(background) = background.filter(|background| background.acked.is_none()) else {
            return Some(out_of_turn());
        };
        let shards = match call {
            Call::Done(done) => {
                process.weights = done.weights;
                Ok(done.shards)
            }
            Call::Failed(why) => Err(sanitize_text(&why)),
            _ => return Some(out_of_turn()),
        };
        background.acked = Some(now);
        let checkpoint = background.checkpoint;
        self.add_saved_part(rank, checkpoint, shards, now);
        None
    }

    /// The replies that are due on background connections. To be called after [`Self::replies`].
    pub fn background_replies(&mut self, now: Millis) -> Vec<(ProcessRank, Reply)> {
        let ranks: Vec<ProcessRank> = self.connected_ranks().collect();
        let replies = ranks.into_iter();
        replies.filter_map(|rank| Some((rank, self.background_reply(rank, now)?))).collect()
    }

    fn background_reply(&mut self, rank: ProcessRank, now: Millis) -> Option<Reply> {
        let Background { checkpoint, acked, trained } = self.processes.get(&rank)?.background?;
        let is_overdue = self.barrier_deadline(checkpoint, acked?)? <= now;
        let outcome = self.outcome(checkpoint, is_overdue, now);
        let reply = outcome.or_else(|| self.pause_by.map(|_| Reply::Pause))?;
        if matches!(reply, Reply::Committed { .. }) {
            self.saved = trained;
        }
        let process = self.processes.get_mut(&rank)?;
        process.background = None;
        process.background_ended = now;
        Some(reply)
    }

    /// Whether a process finishes a checkpoint in the background.
    pub fn is_saving_in_background(&self) -> bool {
        self.processes.values().any(|process| process.background.is_some())
    }
}
