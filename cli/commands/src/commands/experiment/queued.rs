//! Finds the trials whose jobs wait for nodes. Their status is `Running`, as in Katib.

use std::collections::BTreeSet;

use muster_client::{Client, GangStage, JobPhases as _, api};
use muster_kinds::experiments::ConditionType;

use super::results::Results;
use crate::exit::Failure;
use crate::output::counted;

/// The queued trials of an experiment.
#[derive(Default)]
pub(crate) struct QueuedTrials {
    pub(crate) names: BTreeSet<String>,
    /// Why the oldest one waits.
    pub(crate) reason: Option<String>,
}

impl QueuedTrials {
    pub(crate) async fn fetch(
        client: &Client,
        namespace: &str,
        results: &Results,
    ) -> Result<Self, Failure> {
        let running: BTreeSet<&str> = results
            .trials
            .iter()
            .filter(|trial| trial.state == ConditionType::Running)
            .map(|trial| trial.name.as_str())
            .collect();
        let mut queued = Self::default();
        if running.is_empty() {
            return Ok(queued);
        }

        let request = api::ListRequest {
            namespace: namespace.to_owned(),
            max_ended: Some(0),
            ..api::ListRequest::default()
        };
        for object in client.list(request).await?.items {
            let (Some(job), Some(summary)) = (object.r#ref, object.summary) else { continue };
            // A trial's job has the trial's name.
            if running.contains(job.name.as_str())
                && summary.gang_stage() == Some(GangStage::Waiting)
            {
                queued.names.insert(job.name);
                queued.reason.get_or_insert(summary.detail);
            }
        }
        Ok(queued)
    }

    /// Says how many trials are queued and why, if there are any.
    pub(crate) fn describe(&self) -> Option<String> {
        let reason = self.reason.as_ref()?;
        Some(format!("{} queued: {reason}", counted(self.names.len(), "trial")))
    }
}
