//! Limits the restarts of a gang that is killed again and again without progress. Lost nodes and
//! failed starts say nothing about the program, so only a kill can end a job.

use muster_model::{Cause, ExitStatus, JobId, Millis};

use super::failures;
use crate::draft::Draft;
use crate::record::{Failure, JobStatus};
use crate::training;

/// A generation that runs this long may have saved work that Muster cannot see.
const SHORT_RUN: Millis = Millis(30_000);
/// Limit for the consecutive kills that each end a short run.
const MAX_SHORT_RUNS: u32 = 10;
/// Limit for the consecutive failures of a job that has not asked for restarts, whose program may
/// start from the beginning each time.
const MAX_UNREQUESTED_RUNS: u32 = 20;

/// Returns [`JobStatus::kill_streak`] after the failure of the current generation.
pub(super) fn streak_after(draft: &Draft<'_>, job: JobId, failure: &Failure) -> u32 {
    let is_short = failures::run_time(draft, job).is_none_or(|lasted| lasted < SHORT_RUN);
    if !is_short || has_progress(draft, job) {
        return 0;
    }
    draft.expect_status(job).kill_streak.saturating_add(is_kill(&failure.status).into())
}

/// Returns the number of runs without progress, if it forbids another restart. `status` includes
/// the failure.
pub(super) fn reached_limit(
    draft: &Draft<'_>,
    job: JobId,
    failure: &Failure,
    status: &JobStatus,
) -> Option<u32> {
    let record = draft.expect_job(job);
    let has_own_limit = record.gang.run_policy.backoff_limit.is_some();
    if has_own_limit || !is_kill(&failure.status) || has_progress(draft, job) {
        None
    } else if status.kill_streak >= MAX_SHORT_RUNS {
        Some(status.kill_streak)
    } else if status.streak >= MAX_UNREQUESTED_RUNS && !record.asks_for_restarts() {
        Some(status.streak)
    } else {
        None
    }
}

fn has_progress(draft: &Draft<'_>, job: JobId) -> bool {
    training::has_advanced(draft, job) || training::has_passed_earlier_steps(draft, job)
}

fn is_kill(status: &ExitStatus) -> bool {
    match status {
        ExitStatus::Signal(_) => status.cause() == Cause::Infrastructure,
        ExitStatus::InitFailed { status, .. } => is_kill(status),
        _ => false,
    }
}
