//! The file from which other machines learn of a job's runs without asking its coordinator.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use muster_disk::{Durability, parse_optional, write_atomic_private};
use muster_model::run_summary::{RunPhase, RunSummary};
use serde::{Deserialize, Serialize};

use crate::directory::JobDirectory;

const FILE_NAME: &str = "summaries.json";

/// What has run in a job.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summaries {
    /// When the job's coordinator was last known to run, in milliseconds since the epoch.
    pub updated_ms: u64,
    pub runs: Vec<JobRun>,
}

/// A run with its namespace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobRun {
    pub namespace: String,
    pub summary: RunSummary,
}

impl JobRun {
    /// Returns its position among the job's runs of its name, beginning with 1.
    pub fn number(&self) -> u32 {
        self.summary.number.map_or(1, |number| number.0)
    }

    /// Whether it has neither ended nor been suspended.
    pub fn is_active(&self) -> bool {
        !matches!(
            self.summary.phase,
            RunPhase::Succeeded | RunPhase::Failed | RunPhase::Interrupted
        )
    }
}

impl Summaries {
    /// A coordinator writes the file at least this often.
    pub const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

    /// Returns the summaries of this moment.
    pub fn new(runs: Vec<JobRun>) -> Self {
        let updated_ms = u64::try_from(now().as_millis()).unwrap_or(u64::MAX);
        Self { updated_ms, runs }
    }

    /// Whether the coordinator has missed several refreshes, and so has probably been killed.
    pub fn is_stale(&self) -> bool {
        now().saturating_sub(Duration::from_millis(self.updated_ms)) > 3 * Self::REFRESH_INTERVAL
    }

    /// Marks the active runs as interrupted, because their coordinator no longer runs.
    pub fn interrupt(&mut self) {
        for run in self.runs.iter_mut().filter(|run| run.is_active()) {
            run.summary.phase = RunPhase::Interrupted;
            run.summary.ended_ms = Some(self.updated_ms);
            "its Slurm job has stopped".clone_into(&mut run.summary.detail);
        }
    }
}

fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or(Duration::ZERO)
}

impl JobDirectory {
    /// Returns the job's runs, unless its coordinator has never started.
    pub fn summaries(&self) -> io::Result<Option<Summaries>> {
        parse_optional(&self.path.join(FILE_NAME), |bytes| serde_json::from_slice(bytes))
    }

    /// Replaces the summaries atomically.
    pub fn store_summaries(&self, summaries: &Summaries) -> io::Result<()> {
        let bytes = serde_json::to_vec(summaries)?;
        write_atomic_private(&self.path.join(FILE_NAME), &bytes, Durability::Synced)
    }
}
