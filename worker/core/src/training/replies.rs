//! Decides when a waiting process may continue, and with which reply.

use muster_model::{
    Ack, CheckpointId, Gathering, Millis, ProcessRank, Restore, TrainingStep, seeded_bug,
};

use super::{Process, Reply, Round, State, Trainers, add};

/// A coordinator that has not processed an acknowledgement within this time counts as unreachable.
/// Longer than an election.
const ACK_TIMEOUT: Millis = Millis(15_000);
/// How long a process waits at the offered step. Longer than the coordinator waits for offers.
const AGREEMENT_TIMEOUT: Millis = Millis(60_000);

impl Trainers {
    /// The replies that are due. To be called after every call and order, and at the deadline.
    pub fn replies(&mut self, now: Millis) -> Vec<(ProcessRank, Reply)> {
        self.start_pause_timer(now);
        self.abort_if_process_exited(now);
        self.update_arrival(now);
        let ranks: Vec<ProcessRank> = self.connected_ranks().collect();
        let replies =
            ranks.into_iter().filter_map(|rank| Some((rank, self.reply(rank, now)?))).collect();
        if self.report_deadline().is_some_and(|at| at <= now) {
            self.update_report(now);
        }
        if !self.hangs(now) {
            self.report.stacks.clear();
        }
        replies
    }

    fn reply(&mut self, rank: ProcessRank, now: Millis) -> Option<Reply> {
        if let Some(reply) = self.interrupt(rank, now) {
            return Some(reply);
        }
        let process = self.processes.get(&rank)?;
        let is_overdue = self.waits_until(process)? <= now;
        let is_restoring = matches!(process.state, State::Restoring(_));
        let reply = match process.state.clone() {
            State::Restoring(verified) => self.restore(verified, is_overdue),
            State::Stepped(step) => self.reply_to_step(rank, step, is_overdue, now),
            State::Written(checkpoint) => self.reply_to_write(rank, checkpoint, is_overdue, now),
            State::Pinning(request) => self.reply_to_pin(&request, is_overdue),
            _ => None,
        }?;
        let state = match reply {
            Reply::Verify { checkpoint, .. } => State::Verifying(checkpoint),
            // It has not resumed, so it must not save either.
            Reply::Error { .. } if is_restoring => State::Gone,
            _ => State::Training,
        };
        self.processes.get_mut(&rank)?.enter(state, now);
        Some(reply)
    }

    /// Returns the latest time at which a waiting process gets a reply.
    pub(super) fn waits_until(&self, process: &Process) -> Option<Millis> {
        let timeout = self.report.settings.timeout;
        match process.state {
            State::Restoring(_) => Some(add(add(process.since, timeout), AGREEMENT_TIMEOUT)),
            State::Stepped(_) => Some(add(process.since, AGREEMENT_TIMEOUT)),
            State::Written(checkpoint) => self.barrier_deadline(checkpoint, process.since),
            State::Pinning(_) => Some(add(process.since, ACK_TIMEOUT)),
            _ => None,
        }
    }

    /// Returns how long a process that has acknowledged its shard at `since` waits for the outcome.
    pub(super) fn barrier_deadline(
        &self,
        checkpoint: CheckpointId,
        since: Millis,
    ) -> Option<Millis> {
        let timeout = self.report.settings.timeout;
        let is_open = self.order.as_ref()?.open == Some(checkpoint);
        Some(match self.saving.as_ref()?.acked {
            None => add(since, timeout),
            Some(at) if is_open => add(add(at, timeout), ACK_TIMEOUT),
            Some(at) => add(at, ACK_TIMEOUT),
        })
    }

