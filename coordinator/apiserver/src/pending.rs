//! The reasons why jobs are waiting to be placed.

use std::collections::BTreeMap;

use muster_model::{JobId, Wait};
use muster_state::State;
use parking_lot::Mutex;

/// The reason why each pending job is waiting, as of the last scheduling round. Only the leader has
/// this; a new leader recomputes it.
#[derive(Debug, Default)]
pub struct PendingReasons {
    by_job: Mutex<BTreeMap<JobId, Wait>>,
}

impl PendingReasons {
    /// Returns the reason why a job is waiting.
    pub fn get(&self, job: JobId) -> Option<Wait> {
        self.by_job.lock().get(&job).cloned()
    }

    /// Stores the reasons of a scheduling round, and returns the jobs whose reason changed
    /// or disappeared.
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

/// Describes why a job is waiting, and names the older job that blocks it, if any.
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
