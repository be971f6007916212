//! The jobs of the user that Slurm has not finished with.

use std::collections::BTreeMap;

use crate::allocation::JobId;
use crate::command::{self, CommandError};

const PROGRAM: &str = "squeue";

/// How far Slurm is with a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// It has no nodes, as after a requeue.
    Pending,
    /// It has its nodes, even if Slurm has stopped its processes for a while.
    Running,
    /// Its processes are being ended.
    Completing,
    Ended,
}

/// The user's jobs at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Queue(BTreeMap<JobId, JobState>);

impl Queue {
    /// Asks Slurm's controller once.
    pub fn of_user() -> Result<Self, CommandError> {
        // Without `--array`, indexes that have been requeued may share a line.
        let arguments = ["--me", "--all", "--array", "--noheader", "--format=%A %T"];
        Self::parse(&command::output(PROGRAM, &arguments)?)
    }

    fn parse(text: &str) -> Result<Self, CommandError> {
        let unreadable = |field| CommandError::Unreadable { program: PROGRAM, field };
        let mut jobs = BTreeMap::new();
        for line in text.lines() {
            let (id, state) = line.trim().split_once(' ').ok_or(unreadable("state"))?;
            let state = match state {
                "RUNNING" | "CONFIGURING" | "RESIZING" | "SIGNALING" | "STOPPED" | "SUSPENDED" => {
                    JobState::Running
                }
                "COMPLETING" | "STAGE_OUT" => JobState::Completing,
                _ => JobState::Pending,
            };
            jobs.insert(id.parse().map_err(|_| unreadable("job id"))?, state);
        }
        Ok(Self(jobs))
    }

    /// Returns the state of a job.
    pub fn state(&self, job: JobId) -> JobState {
        self.0.get(&job).copied().unwrap_or(JobState::Ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_is_not_listed_has_ended() {
        let queue = Queue::parse("1 RUNNING\n2 REQUEUE_HOLD\n3 COMPLETING\n").unwrap();
        assert_eq!(
            [1, 2, 3, 4].map(|id| queue.state(JobId(id))),
            [JobState::Running, JobState::Pending, JobState::Completing, JobState::Ended]
        );
        assert!(Queue::parse("JOBID STATE\n").is_err());
    }
}