    fn restore(&mut self, verified: Option<Ack>, is_overdue: bool) -> Option<Reply> {
        let order = self.order.as_ref()?;
        let error = |why| Some(Reply::Error { why });
        if order.recovery.is_some() && !seeded_bug("step_before_adoption") {
            let why = "not all ranks have joined this generation in time; every process has to \
                call muster.init()";
            return if is_overdue { error(why.to_owned()) } else { None };
        }

        if order.must_search {
            let why = "the coordinator was restored from a backup, and rank 0 has not listed the \
                job's checkpoints in time; its log says why, or else raise the timeout of \
                muster.init()";
            return if is_overdue { error(why.to_owned()) } else { None };
        }

        if let Restore::Impossible(why) = &order.restore {
            if self.report.settings.replicate {
                return error(format!(
                    "no checkpoint of this job is whole on its present nodes ({why}); the nodes \
                     that wrote the files still have them, and `muster resume` returns the job \
                     there once they are ready and not cordoned"
                ));
            }
            return error(format!(
                "no checkpoint of this job is whole ({why}); all nodes have to see the folder, and \
                 `muster checkpoints rm --all` lets the job start from the beginning"
            ));
        }

        let resume = |checkpoint| Some(Reply::Resume { checkpoint, kept: order.kept.clone() });
        let Some(latest) = &order.latest else { return resume(None) };
        let Some(verified) = verified.filter(|ack| ack.checkpoint == latest.id) else {
            if self.lacks(latest.id) {
                return self.await_fetch(latest.id, is_overdue);
            }
            if self.verifying.as_ref().is_none_or(|round| round.checkpoint != latest.id) {
                self.verifying = Some(Round::new(latest.id));
            }
            return Some(Reply::Verify { checkpoint: latest.id, shards: latest.shards.count });
        };

        match (&order.restore, verified.shards) {
            (Restore::Allowed, Ok(_)) => resume(Some(latest.id)),
            (Restore::Allowed, Err(why)) => {
                error(format!("checkpoint {} is damaged: {why}", latest.id))
            }
            _ if is_overdue => error(format!(
                "not all ranks have verified checkpoint {} in time; every process has to call \
                 muster.init()",
                latest.id
            )),
            _ => None,
        }
    }

    fn reply_to_step(
        &mut self,
        rank: ProcessRank,
        step: TrainingStep,
        is_overdue: bool,
        now: Millis,
    ) -> Option<Reply> {
        let request = self.order.as_ref()?.request;
        let process = self.processes.get_mut(&rank)?;
        let mut save = false;
        if let Some((request, offer)) = request.zip(self.report.offer) {
            let reaches = |mark| process.step < Some(mark) && step >= mark;
            let missed = self.report.missed.map(|missed| missed.step);
            match request.step {
                None if reaches(offer.step) && !is_overdue && !seeded_bug("pass_offered_step") => {
                    return None;
                }
                // A rank that is far behind but still makes steps catches up at the barrier.
                Some(agreed)
                    if reaches(agreed)
                        && request.gathering != Gathering::Complete
                        && !is_overdue =>
                {
                    return None;
                }
                Some(agreed) if reaches(agreed) => save = true,
                Some(agreed)
                    if process.step >= Some(agreed) && process.begun.max(missed) < Some(agreed) =>
                {
                    self.report.missed =
                        process.step.map(|step| CheckpointId::new(self.generation, step));
                }
                _ => {}
            }
        }

        process.step = Some(step);
        self.has_unreported_step = true;
        if self.report.step.is_none() {
            self.update_report(now);
        }

        Some(Reply::Continue { save, stop: self.is_stopping && request.is_none() })
    }

    fn reply_to_write(
        &mut self,
        rank: ProcessRank,
        checkpoint: CheckpointId,
        is_overdue: bool,
        now: Millis,
    ) -> Option<Reply> {
        match self.outcome(checkpoint, is_overdue, now) {
            Some(reply @ Reply::Committed { .. }) => {
                self.saved = self.processes.values().next()?.trained;
                Some(reply)
            }
            None if self.should_defer(rank, checkpoint) => self.defer(rank, checkpoint, now),
            outcome => outcome,
        }
    }

    /// Returns the outcome of a checkpoint, once it is known or overdue.
    pub(super) fn outcome(
        &mut self,
        checkpoint: CheckpointId,
        is_overdue: bool,
        now: Millis,
    ) -> Option<Reply> {
        let order = self.order.as_ref()?;
        let round = self.saving.as_ref()?;
        if order.kept.contains(&checkpoint) {
            let stop = self.is_stopping && order.request.is_none();
            return Some(Reply::Committed { kept: order.kept.clone(), stop });
        }

        let closed = order.closed.as_ref().filter(|closed| closed.checkpoint >= checkpoint);
        if closed.is_some() || order.open > Some(checkpoint) || self.superseded == Some(checkpoint)
        {
            let why = closed.and_then(|closed| closed.aborted.clone());
            return Some(Reply::Aborted {
                why: why.unwrap_or_else(|| "other ranks save a later step".into()),
            });
        }

        if round.checkpoint != checkpoint {
            return Some(Reply::Undecided);
        }
        if is_overdue && round.acked.is_none() {
            let why = format!(
                "only {} of its {} processes acknowledged it within {}; every process has to call \
                 muster.checkpoint()",
                round.shards.len(),
                self.local_size,
                self.report.settings.timeout
            );
            self.fail_save(why, now);
            return None;
        }

        is_overdue.then_some(Reply::Undecided)
    }
}
