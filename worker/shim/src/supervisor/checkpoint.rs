//! Defers SIGTERM for a replica that is stopped while a checkpoint is requested, or that gets a
//! signal before its preemption, so that it can save first.
//! SIGKILL still follows at the end of the grace period.

use std::time::{Duration, Instant};

use muster_model::Millis;

use super::{Phase, Supervisor};

/// How long processes get after their last checkpoint to clean up its directory and exit on their
/// own.
const EXIT_DELAY_AFTER_SAVE: Duration = Duration::from_secs(2);

impl Supervisor {
    pub(super) fn save_and_stop(&mut self, grace: Millis) {
        if grace == Millis(0) {
            return self.stop(grace);
        }
        self.training.trainers.stop();
        let saves = self.phase == Phase::Running && self.training.trainers.is_save_requested();
        // A program that saves through the barrier needs no signal, and may not survive one.
        let lead = if self.phase == Phase::Running && !saves { self.signal_lead } else { None };
        if !saves && lead.is_none() && self.terminate_at.is_none() {
            return self.stop(grace);
        }
        self.stop_requested |= self.exit_status.is_none();
        if let Some(lead) = lead {
            self.send_preemption_signal();
            self.handles_signal_until = Some(Instant::now() + Duration::from_millis(lead.0));
        }
        if saves || lead.is_some() {
            self.phase = Phase::Stopping;
        }
        self.kill_after(grace);
        // The second half of the grace period is left for a program that does not reach its next
        // step but handles SIGTERM.
        let delay = lead.map_or(grace.0 / 2, |lead| lead.0);
        self.terminate_within(Duration::from_millis(delay));
    }

    fn terminate_within(&mut self, span: Duration) {
        let at = Instant::now() + span;
        self.terminate_at = Some(self.terminate_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Returns when the deferred SIGTERM is due. It never interrupts the awaited checkpoint or its
    /// upload.
    pub(super) fn termination_due(&self) -> Option<Instant> {
        let trainers = &self.training.trainers;
        let is_busy = if trainers.is_save_requested() {
            trainers.is_saving()
        } else {
            trainers.is_saving_in_background() || trainers.is_uploading()
        };
        let at = self.terminate_at?;
        if is_busy {
            return None;
        }
        Some(self.handles_signal_until.map_or(at, |until| until.max(at)))
    }

    pub(super) fn serve_training(&mut self) {
        self.training.poll();
        if let Err(failure) = self.survive() {
            self.fail(failure);
        }
        if let Some(report) = self.training.trainers.report() {
            self.control.training(report);
        }
        if self.terminate_at.is_some() && !self.training.trainers.is_save_requested() {
            self.terminate_within(EXIT_DELAY_AFTER_SAVE);
        }
        if self.termination_due().is_some_and(|at| at <= Instant::now()) {
            self.terminate_at = None;
            self.children.terminate(|_| true);
        }
    }

    /// Sends the final training report, which precedes the exit report.
    pub(super) fn finish_training(&mut self) {
        self.training.drain();
        if let Some(status) =
            self.exit_status.as_ref().filter(|status| !status.is_success() && !self.stop_requested)
        {
            self.training.trainers.record_failure(status.to_string());
        }
        self.serve_training();
    }
}
