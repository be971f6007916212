//! Why gangs wait.

use std::collections::BTreeMap;

use muster_model::{JobId, Wait};
use muster_state::State;
use parking_lot::Mutex;

/// Why each waiting job waits, as of the last round of planning. Known to the leader only; a new
/// leader finds out anew.
#[derive(Debug, Default)]
pub struct PendingReasons {
    by_job: Mutex<BTreeMap<JobId, Wait>>,
}

impl PendingReasons {
    /// Why a job waits.
    pub fn get(&self, job: JobId) -> Option<Wait> {
        self.by_job.lock().get(&job).cloned()
    }

    /// Takes the reasons of a round and answers which jobs' reasons are new or gone.
    pub fn replace(&self, new: BTreeMap<JobId, Wait>) -> Vec<JobId> {
        let mut by_job = self.by_job.lock();
        let changed = new
            .iter()
            .filter(|(job, wait)| by_job.get(job) != Some(wait))
            .map(|(job, _)| *job)
            .chain(by_job.keys().filter(|job| !new.contains_key(job)).copied())
            .collect();
        *by_job = new;
        changed
    }
}

/// Why a job waits, with another job that is in the way by its name.
pub fn wait_text(state: &State, wait: &Wait) -> String {
    let older = match wait {
        Wait::BehindOlder { job } => state.job(*job),
        _ => None,
    };
    match older {
        None => wait.to_string(),
        Some(older) => format!(
            "waiting for {}, which has waited for so long that younger jobs may not overtake it any more",
            older.key
        ),
    }
}
