//! A replica that is ordered to stop while a checkpoint is asked for gets SIGTERM later, so that it can save first.
//! SIGKILL comes at the end of the grace period as always.

use std::time::{Duration, Instant};

use muster_model::Millis;

use super::{Phase, Supervisor};

/// How long processes have after their last checkpoint to tidy its folder and to end by themselves.
const AFTER_SAVING: Duration = Duration::from_secs(2);

impl Supervisor {
    pub(super) fn save_and_stop(&mut self, grace: Millis) {
        self.training.trainers.stop();
        let saves = self.phase == Phase::Running && self.training.trainers.is_asked_to_save();
        if !saves && self.terminate_at.is_none() {
            return self.stop(grace);
        }
        self.stopped_first |= self.exit_status.is_none();
        if saves {
            self.phase = Phase::Stopping;
        }
        self.kill_after(grace);
        // The other half is for a program that does not reach its next step, and handles SIGTERM.
        self.terminate_within(Duration::from_millis(grace.0 / 2));
    }

    fn terminate_within(&mut self, span: Duration) {
        let at = Instant::now() + span;
        self.terminate_at = Some(self.terminate_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// When the SIGTERM that was put off is due. It does not interrupt the checkpoint that it waits for, nor its upload.
    pub(super) fn termination_due(&self) -> Option<Instant> {
        let trainers = &self.training.trainers;
        let is_busy = if trainers.is_asked_to_save() {
            trainers.is_saving()
        } else {
            trainers.is_uploading()
        };
        self.terminate_at.filter(|_| !is_busy)
    }

    pub(super) fn serve_training(&mut self) {
        self.training.poll();
        if let Err(failure) = self.survive() {
            self.fail(failure);
        }
        if let Some(report) = self.training.trainers.report() {
            self.control.training(report);
        }
        if self.terminate_at.is_some() && !self.training.trainers.is_asked_to_save() {
            self.terminate_within(AFTER_SAVING);
        }
        if self.termination_due().is_some_and(|at| at <= Instant::now()) {
            self.terminate_at = None;
            self.children.terminate(|_| true);
        }
    }

    /// The last report, before the replica's end is told.
    pub(super) fn finish_training(&mut self) {
        self.training.poll();
        if let Some(status) =
            self.exit_status.as_ref().filter(|one| !one.is_success() && !self.stopped_first)
        {
            self.training.trainers.failed(status.to_string());
        }
        self.serve_training();
    }
}
