//! The status of a TrainJob: the conditions that upstream has, which are fewer than those of the v1
//! kinds, and the state of the jobs of its runtime.

use muster_model::{Condition, ConditionType, condition_json};
use serde_json::{Map, Value};

use crate::jobs::status::{JobView, RoleCounts, insert_conditions};
use crate::jobs::steps::{self, Activity, StepState};

/// Builds the `TrainJobStatus`.
pub(super) fn show(job: &JobView<'_>) -> Map<String, Value> {
    let mut status = Map::new();
    insert_conditions(&mut status, job, condition);
    if !job.roles.is_empty() {
        let jobs: Vec<Value> = job.roles.iter().map(|counts| job_status(job, counts)).collect();
        status.insert("jobsStatus".into(), jobs.into());
    }
    if let Some(trainer) = job.progress.and_then(|json| serde_json::from_str::<Value>(json).ok()) {
        status.insert("trainerStatus".into(), trainer);
    }
    status
}

/// Converts a condition. Created, Running, Restarting and resumed jobs get none, because the SDK
/// reads any unknown condition as "Created".
fn condition(condition: &Condition) -> Option<Value> {
    let (kind, reason, message) = match condition.kind {
        ConditionType::Suspended if condition.status => {
            ("Suspended", "Suspended", condition.message.as_str())
        }
        ConditionType::Succeeded => {
            ("Complete", "AllJobsCompleted", "jobset completed successfully")
        }
        ConditionType::Failed if condition.overdue => {
            ("Failed", "DeadlineExceeded", condition.message.as_str())
        }
        ConditionType::Failed => ("Failed", "FailedJobs", condition.message.as_str()),
        ConditionType::Created
        | ConditionType::Running
        | ConditionType::Restarting
        | ConditionType::Suspended => return None,
    };
    Some(condition_json(kind, condition.status, reason, message, condition.transitioned))
}

/// Returns the status of a job of the runtime that is a role of the gang.
fn job_status(job: &JobView<'_>, counts: &RoleCounts) -> Value {
    let holds = |kind| job.conditions.holds(kind);
    let activity = if holds(ConditionType::Succeeded) || holds(ConditionType::Failed) {
        Activity::Ended
    } else if holds(ConditionType::Suspended) {
        Activity::Suspended
    } else {
        Activity::Live
    };

    let has_pods = counts.pending + counts.active > 0 && activity != Activity::Ended;
    let state = if counts.failed > 0 && holds(ConditionType::Failed) {
        StepState::Failed
    } else if counts.succeeded > 0 && !has_pods {
        StepState::Succeeded
    } else if counts.active > 0 && counts.pending + counts.failed == 0 {
        StepState::Ready
    } else {
        StepState::Active
    };
    steps::job_status(&counts.role.0, 1, state, activity)
}
