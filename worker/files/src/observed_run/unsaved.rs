//! Remembers the runs whose outputs could not be saved, as on a full disk, and tries again before
//! anything can overwrite them.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use muster_model::Uid;
use parking_lot::Mutex;
use tracing::warn;

use super::outputs::{self, Record};
use super::{Listing, Run, Shared, copies};

const MAX_RUNS: usize = 32;

/// The oldest comes first.
#[derive(Default)]
pub(super) struct UnsavedRuns(Mutex<VecDeque<Unsaved>>);

pub(super) struct Unsaved {
    pub(super) run: Arc<Run>,
    /// The list of its outputs, if that is not on the disk either.
    pub(super) unstored: Option<Record>,
}

impl UnsavedRuns {
    pub(super) fn add(&self, run: &Arc<Run>, unstored: Option<Record>) {
        self.forget(&run.job);
        let mut runs = self.0.lock();
        runs.push_back(Unsaved { run: Arc::clone(run), unstored });
        if runs.len() > MAX_RUNS {
            runs.pop_front();
        }
    }

    /// Returns the list of a job's outputs, if that is not on the disk.
    pub(super) fn list_of(&self, job: &Uid) -> Option<Record> {
        self.0.lock().iter().find(|unsaved| unsaved.run.job == *job)?.unstored.clone()
    }

    pub(super) fn forget(&self, job: &Uid) {
        self.0.lock().retain(|unsaved| unsaved.run.job != *job);
    }
}

/// Starts to copy the outputs of the runs that `is_due` selects. Blocks.
pub(super) fn retry(shared: &Arc<Shared>, is_due: impl Fn(&Unsaved) -> bool) {
    // The lock is held until the copies are queued, so that no other start overtakes them.
    shared.observed_runs.unsaved.0.lock().retain_mut(|unsaved| {
        if !is_due(unsaved) {
            return true;
        }
        let Err(error) = save(shared, unsaved) else { return false };
        warn!(job = unsaved.run.name, %error, "the outputs of a run are still not saved");
        unsaved.unstored.is_some()
    });
}

fn save(shared: &Arc<Shared>, Unsaved { run, unstored }: &mut Unsaved) -> io::Result<()> {
    let logs = shared.data.logs_of(&run.job);
    if !logs.exists() {
        return Ok(());
    }
    let mut stored = run.access(|| Record::read(&logs))??;
    if let Some(record) = unstored.as_mut().or(stored.as_mut()) {
        outputs::store(shared, run, &run.places, record)?;
        drop(copies::prepare(shared, run, &record.outputs, Listing::Only).start(None));
    }
    Ok(())
}
