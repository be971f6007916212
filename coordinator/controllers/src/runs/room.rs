//! Limits the size of the jobs that a run creates, because a loop repeats its step's manifest.

use muster_kinds::template_copies::{MAX_ACTIVE_BYTES, MAX_COMMAND_BYTES, MAX_TOTAL_BYTES};
use muster_state::{CreateJob, Owned};

use crate::controller::View;

/// The bytes of the manifests of a run's jobs.
#[derive(Debug, Default)]
pub(super) struct Room {
    new: usize,
    active: usize,
    total: usize,
}

impl Room {
    pub(super) fn of(view: &View<'_>) -> Self {
        let tables = view.state.tables();
        let mut room = Self::default();
        for owned in view.owned.into_iter().flat_map(|owned| owned.iter()) {
            let Owned::Job(id) = owned else { continue };
            let Some(job) = tables.jobs.get(&id) else { continue };
            room.total += job.manifest.len();
            if tables.statuses.get(&id).is_some_and(|status| !status.phase.is_final()) {
                room.active += job.manifest.len();
            }
        }
        room
    }

    /// Whether further steps must wait for the next command, or until others have ended.
    pub(super) fn is_full(&self) -> bool {
        self.new >= MAX_COMMAND_BYTES || self.active >= MAX_ACTIVE_BYTES
    }

    /// Returns why the run can never start another step, if that is so.
    pub(super) fn exhaustion(&self) -> Option<String> {
        (self.total >= MAX_TOTAL_BYTES).then(|| {
            format!(
                "the jobs of the run's steps reach the limit of {} MiB; move large values to a \
                 ConfigMap or a file, or use fewer steps",
                MAX_TOTAL_BYTES >> 20
            )
        })
    }

    pub(super) fn add(&mut self, job: &CreateJob) {
        self.new += job.manifest.len();
        self.active += job.manifest.len();
        self.total += job.manifest.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_steps_delay_no_others_but_exhaust_the_run_at_the_limit() {
        let below = Room { total: MAX_TOTAL_BYTES - 1, ..Room::default() };
        assert!(!below.is_full());
        assert_eq!(below.exhaustion(), None);

        let reason = Room { total: MAX_TOTAL_BYTES, ..Room::default() }.exhaustion().unwrap();
        assert!(reason.contains("limit of 512 MiB"), "{reason}");
    }
}
