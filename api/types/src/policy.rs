//! The policies a manifest sets on a job: when to retry, when to give up, what to keep.

use serde::{Deserialize, Serialize};

use crate::exit::ExitStatus;
use crate::origin::JobOrigin;
use crate::time::Millis;

/// What a failed replica means for its job. Names and meaning follow the v1 training operator
/// (`kubeflow.org/v1` `RestartPolicy`), with one difference: a restart is always of the whole
/// gang, because the surviving ranks of a collective cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RestartPolicy {
    /// A failed replica fails the job.
    Never,
    /// A failed replica restarts the gang.
    OnFailure,
    /// Like `OnFailure`: a replica that succeeds is not restarted.
    Always,
    /// Exit codes 1 to 127 are permanent and fail the job, 128 and above restart the gang.
    ExitCode,
}

/// What to do about a failed replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Restart the gang, unless it has reached its limit.
    Restart,
    /// The job has failed.
    Fail,
}

impl RestartPolicy {
    /// What to do about this exit status, which is not a success.
    pub fn verdict(self, status: &ExitStatus) -> Verdict {
        match self {
            Self::Never => Verdict::Fail,
            Self::OnFailure | Self::Always => Verdict::Restart,
            Self::ExitCode if status.code() >= 128 => Verdict::Restart,
            Self::ExitCode => Verdict::Fail,
        }
    }

    /// Like [`Self::verdict`], for a job with this origin. `muster run -- PROGRAM` promises not to
    /// repeat a program that exits with an error of its own, such as 255.
    pub fn verdict_for(self, origin: JobOrigin, status: &ExitStatus) -> Verdict {
        match (self, origin, status) {
            // A shell reports signal n of its child as 128 + n, and the standard signals end at 31.
            (Self::ExitCode, JobOrigin::CommandLine, ExitStatus::Code(128 | 160..)) => {
                Verdict::Fail
            }
            _ => self.verdict(status),
        }
    }

    /// The name as a manifest writes it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Never => "Never",
            Self::OnFailure => "OnFailure",
            Self::Always => "Always",
            Self::ExitCode => "ExitCode",
        }
    }
}

/// Which replicas are removed once the job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum CleanPodPolicy {
    /// Keep all replica records; ranks that are still at work finish it before the job succeeds.
    #[default]
    None,
    /// Stop and remove the replicas that still run.
    Running,
    /// Stop and remove all replicas.
    All,
}

/// `spec.runPolicy`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RunPolicy {
    /// How many restarts are allowed before the job fails. `None`: there is no limit for restarts
    /// caused by the infrastructure, and a limit for consecutive failures of the program (see
    /// `muster_state`).
    pub backoff_limit: Option<u32>,
    /// How long the job may run since it was created or last resumed. Time in the queue does not
    /// count.
    pub active_deadline: Option<Millis>,
    /// How long the finished job is kept.
    pub ttl_after_finished: Option<Millis>,
    /// What is removed when the job ends.
    pub clean_pod_policy: CleanPodPolicy,
    /// Whether the job is suspended.
    pub suspend: bool,
}

impl RunPolicy {
    /// The time to live that `muster run --detach --rm` gives its job. A client that follows the
    /// job can still read its last lines.
    pub const SELF_DELETION_DELAY: Millis = Millis(10_000);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_policy_splits_at_128() {
        let verdict = |status| RestartPolicy::ExitCode.verdict(&status);
        assert_eq!(verdict(ExitStatus::Code(1)), Verdict::Fail);
        assert_eq!(verdict(ExitStatus::Code(127)), Verdict::Fail);
        assert_eq!(verdict(ExitStatus::Code(128)), Verdict::Restart);
        assert_eq!(verdict(ExitStatus::Signal(9)), Verdict::Restart);
        assert_eq!(verdict(ExitStatus::OutOfMemory), Verdict::Restart);
        assert_eq!(verdict(ExitStatus::Lost), Verdict::Restart);
        assert_eq!(RestartPolicy::Never.verdict(&ExitStatus::Signal(9)), Verdict::Fail);
        assert_eq!(RestartPolicy::OnFailure.verdict(&ExitStatus::Code(3)), Verdict::Restart);
    }
}
