//! The status of an experiment.

use muster_kinds::experiments::{Assignment, Setting};
use muster_kinds::rfc3339;
use muster_model::{Millis, Severity, Timestamp};
use muster_state::{Index, Notice, OwnedIndex};
use serde::{Deserialize, Serialize};

use super::Experiment;
use super::pareto::ParetoTrial;
use super::trial;
use crate::conditions::Conditions;
use crate::trials::{Observed, TRIALS, phase};

/// The minimum time between status updates that change only the trial counts.
const COUNT_UPDATE_INTERVAL: Millis = Millis(200);

/// The status as clients read it, except for the lists of trials, which are added when it is shown.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ExperimentStatus {
    start_time: Option<String>,
    completion_time: Option<String>,
    conditions: Conditions,
    /// Why a running experiment cannot start trials at the moment. Katib has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_for: Option<String>,
    /// The first trial that ended without a result, and why. Katib has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_failure: Option<String>,
    current_optimal_trial: Optimal,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pareto_front: Vec<ParetoTrial>,
    #[serde(flatten)]
    counts: Counts,
    memory: Memory,
}

/// The trial counts. A count of 0 is omitted.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Counts {
    #[serde(skip_serializing_if = "is_zero")]
    trials: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_succeeded: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_failed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_killed: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_pending: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_running: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trials_early_stopped: usize,
    #[serde(skip_serializing_if = "is_zero")]
    trial_metrics_unavailable: usize,
}

fn is_zero(count: &usize) -> bool {
    *count == 0
}

/// The best trial so far.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Optimal {
    #[serde(skip_serializing_if = "String::is_empty")]
    best_trial_name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    parameter_assignments: Vec<Assignment>,
    observation: BestObservation,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct BestObservation {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    metrics: Vec<Observed>,
}

/// The controller's own bookkeeping.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
struct Memory {
    /// The log index up to which results have been collected.
    seen: u64,
    /// The time of the last status update.
    #[serde(rename = "told")]
    written_at: Timestamp,
    /// The number of trials ever started.
    started: u64,
    /// The objective value of the best trial.
    best: Option<f64>,
    /// The algorithm settings to send back to the suggestion service.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    settings: Vec<Setting>,
}

/// The number of trials in each phase.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tally {
    pending: usize,
    running: usize,
    succeeded: usize,
    pub(super) failed: usize,
    killed: usize,
    stopped: usize,
    pub(super) unavailable: usize,
}

impl Tally {
    /// The phases of trials that have not ended.
    pub(super) const ACTIVE: [&str; 3] = [phase::NEW, phase::REFUSED, phase::RUNNING];

    pub(super) fn of(owned: Option<&OwnedIndex>) -> Self {
        let count = |phase| owned.map_or(0, |owned| owned.count_objects(TRIALS, phase));
        Self {
            pending: count(phase::NEW) + count(phase::REFUSED),
            running: count(phase::RUNNING),
            succeeded: count(phase::SUCCEEDED),
            failed: count(phase::FAILED),
            killed: count(phase::KILLED),
            stopped: count(phase::EARLY_STOPPED),
            unavailable: count(phase::UNAVAILABLE),
        }
    }

    pub(super) fn active(&self) -> usize {
        self.pending + self.running
    }

    pub(super) fn completed(&self) -> usize {
        self.succeeded + self.failed + self.killed + self.stopped + self.unavailable
    }

    pub(super) fn total(&self) -> usize {
        self.active() + self.completed()
    }
}

