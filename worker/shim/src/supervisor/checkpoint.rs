//! Serves the replica's trainers, and tells the stop logic about their checkpoints.

use std::time::Instant;

use super::{Event, Supervisor};

impl Supervisor {
    /// Whether SIGTERM would interrupt the awaited checkpoint or its upload.
    pub(super) fn is_checkpoint_busy(&self) -> bool {
        let trainers = &self.training.trainers;
        if trainers.is_save_requested() {
            trainers.is_saving()
        } else {
            trainers.is_saving_in_background() || trainers.is_uploading()
        }
    }

    pub(super) fn serve_training(&mut self) {
        self.training.poll();
        if let Err(failure) = self.survive() {
            self.fail(failure);
        }
        if let Some(report) = self.training.trainers.report() {
            self.control.training(report);
        }
        let is_requested = self.training.trainers.is_save_requested();
        let event = Event::Checkpoint { is_requested, is_busy: self.is_checkpoint_busy() };
        if self.shutdown.handle(event, Instant::now()).is_some() {
            self.children.terminate(|_| true);
        }
    }

    /// Sends the final training report, which precedes the exit report.
    pub(super) fn finish_training(&mut self) {
        self.training.drain();
        if let Some(status) = self
            .exit_status
            .as_ref()
            .filter(|status| !status.is_success() && !self.shutdown.is_requested())
        {
            self.training.trainers.record_failure(status.to_string());
        }
        self.serve_training();
    }
}
