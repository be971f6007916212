//! Counts the trials of an experiment and collects their results into its status.

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::{
    BestObservation, ConditionType, Counts, ExperimentStatus, Optimal, TRIALS, TrialPhase,
};
use muster_model::{Millis, Severity, Timestamp};
use muster_state::{Index, Notice, OwnedIndex};

use super::{Experiment, trial};

/// The minimum time between status updates that change only the trial counts.
const COUNT_UPDATE_INTERVAL: Millis = Millis(200);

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
    pub(super) const ACTIVE: [TrialPhase; 3] =
        [TrialPhase::New, TrialPhase::Refused, TrialPhase::Running];

    pub(super) fn of(owned: Option<&OwnedIndex>) -> Self {
        let count = |phase: TrialPhase| {
            owned.map_or(0, |owned| owned.count_objects(TRIALS, phase.as_str()))
        };
        Self {
            pending: count(TrialPhase::New) + count(TrialPhase::Refused),
            running: count(TrialPhase::Running),
            succeeded: count(TrialPhase::Succeeded),
            failed: count(TrialPhase::Failed),
            killed: count(TrialPhase::Killed),
            stopped: count(TrialPhase::EarlyStopped),
            unavailable: count(TrialPhase::MetricsUnavailable),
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

/// Returns when to write the status, or `None` if it is unchanged. A change of only the counts is
/// delayed, because more such changes usually follow.
pub(super) fn write_due_at(old: &ExperimentStatus, new: &ExperimentStatus) -> Option<Timestamp> {
    let mut compared = new.clone();
    compared.memory.seen = old.memory.seen;
    if compared == *old {
        return None;
    }

    compared.counts = old.counts;
    if compared == *old && !new.is_completed() {
        Some(old.memory.written_at.plus(COUNT_UPDATE_INTERVAL))
    } else {
        Some(Timestamp::default())
    }
}

/// Returns the event for the end of the experiment, if it has ended.
pub(super) fn final_event(status: &ExperimentStatus) -> Option<Notice> {
    let end = status.conditions.end()?;
    let severity = if status.has_succeeded() { Severity::Normal } else { Severity::Warning };
    Some(Notice { severity, reason: end.reason.as_str().into(), message: end.message.clone() })
}

impl Experiment<'_> {
    /// Counts the trials, and compares those that ended since the last reconcile with the best one.
    /// Returns the names of the trials that lost.
    pub(super) fn collect_results(
        &self,
        status: &mut ExperimentStatus,
        tally: &Tally,
    ) -> Result<Vec<String>, UnreadableStatus> {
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

        let seen = Index(status.memory.seen);
        let objects = &self.view.state.tables().objects;
        let ended =
            [TrialPhase::Succeeded, TrialPhase::EarlyStopped].into_iter().flat_map(|phase| {
                self.view
                    .owned
                    .into_iter()
                    .flat_map(move |owned| owned.objects_since(TRIALS, phase.as_str(), seen))
            });

        let mut ended: Vec<_> = ended.map(|key| (objects.version(key), key)).collect();
        // Among equal results, the one that ended first wins.
        ended.sort();
        let mut compared: Vec<String> = ended.iter().map(|(_, key)| key.name.clone()).collect();
        compared.extend(status.best_trial().map(str::to_owned));

        for (_, key) in ended {
            self.update_front(&mut status.pareto_front, key)?;
            let trial = trial::status(self.view, key)?;
            let Some(observation) = trial.observation else { continue };
            let objective = &self.spec.objective;
            if status.first_failure.is_none()
                && trial.conditions.is_true(ConditionType::Succeeded)
                && !observation.has_result(objective)
            {
                status.first_failure = self.message_of(key, TrialPhase::Succeeded)?;
            }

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
                    parameter_assignments: trial::assignments(self.view, key)?,
                    observation: BestObservation { metrics: observation.metrics },
                };
            }
        }

        status.memory.seen = self.view.state.applied().0;
        compared.retain(|name| status.best_trial() != Some(name.as_str()));
        Ok(compared)
    }
}