impl ExperimentStatus {
    pub(super) fn read(text: Option<&str>) -> Self {
        // The controller reports a status that does not parse.
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Returns the log index up to which the results of trials have been collected.
    pub(super) fn seen(&self) -> Index {
        Index(self.memory.seen)
    }

    /// Returns when to write the status, or `None` if it is unchanged. A change of only the counts
    /// is delayed, because more such changes usually follow.
    pub(super) fn write_due_at(&self, old: &Self) -> Option<Timestamp> {
        let same = Self {
            memory: Memory { seen: old.memory.seen, ..self.memory.clone() },
            ..self.clone()
        };
        let counts_same = Self { counts: old.counts, ..same.clone() };
        match (same == *old, counts_same == *old) {
            (true, _) => None,
            (false, true) if !self.is_completed() => {
                Some(old.memory.written_at.plus(COUNT_UPDATE_INTERVAL))
            }
            (false, _) => Some(Timestamp::default()),
        }
    }

    /// Records the time of the update and returns the status as JSON.
    pub(super) fn write(&mut self, now: Timestamp) -> Option<String> {
        self.memory.written_at = now;
        serde_json::to_string(self).ok()
    }

    pub(super) fn mark_created(&mut self, now: Timestamp) {
        self.start_time.get_or_insert_with(|| rfc3339(now));
        self.conditions.set("Created", true, ("ExperimentCreated", "Experiment is created"), now);
    }

    /// Sets the `Running` condition, with the reason for waiting if there is one.
    pub(super) fn mark_running(&mut self, wait_reason: Option<&str>, now: Timestamp) {
        let message = match wait_reason {
            None => "Experiment is running".to_owned(),
            Some(reason) => format!("Experiment is running, and waits: {reason}"),
        };
        self.conditions.set("Running", true, ("ExperimentRunning", &message), now);
        self.waiting_for = wait_reason.map(str::to_owned);
    }

    fn end(&mut self, kind: &str, reason_and_message: (&str, &str), now: Timestamp) {
        self.conditions.set_false("Running", now);
        self.waiting_for = None;
        self.conditions.set(kind, true, reason_and_message, now);
        self.completion_time = Some(rfc3339(now));
    }

    pub(super) fn succeed(&mut self, reason: &str, message: &str, now: Timestamp) {
        self.end("Succeeded", (reason, message), now);
    }

    pub(super) fn fail(&mut self, message: &str, now: Timestamp) {
        self.end("Failed", ("ExperimentFailed", message), now);
    }

    pub(super) fn restart(&mut self, now: Timestamp) {
        self.conditions.remove("Succeeded");
        self.conditions.remove("Failed");
        let reason_and_message = ("ExperimentRestarting", "Experiment is restarted");
        self.conditions.set("Restarting", true, reason_and_message, now);
        self.completion_time = None;
    }

    pub(super) fn is_running(&self) -> bool {
        self.conditions.is_true("Running")
    }

    pub(super) fn is_completed(&self) -> bool {
        self.conditions.is_true("Succeeded") || self.conditions.is_true("Failed")
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.conditions.is_true("Succeeded")
    }

    pub(super) fn has_used_up_trials(&self) -> bool {
        let succeeded = self.conditions.get("Succeeded");
        succeeded.is_some_and(|condition| condition.reason == "ExperimentMaxTrialsReached")
    }

    /// Saves the algorithm settings that a suggestion service returned, if any.
    pub(super) fn save_settings(&mut self, settings: Vec<Setting>) {
        if !settings.is_empty() {
            self.memory.settings = settings;
        }
    }

    /// Returns the objective value of the best trial.
    pub(super) fn best(&self) -> Option<f64> {
        self.memory.best
    }

    /// Returns the name of the best trial.
    pub(super) fn best_trial(&self) -> Option<&str> {
        Some(self.current_optimal_trial.best_trial_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns the event for the end of the experiment, if it has ended.
    pub(super) fn final_event(&self) -> Option<Notice> {
        let kinds = [("Succeeded", Severity::Normal), ("Failed", Severity::Warning)];
        let (kind, severity) = kinds.into_iter().find(|(kind, _)| self.conditions.is_true(kind))?;
        let condition = self.conditions.get(kind)?;
        let reason = condition.reason.as_str().into();
        let message = condition.message.clone();
        Some(Notice { severity, reason, message })
    }

    /// Returns the number of trials ever started.
    pub(super) fn trials_started(&self) -> u64 {
        self.memory.started
    }

    pub(super) fn count_started(&mut self, more: usize) {
        self.memory.started += more as u64;
    }
}

impl Experiment<'_> {
    /// Counts the trials, and compares those that ended since the last reconcile with the best one.
    /// Returns the names of the trials that lost.
    pub(super) fn collect_results(
        &self,
        status: &mut ExperimentStatus,
        tally: &Tally,
    ) -> Vec<String> {
        status.counts = Counts {
            trials: tally.total(),
            trials_succeeded: tally.succeeded,
            trials_failed: tally.failed,
            trials_killed: tally.killed,
            trials_pending: tally.pending,
            trials_running: tally.running,
            trials_early_stopped: tally.stopped,
            trial_metrics_unavailable: tally.unavailable,
        };

        let best = &status.current_optimal_trial.best_trial_name;
        let is_gone = |name: &String| {
            !name.is_empty()
                && self.view.state.tables().objects.get(&self.trial_key(name)).is_none()
        };
        if is_gone(best) || status.pareto_front.iter().any(|member| is_gone(&member.trial_name)) {
            // The best trial, or one on the front, was deleted: recompute both from all trials.
            status.current_optimal_trial = Optimal::default();
            status.pareto_front.clear();
            (status.memory.best, status.memory.seen) = (None, 0);
        }

        let seen = status.seen();
        let objects = &self.view.state.tables().objects;
        let ended = [phase::SUCCEEDED, phase::EARLY_STOPPED].into_iter().flat_map(|phase| {
            self.view
                .owned
                .into_iter()
                .flat_map(move |owned| owned.objects_since(TRIALS, phase, seen))
        });

        let mut ended: Vec<_> = ended.map(|key| (objects.version(key), key)).collect();
        // Among equal results, the one that ended first wins.
        ended.sort();
        let mut compared: Vec<String> = ended.iter().map(|(_, key)| key.name.clone()).collect();
        compared.extend(status.best_trial().map(str::to_owned));

        for (_, key) in ended {
            self.update_front(&mut status.pareto_front, key);
            let observation = trial::status(self.view, key).and_then(|status| status.observation);
            let Some(observation) = observation else { continue };
            let objective = &self.spec.objective;
            let value = observation.value(objective);
            let is_best = match value {
                Some(value) => {
                    status.memory.best.is_none_or(|best| objective.is_better(value, best))
                }
                // Texts, such as the architecture that `darts` has found, cannot be compared.
                None => observation.has_result(objective) && status.best_trial().is_none(),
            };

            if is_best {
                status.memory.best = value;
                status.current_optimal_trial = Optimal {
                    best_trial_name: key.name.clone(),
                    parameter_assignments: trial::assignments(self.view, key),
                    observation: BestObservation { metrics: observation.metrics },
                };
            }
        }

        status.memory.seen = self.view.state.applied().0;
        compared.retain(|name| status.best_trial() != Some(name.as_str()));
        compared
    }
}
