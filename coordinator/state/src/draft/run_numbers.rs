//! The numbers of deleted runs, which later runs of their names must not get.

use muster_model::{JobId, JobKey, RunNumber};

use super::Draft;
use crate::owners::Owned;

/// Programs that generate names would otherwise fill the state.
const MAX_NAMES: usize = 10_000;
/// Finding the oldest names reads all of them, so this many are dropped at once.
const DROPPED_NAMES: usize = 1000;

fn name_of(key: &JobKey) -> String {
    format!("{}/{}", key.namespace, key.name.without_run())
}

impl Draft<'_> {
    /// Returns the highest number among the deleted runs of a name.
    pub(crate) fn last_deleted_run(&self, key: &JobKey) -> Option<RunNumber> {
        self.deleted_runs.get(name_of(key)).copied()
    }

    /// Notes the number of a job that is about to be deleted. Trials and steps are known through
    /// their owners, and not by a number.
    pub(super) fn retire_run_number(&mut self, id: JobId) {
        let Some(job) = self.job(id) else { return };
        let number = Some(job.run_number());
        if !self.base.owners_of(&Owned::Job(id)).is_empty()
            || self.last_deleted_run(&job.key) >= number
        {
            return;
        }

        let name = name_of(&job.key);
        let stored = self.deleted_runs.base;
        if stored.len() >= MAX_NAMES && self.deleted_runs.changed.is_empty() {
            let mut names: Vec<_> = stored.rows().map(|(name, index, _)| (index, name)).collect();
            names.sort_unstable();
            for (_, name) in &names[..stored.len() - MAX_NAMES + DROPPED_NAMES] {
                self.deleted_runs.set((*name).clone(), None);
            }
        }
        self.deleted_runs.set(name, number);
    }
}
