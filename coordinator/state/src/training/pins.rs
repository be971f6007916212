//! Moves and removes the pins of a job's checkpoints.

use muster_model::pins::{self, LAST_FINITE, MAX_PINS, NoPin, Pin, PinRequest};
use muster_model::{Checkpoint, CheckpointId, Finiteness, Severity, TrainingStep};

use super::{Edit, Training};

impl Training {
    pub fn pinned(&self) -> Vec<Pin> {
        let pins_of = |checkpoint: &Checkpoint| -> Vec<Pin> {
            let pin = |name: &String| Pin { name: name.clone(), checkpoint: checkpoint.into() };
            checkpoint.pins.iter().map(pin).collect()
        };
        self.kept.iter().flat_map(pins_of).collect()
    }

    pub(super) fn has_finite_pin(&self) -> bool {
        self.kept.iter().flat_map(|checkpoint| &checkpoint.pins).any(|pin| pin == LAST_FINITE)
    }

    /// Moves a pin to a kept checkpoint, or removes it. This alone deletes no checkpoint.
    pub(super) fn move_pin(
        &mut self,
        name: &str,
        target: Option<CheckpointId>,
    ) -> Result<(), NoPin> {
        pins::check_name(name)?;
        if let Some(id) = target {
            if self.kept.iter().all(|checkpoint| checkpoint.id != id) {
                return Err(NoPin::NotKept(id));
            }
            if self.pinned().iter().filter(|pin| pin.name != name).count() >= MAX_PINS {
                return Err(NoPin::TooMany);
            }
        }
        for checkpoint in &mut self.kept {
            checkpoint.pins.retain(|pin| pin != name);
            if Some(checkpoint.id) == target {
                checkpoint.pins.push(name.to_owned());
            }
        }
        Ok(())
    }
}

impl Edit<'_, '_> {
    /// Applies the new requests of a report. One for an uncommitted checkpoint waits for its
    /// commit.
    pub(super) fn on_pins_requested(&mut self, requests: &[PinRequest]) {
        for request in requests {
            if Some(request.id) <= self.training.last_pin {
                continue;
            }
            self.training.last_pin = Some(request.id);
            let closed = self.training.closed.as_ref().map(|closed| closed.checkpoint);
            let is_kept = self.training.kept.iter().any(|kept| Some(kept.id) == request.checkpoint);
            let pending = &mut self.training.pending_pins;
            pending.retain(|other| other.name != request.name && other.checkpoint > closed);
            if is_kept || request.checkpoint <= closed {
                self.apply_pin(request);
            } else if pending.len() < MAX_PINS {
                pending.push(request.clone());
            } else {
                self.warn_not_pinned(&request.name, &NoPin::TooMany);
            }
        }
    }

    /// Applies the pins that have waited for a commit, and drops those of earlier checkpoints.
    pub(super) fn apply_pending_pins(&mut self, committed: CheckpointId) {
        for request in std::mem::take(&mut self.training.pending_pins) {
            if request.checkpoint == Some(committed) {
                self.apply_pin(&request);
            } else if request.checkpoint > Some(committed) {
                self.training.pending_pins.push(request);
            }
        }
    }

    /// Pins the newest checkpoint whose weights are known to be finite, and returns its step.
    pub(super) fn pin_last_finite(&mut self) -> Option<TrainingStep> {
        let is_usable = |it: &&Checkpoint| it.weights == Finiteness::Finite && it.damage.is_none();
        let id = self.training.kept.iter().rfind(is_usable)?.id;
        if let Err(reason) = self.training.move_pin(LAST_FINITE, Some(id)) {
            self.warn_not_pinned(LAST_FINITE, &reason);
            return None;
        }
        Some(id.step)
    }

    fn apply_pin(&mut self, request: &PinRequest) {
        if let Err(reason) = self.training.move_pin(&request.name, request.checkpoint) {
            self.warn_not_pinned(&request.name, &reason);
        }
    }

    fn warn_not_pinned(&mut self, name: &str, reason: &NoPin) {
        let message = format!("The pin {name:?} was not set: {reason}.");
        self.draft.event(self.job, Severity::Warning, "CheckpointNotPinned".into(), message);
    }
}
