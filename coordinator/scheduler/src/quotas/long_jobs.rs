//! The limit for the GPUs of long jobs, which keeps a part of the cluster for short ones.

use muster_model::queues::{LongJobs, QueueWait};
use muster_model::{JobView, Millis};

use super::{QuotaClaim, Quotas};

impl Quotas {
    /// Whether a job counts toward the limit. `imposed` is the time limit of its queue.
    pub(super) fn is_long(&self, job: &JobView, imposed: Option<Millis>) -> bool {
        let Some(LongJobs { longer_than, .. }) = self.config.long_jobs else { return false };
        if job.policy.preemptible || job.service_set.is_some() {
            return false;
        }
        let used = if job.policy.array.is_some() { Millis(0) } else { job.earlier_run_time };
        let limit = job.time_limit.into_iter().chain(imposed).min();
        limit.is_none_or(|limit| limit.0.saturating_sub(used.0) > longer_than.0)
    }

    /// Whether a claim that is not charged would take the long jobs above their limit.
    pub(crate) fn exceeds_long_job_limit(&self, claim: &QuotaClaim) -> bool {
        self.long_job_excess(claim, true).is_some()
    }

    pub(super) fn long_job_excess(
        &self,
        claim: &QuotaClaim,
        counts_usage: bool,
    ) -> Option<QueueWait> {
        let LongJobs { longer_than, max_gpus: max } = self.config.long_jobs?;
        let used = if counts_usage { self.long_milli_gpus } else { 0 };
        let needs = claim.held.milli_gpus;
        let is_excess =
            claim.assignment.is_long && needs > (u64::from(max) * 1000).saturating_sub(used);
        is_excess.then_some(QueueWait::LongJobs { longer_than, needs, used, max })
    }
}
