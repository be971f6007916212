//! Rebuilds the list of a training's checkpoints from its folders, after a restore.
//!
//! A backup lacks the later checkpoints, and lists some that have been deleted since. Rank 0
//! reports what exists, and the usual verification then chooses the newest that is whole. Every
//! generation searches until one has resumed, because a node or a mount may be away at first.

use muster_model::copies::{Found, FoundCheckpoint};
use muster_model::pins::MAX_PINS;
use muster_model::{
    Checkpoint, CheckpointId, Finiteness, Generation, JobId, Severity, TrainingReport,
};
use serde::{Deserialize, Serialize};

use super::record::Verification;
use super::{Edit, Training, edit};
use crate::draft::Draft;
use crate::lifecycle;
use crate::state::State;

/// A folder whose generation is further ahead than this was not written by the job.
const MAX_SKIPPED_GENERATIONS: u32 = 100_000;
/// A search adds pins of its own up to this total, and leaves the rest to the program.
const MAX_PINS_AFTER_SEARCH: usize = MAX_PINS / 2;

/// The progress of a generation's search.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Search {
    /// The processes wait for the report of rank 0.
    Open,
    /// The gang restarts, because the job has already used the generations up to this one.
    Skipping(Generation),
    /// The gang verifies what it has found.
    Answered,
}

impl State {
    /// Whether a job comes from a backup, and may therefore have checkpoints that its record lacks.
    pub(crate) fn can_search_checkpoints(&self, job: JobId) -> bool {
        job.0 < self.epoch()
    }
}

impl Training {
    pub(crate) fn must_search(&self) -> bool {
        matches!(self.search, Some(Search::Open | Search::Skipping(_)))
    }

    /// Whether a user has gone back behind a checkpoint. Its files stay until the job runs again.
    fn was_removed(&self, id: CheckpointId) -> bool {
        let last_commit = self.closed.as_ref().filter(|closed| closed.aborted.is_none());
        last_commit.is_some_and(|last| id <= last.checkpoint)
            && self.kept.last().is_none_or(|newest| newest.id < id)
    }

    /// The generation that the next one must exceed, because the ids of checkpoints have to grow.
    pub(crate) fn used_generation(&self) -> Option<Generation> {
        let Some(Search::Skipping(generation)) = self.search else { return None };
        Some(generation)
    }
}

/// Called by a restore for a placed gang, whose processes may not have resumed yet.
pub(crate) fn on_coordinator_restored(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |edit| edit.begin_search());
}

impl Edit<'_, '_> {
    /// Returns the cluster's epoch if the job comes from a backup.
    fn restored_epoch(&self) -> Option<u64> {
        let first_job = self.draft.restore_point()?.first_job;
        let is_restored = self.job < first_job;
        is_restored.then_some(first_job.0)
    }

    pub(super) fn begin_search(&mut self) {
        let is_due = self.restored_epoch() > self.training.searched_epoch;
        self.training.search = is_due.then_some(Search::Open);
    }

    /// Takes the list of checkpoints as complete until the next restore.
    pub(super) fn end_search(&mut self) {
        self.training.search = None;
        self.training.searched_epoch = self.restored_epoch();
    }

    /// Applies a report of rank 0.
    pub(super) fn on_searched(&mut self, report: &TrainingReport) {
        if self.training.search != Some(Search::Open) {
            return;
        }
        // These processes have outlived the old coordinator, and report the pins that it had.
        if report.verified.is_some() || report.step.is_some() || report.saved.is_some() {
            self.training.search = None;
            for pinned in report.found.iter().flat_map(|found| &found.checkpoints).take(MAX_PINS) {
                self.insert_found(pinned);
                self.pin_found(pinned);
            }
            return;
        }
        let Some(found) = &report.found else { return };

        let generation = self.draft.expect_gang(self.job).generation;
        let plausible = generation.0..generation.0.saturating_add(MAX_SKIPPED_GENERATIONS);
        let named = found.checkpoints.iter().map(|checkpoint| checkpoint.id.generation);
        let used = named.chain([found.last_generation]).filter(|it| plausible.contains(&it.0));
        if let Some(used) = used.max() {
            self.training.search = Some(Search::Skipping(used));
            return;
        }

        self.adopt(found, generation);
        if self.training.kept.is_empty() {
            self.end_search();
        } else {
            self.training.search = Some(Search::Answered);
            self.training.verification = Some(Verification::default());
        }
    }

