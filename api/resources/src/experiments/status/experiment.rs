//! The status of an experiment.

use muster_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::{ConditionType, Conditions, Observed};
use crate::experiments::{Assignment, Setting};
use crate::parse::rfc3339::rfc3339;
use crate::status::ResourceStatus;

/// The reason of the last condition of an experiment that was stopped.
const STOPPED_REASON: &str = "ExperimentStopped";

/// The status as clients read it, except for the lists of trials, which are added when it is shown.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExperimentStatus {
    pub start_time: Option<String>,
    pub completion_time: Option<String>,
    pub conditions: Conditions,
    /// Why a running experiment cannot start trials at the moment. Katib has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The first trial that ended without a result, and why. Katib has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_failure: Option<String>,
    /// The warnings of the trials' jobs. Katib has no such field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    pub current_optimal_trial: Optimal,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pareto_front: Vec<ParetoTrial>,
    #[serde(flatten)]
    pub counts: Counts,
    pub memory: Memory,
}

/// The trial counts. A count of 0 is omitted.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Counts {
    #[serde(skip_serializing_if = "is_zero")]
    pub trials: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_succeeded: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_failed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_killed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_pending: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_running: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trials_early_stopped: usize,
    #[serde(skip_serializing_if = "is_zero")]
    pub trial_metrics_unavailable: usize,
}

impl Counts {
    /// Returns the number of trials that have ended.
    pub fn ended(&self) -> usize {
        self.trials.saturating_sub(self.trials_pending + self.trials_running)
    }
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// The best trial so far.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Optimal {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub best_trial_name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parameter_assignments: Vec<Assignment>,
    pub observation: BestObservation,
}

/// The metrics of the best trial.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BestObservation {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<Observed>,
}

/// The controller's own bookkeeping. Clients do not see it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// The log index up to which results have been collected.
    pub seen: u64,
    /// The time of the last status update.
    #[serde(rename = "told")]
    pub written_at: Timestamp,
    /// The number of trials ever started.
    pub started: u64,
    /// The objective value of the best trial.
    pub best: Option<f64>,
    /// The algorithm settings to send back to the suggestion service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub settings: Vec<Setting>,
}

/// A trial on the Pareto front.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ParetoTrial {
    pub trial_name: String,
    pub parameter_assignments: Vec<Assignment>,
    pub objectives: Vec<Assignment>,
}

impl ResourceStatus for ExperimentStatus {}

impl ExperimentStatus {
    /// Records the time of the update and returns the status as JSON.
    pub fn write(&mut self, now: Timestamp) -> Option<String> {
        self.memory.written_at = now;
        serde_json::to_string(self).ok()
    }

    /// Sets the start time and the `Created` condition.
    pub fn mark_created(&mut self, now: Timestamp) {
        self.start_time.get_or_insert_with(|| rfc3339(now));
        self.conditions.set(
            ConditionType::Created,
            true,
            ("ExperimentCreated", "Experiment is created"),
            now,
        );
    }

    /// Sets the `Running` condition, with the reason for waiting if there is one.
    pub fn mark_running(&mut self, wait_reason: Option<&str>, now: Timestamp) {
        let message = match wait_reason {
            None => "Experiment is running".to_owned(),
            Some(reason) => format!("Experiment is running, and waits: {reason}"),
        };
        self.conditions.set(ConditionType::Running, true, ("ExperimentRunning", &message), now);
        self.waiting_for = wait_reason.map(str::to_owned);
    }

    /// Sets the `Suspended` condition, with the reason why it cannot resume if there is one.
    pub fn mark_suspended(&mut self, wait_reason: Option<&str>, now: Timestamp) {
        let message = match wait_reason {
            None => "Experiment is suspended".to_owned(),
            Some(reason) => format!("Experiment is suspended, and waits: {reason}"),
        };
        self.conditions.set_not_running("Experiment", now);
        self.conditions.set(ConditionType::Suspended, true, ("ExperimentSuspended", &message), now);
        self.waiting_for = wait_reason.map(str::to_owned);
    }

