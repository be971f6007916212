//! Checkpoints on request. Ranks receive a request at different steps but must all save at the same
//! step. Each rank therefore offers the first step that it has not passed and waits there, and the
//! highest offer is chosen. The ranks are told to save once all of them have reached that step.

use muster_model::{
    Arrival, CheckpointId, GangPhase, Millis, NoCheckpoint, Offer, Rank, Reason, Severity,
    TrainingStep,
};

use super::ranks::Ranks;
use super::record::{Arrivals, Request, SaveOutcome, Stage};
use super::{Edit, interval, timeline};

/// Timeout for collecting the offers of all ranks.
const OFFER_TIMEOUT: Millis = Millis(20_000);

impl Edit<'_, '_> {
    /// Requests a checkpoint, unless a request is pending.
    pub(super) fn request(&mut self) -> Result<(), Reason> {
        if self.training.request.is_some() {
            return Ok(());
        }
        if let Some(reason) = self.obstacle() {
            return Err(Reason::CannotCheckpoint { reason });
        }
        self.begin_request();
        Ok(())
    }

    fn begin_request(&mut self) {
        let stage = Stage::Offering { arrived: Ranks::default(), greatest: TrainingStep(0) };
        self.training.requested = self.training.requested.next();
        let arrivals = Some(Arrivals::default());
        let until = self.draft.now.plus(OFFER_TIMEOUT);
        self.training.request = Some(Request { stage, until, arrivals });
    }

    /// Drops a request whose checkpoint is being finished in the background, so that a new request
    /// also saves the steps since.
    pub(super) fn drop_deferred_request(&mut self) {
        let deferred = self.training.deferred.map(|deferred| deferred.checkpoint);
        if self.reaches_agreed_step(deferred) && self.obstacle().is_none() {
            self.training.request = None;
        }
    }

    /// Requests another checkpoint if the ranks have left the requested one, and trained on, just
    /// before the order to stop reached them.
    pub(super) fn on_continued(&mut self, after: Option<CheckpointId>) {
        if self.reaches_agreed_step(after) && self.can_save_before_stop() {
            self.begin_request();
        }
    }

    fn reaches_agreed_step(&self, checkpoint: Option<CheckpointId>) -> bool {
        let generation = self.draft.expect_gang(self.job).generation;
        let agreed = self.training.agreed_step();
        agreed.is_some_and(|step| checkpoint >= Some(CheckpointId::new(generation, step)))
    }

    /// Whether the gang is stopping, and still has all its replicas.
    pub(super) fn can_save_before_stop(&self) -> bool {
        matches!(self.draft.expect_gang(self.job).phase, GangPhase::Stopping { .. })
            && self.first_exited_rank().is_none()
    }

    fn is_fully_running(&self) -> bool {
        self.draft.expect_gang(self.job).phase == GangPhase::Running
            && self.first_exited_rank().is_none()
    }

    fn obstacle(&self) -> Option<NoCheckpoint> {
        let draft = &*self.draft;
        if !self.is_fully_running() {
            return Some(NoCheckpoint::NotRunning);
        }
        if draft.timeline(self.job).and_then(|timeline| timeline.spans.last()?.first_step).is_none()
        {
            return Some(NoCheckpoint::NoSteps);
        }
        let replicas = draft.replica_ids(self.job).into_iter();
        let mut nodes = replicas.filter_map(|id| draft.node(draft.replica(id)?.node));
        nodes
            .find(|node| !node.phase.is_ready())
            .map(|node| NoCheckpoint::Unreachable(node.name.clone()))
    }

    pub(super) fn on_offered(&mut self, rank: Rank, offer: Offer) {
        let size = self.size();
        if offer.request == self.training.requested
            && let Some(request) = &mut self.training.request
            && let Stage::Offering { arrived, greatest } = &mut request.stage
        {
            arrived.insert(rank);
            *greatest = offer.step.max(*greatest);
            if arrived.count() == size {
                request.stage = Stage::Agreed(*greatest);
                request.until = self.draft.now.plus(self.training.settings.timeout);
            }
        }
        if offer.request == self.training.requested {
            self.on_arrival(rank, offer.arrival);
        }
    }

    fn on_arrival(&mut self, rank: Rank, arrival: Option<Arrival>) {
        let size = self.size();
        let Some(request) = &mut self.training.request else { return };
        let Some(arrivals) = &mut request.arrivals else { return };
        arrivals.has_begun |= matches!(arrival, Some(Arrival::Partial | Arrival::Complete));
        match arrival {
            Some(Arrival::Pending | Arrival::Partial) => {}
            Some(Arrival::Complete) | None => {
                if arrivals.arrived.insert(rank) && arrivals.arrived.count() == size {
                    request.arrivals = None;
                }
            }
            Some(Arrival::Stalled) => self.fail_request(format!(
                "{} has stopped making steps before the step that other ranks have reached; \
                 all ranks have to report the same steps",
                self.name(rank)
            )),
        }
    }

    /// Completes the pending request, if any.
    pub(super) fn complete_request(&mut self, outcome: Result<CheckpointId, String>) {
        if self.training.request.take().is_some() {
            self.training.answered =
                Some(SaveOutcome { request: self.training.requested, outcome });
            // The interval counts from the end of a failed request, too, so that the gang trains
            // between two attempts.
            if self.training.scheduled.is_some() {
                self.schedule();
            }
        }
    }

    fn fail_request(&mut self, reason: String) {
        let message = format!("A requested checkpoint was not saved: {reason}.");
        self.draft.event(self.job, Severity::Warning, "CheckpointAborted".into(), message);
        self.complete_request(Err(reason));
    }

    /// Schedules the next request: a periodic one, or the one that accompanies the signal before
    /// the deadline.
    pub(super) fn schedule(&mut self) {
        let now = self.draft.now;
        let spans = timeline::spans(self.draft, self.job);
        let write = self.training.last_background_write();
        let every = interval::effective(&self.training.settings, spans, write, now);
        let periodic = every.map(|every| now.plus(every));
        let signal = crate::lifecycle::early_signal(self.draft, self.job).map(|(_, due)| due);
        let next = periodic.into_iter().chain(signal.filter(|due| *due > now)).min();
        self.training.scheduled = if self.is_fully_running() { next } else { None };
    }

    pub(super) fn expire_request(&mut self) {
        let now = self.draft.now;
        if let Some(request) = self.training.request.as_ref().filter(|request| request.until <= now)
        {
            self.fail_request(match &request.stage {
                Stage::Offering { arrived, .. } => {
                    format!(
                        "{} did not answer within {OFFER_TIMEOUT}",
                        self.describe_late_ranks(arrived)
                    )
                }
                Stage::Agreed(step) => {
                    format!("step {step} was not saved within {}", self.training.settings.timeout)
                }
            });
        }
        if self.training.scheduled.is_some_and(|at| at <= now) {
            // A refused request is retried at the next interval.
            let _ = self.request();
            self.schedule();
        }
    }
}
