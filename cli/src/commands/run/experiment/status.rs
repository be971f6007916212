//! Reads the status of an experiment.

use muster_client::{Client, api};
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

/// Returns the message of a condition, if the condition is true.
pub(super) fn condition(experiment: &Value, kind: &str) -> Option<String> {
    let conditions = experiment["status"]["conditions"].as_array()?;
    let found =
        conditions.iter().find(|entry| entry["type"] == kind && entry["status"] == "True")?;
    Some(found["message"].as_str().unwrap_or_default().to_owned())
}

/// Whether an experiment has ended, and is not about to resume because its budget has grown.
pub(super) fn has_ended(experiment: &Value) -> bool {
    let mut conditions = experiment["status"]["conditions"].as_array().into_iter().flatten();
    let resumes = conditions.any(|condition| condition["reason"] == "ExperimentMaxTrialsReached")
        && experiment["spec"]["resumePolicy"] != "Never"
        && experiment["spec"]["maxTrialCount"].as_u64() > experiment["status"]["trials"].as_u64();
    !resumes && ["Succeeded", "Failed"].iter().any(|kind| condition(experiment, kind).is_some())
}