    fn adopt(&mut self, found: &Found, generation: Generation) {
        let earlier = found.checkpoints.iter().filter(|it| it.id.generation < generation);
        let wanted = earlier.filter(|it| !self.training.was_removed(it.id));
        let mut found: Vec<_> = wanted.rev().take(Found::MAX_CHECKPOINTS).collect();
        found.sort_by_key(|checkpoint| checkpoint.id);

        let mut added = Vec::new();
        for checkpoint in &found {
            if self.insert_found(checkpoint) {
                self.pin_found(checkpoint);
                added.push(checkpoint.id);
            }
        }

        // Only a later checkpoint explains why one is gone. The others are reported as damaged.
        let newest = found.last().map(|checkpoint| checkpoint.id);
        let kept = &mut self.training.kept;
        kept.retain(|kept| Some(kept.id) > newest || found.iter().any(|it| it.id == kept.id));

        let Some(newest) = added.last() else { return };
        let message = format!(
            "The gang has found checkpoints that the restored backup lacks, up to {newest}."
        );
        self.draft.event(self.job, Severity::Normal, "CheckpointsFound".into(), message);
        self.pin_surplus(&added);
    }

    /// Returns whether the record lacked the checkpoint or its digest.
    fn insert_found(&mut self, found: &FoundCheckpoint) -> bool {
        let FoundCheckpoint { id, shards, durability, .. } = *found;
        let kept = &mut self.training.kept;
        match kept.binary_search_by_key(&id, |kept| kept.id) {
            Ok(index) if kept[index].shards.is_unknown() => kept[index].shards = shards,
            Ok(_) => return false,
            Err(index) => {
                let trained = kept[..index].last().map(|it| it.trained).unwrap_or_default();
                let committed = self.draft.now;
                let pins = Vec::new();
                let weights = Finiteness::Unknown;
                let new = Checkpoint {
                    id,
                    shards,
                    committed,
                    trained,
                    damage: None,
                    durability,
                    pins,
                    weights,
                };
                kept.insert(index, new);
            }
        }
        true
    }

    fn pin_found(&mut self, found: &FoundCheckpoint) {
        for name in &found.pins {
            // A job resumes even if it has too many pins.
            let _ = self.training.move_pin(name, Some(found.id));
        }
    }

    /// Pins the checkpoints that have outlived `keep`, because a pin from the command line leaves
    /// no mark in the folder.
    fn pin_surplus(&mut self, added: &[CheckpointId]) {
        let whole = self.training.kept.iter().rev().filter(|kept| !kept.shards.is_unknown());
        let surplus = whole.skip(self.training.settings.keep as usize);
        let unpinned = surplus.filter(|kept| kept.pins.is_empty() && added.contains(&kept.id));
        let room = MAX_PINS_AFTER_SEARCH.saturating_sub(self.training.pinned().len());
        let ids: Vec<_> = unpinned.map(|kept| kept.id).take(room).collect();

        for id in ids {
            let name = format!("restored-{}", id.step);
            if self.training.move_pin(&name, Some(id)).is_ok() {
                let message = format!(
                    "Checkpoint {id} may have been pinned after the backup, so it has the pin \
                     {name}."
                );
                self.draft.event(self.job, Severity::Normal, "CheckpointPinned".into(), message);
            }
        }
    }
}

/// Restarts a gang whose generation has already run between the backup and the restore.
pub(super) fn skip_used_generations(draft: &mut Draft<'_>, job: JobId) {
    if let Some(used) = draft.training(job).and_then(Training::used_generation) {
        let reason = format!(
            "the coordinator was restored from a backup, and the job's checkpoints show that it \
             has already reached generation {used}"
        );
        lifecycle::evict(draft, job, reason, None);
    }
}