    /// Records that the experiment should be suspended, but that a trial runs on.
    pub fn mark_not_suspended(&mut self, obstacle: &str, now: Timestamp) {
        if self.is_suspended() || !self.has_suspension() {
            // `Running` has to be added again, because the last condition gives the state.
            self.conditions.remove(ConditionType::Running);
        }
        self.conditions.set(ConditionType::Suspended, false, ("TrialNotSuspended", obstacle), now);
        self.mark_running(Some(obstacle), now);
    }

    /// Whether the controller has acted on `spec.suspend`, even if a trial runs on.
    pub fn has_suspension(&self) -> bool {
        self.conditions.get(ConditionType::Suspended).is_some()
    }

    /// Ends an experiment that a user has stopped. It succeeds only if it has a result.
    pub fn stop(&mut self, now: Timestamp) {
        let (kind, message) = if self.best_trial().is_some() {
            (ConditionType::Succeeded, "Experiment was stopped, and keeps the results so far")
        } else {
            (ConditionType::Failed, "Experiment was stopped before any trial had a result")
        };
        self.end(kind, (STOPPED_REASON, message), now);
    }

    fn end(&mut self, kind: ConditionType, reason_and_message: (&str, &str), now: Timestamp) {
        self.conditions.set_not_running("Experiment", now);
        self.conditions.remove(ConditionType::Suspended);
        self.waiting_for = None;
        self.conditions.set(kind, true, reason_and_message, now);
        self.completion_time = Some(rfc3339(now));
    }

    /// Ends the experiment with success.
    pub fn succeed(&mut self, reason: &str, message: &str, now: Timestamp) {
        self.end(ConditionType::Succeeded, (reason, message), now);
    }

    /// Ends the experiment with a failure.
    pub fn fail(&mut self, message: &str, now: Timestamp) {
        self.end(ConditionType::Failed, ("ExperimentFailed", message), now);
    }

    /// Reopens an experiment that has ended.
    pub fn restart(&mut self, now: Timestamp) {
        self.conditions.remove(ConditionType::Succeeded);
        self.conditions.remove(ConditionType::Failed);
        let reason_and_message = ("ExperimentRestarting", "Experiment is restarted");
        self.conditions.set(ConditionType::Restarting, true, reason_and_message, now);
        self.completion_time = None;
    }

    /// Whether the experiment is running.
    pub fn is_running(&self) -> bool {
        self.conditions.is_true(ConditionType::Running)
    }

    /// Whether the experiment is suspended, or some of its trials have not resumed yet.
    pub fn is_suspended(&self) -> bool {
        self.conditions.is_true(ConditionType::Suspended)
    }

    /// Whether the experiment has ended because a user stopped it.
    pub fn was_stopped(&self) -> bool {
        self.conditions.end().is_some_and(|condition| condition.reason == STOPPED_REASON)
    }

    /// Whether the experiment has succeeded or failed.
    pub fn is_completed(&self) -> bool {
        self.conditions.is_true(ConditionType::Succeeded)
            || self.conditions.is_true(ConditionType::Failed)
    }

    /// Whether the experiment has succeeded.
    pub fn has_succeeded(&self) -> bool {
        self.conditions.is_true(ConditionType::Succeeded)
    }

    /// Returns why the experiment has failed, if it has.
    pub fn failure(&self) -> Option<&str> {
        let failed = self.conditions.get(ConditionType::Failed)?;
        self.conditions.is_true(ConditionType::Failed).then_some(&*failed.message)
    }

    /// Whether the experiment has ended because it reached `maxTrialCount`.
    pub fn has_used_up_trials(&self) -> bool {
        let succeeded = self.conditions.get(ConditionType::Succeeded);
        succeeded.is_some_and(|condition| condition.reason == "ExperimentMaxTrialsReached")
    }

    /// Saves the algorithm settings that a suggestion service returned, if any.
    pub fn save_settings(&mut self, settings: Vec<Setting>) {
        if !settings.is_empty() {
            self.memory.settings = settings;
        }
    }

    /// Returns the objective value of the best trial.
    pub fn best(&self) -> Option<f64> {
        self.memory.best
    }

    /// Returns the name of the best trial.
    pub fn best_trial(&self) -> Option<&str> {
        Some(self.current_optimal_trial.best_trial_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the number of trials ever started.
    pub fn trials_started(&self) -> u64 {
        self.memory.started
    }

    /// Adds to the number of trials ever started.
    pub fn count_started(&mut self, more: usize) {
        self.memory.started += more as u64;
    }
}
