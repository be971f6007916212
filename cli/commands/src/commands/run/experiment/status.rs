//! Reads the status of an experiment.

use muster_client::{Client, api};
use muster_kinds::experiments::ExperimentStatus;
use serde_json::Value;

use crate::target::{get_request, is_job};

/// Returns the job of a trial, if it still exists.
pub(super) async fn job_of(
    client: &Client,
    experiment: &api::Ref,
    trial: &str,
) -> Option<api::Ref> {
    let request = get_request("", &experiment.namespace, trial);
    client.get(request).await.ok()?.r#ref.filter(|job| is_job(&job.kind))
}

/// Whether an experiment has ended, and is not about to resume because its budget has grown.
pub(super) fn has_ended(spec: &Value, status: &ExperimentStatus) -> bool {
    let resumes = status.has_used_up_trials()
        && spec["resumePolicy"] != "Never"
        && spec["terminate"] != true
        && spec["maxTrialCount"].as_u64() > Some(status.counts.trials as u64);
    !resumes && status.is_completed()
}
