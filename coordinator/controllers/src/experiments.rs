//! The controller of experiments. It starts trials with suggested parameters until the goal is
//! reached, the budget is spent or the search ends.
//!
//! It reads only the trials that changed since the last reconcile, and counts the others by phase.

mod error;
mod history;
mod jobs;
mod observation;
mod pareto;
mod service;
mod status;
mod suggestion;
mod suspension;
mod trial;
mod warm_start;

use std::sync::Arc;

use muster_kinds::experiments::{
    EXPERIMENTS, ExperimentSpec, ExperimentStatus, ResumePolicy, TRIALS, TrialPhase, description,
};
use muster_kinds::template_copies::{
    MAX_ACTIVE_BYTES, MAX_COMMAND_BYTES, MAX_TOTAL_BYTES, describe_limit, max_copies,
};
use muster_kinds::{UnreadableStatus, nearest};
use muster_model::annotations::{ExperimentOptions, FOLDER, JobOptions};
use muster_model::curves::JobCurves;
use muster_model::{JobId, Millis, ObjectKey};
use muster_state::{Owned, State, Step};
use muster_tuning::Search;
use serde_json::Value;

use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::folder_owners::{DIGEST_PREFIX, digests_in};
use crate::trials::{metric_of, objective_curves};
use error::StartError;
pub use observation::WaitReasons;
use status::Tally;

/// The phase of an experiment that has ended.
const COMPLETED: &str = "Completed";
/// How long to wait before retrying when something is missing, such as a ConfigMap.
const RETRY_INTERVAL: Millis = Millis(2_000);
/// The maximum number of trials that one step creates, so that it fits into a log entry.
const MAX_TRIALS_PER_STEP: usize = 500;
/// How many trials of a search from the command line may lack the objective before that is noted.
const MAX_SILENT_TRIALS: usize = 3;

/// The controller of experiments.
#[derive(Debug, Clone, Default)]
pub struct Experiments {
    waits: Option<Arc<dyn WaitReasons>>,
}

impl Experiments {
    /// Creates a controller that reports why the jobs of trials are queued.
    pub fn with_waits(waits: Arc<dyn WaitReasons>) -> Self {
        Self { waits: Some(waits) }
    }

    /// Returns the folders in which unfinished experiments start their trials.
    pub fn folders(state: &State) -> impl Iterator<Item = String> {
        let experiments = state.objects_of(EXPERIMENTS);
        let unfinished = experiments
            .filter(|(_, object)| object.phase != COMPLETED && object.json.contains(FOLDER));
        unfinished.flat_map(|(key, experiment)| match experiment.manifest(key) {
            Ok(object) => {
                JobOptions::of(&object).sent_folder().map(str::to_owned).into_iter().collect()
            }
            // Any folder in its text may be in use.
            Err(_) => Vec::from_iter(
                digests_in(&experiment.json).iter().map(|it| format!("{DIGEST_PREFIX}{it}")),
            ),
        })
    }
}

/// An experiment during one reconcile.
struct Experiment<'v> {
    view: &'v View<'v>,
    /// The stored manifest.
    object: &'v Value,
    spec: &'v ExperimentSpec,
    waits: Option<&'v Arc<dyn WaitReasons>>,
}

impl Controller for Experiments {
    fn resource(&self) -> &'static str {
        EXPERIMENTS
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        if view.object.deleting.is_some() {
            return Ok(Outcome::finished());
        }
        let manifest = view.manifest()?;
        let spec = view.spec()?;
        Experiment { view, object: &manifest.0, spec: &spec, waits: self.waits.as_ref() }
            .reconcile()
    }
}

/// The change to the number of active trials that the spec calls for.
enum Scaling {
    /// This many more trials may start.
    Up(usize),
    /// This many trials exceed the parallelism.
    Down(usize),
}

fn scaling(spec: &ExperimentSpec, tally: &Tally) -> Scaling {
    let parallel = spec.parallel_trial_count as usize;
    if tally.active() > parallel {
        return Scaling::Down(tally.active() - parallel);
    }
    let remaining =
        spec.max_trial_count.map(|max| (max as usize).saturating_sub(tally.completed()));
    let wanted = remaining.map_or(parallel, |remaining| remaining.min(parallel));
    Scaling::Up(wanted.saturating_sub(tally.active()).min(MAX_TRIALS_PER_STEP))
}

impl Experiment<'_> {
    fn reconcile(&self) -> Result<Outcome, UnreadableStatus> {
        let now = self.view.now;
        let old: ExperimentStatus = self.view.status()?;
        let tally = Tally::of(self.view.owned);
        let mut status = old.clone();
        status.mark_created(now);

        let mut outcome = Outcome::default();
        let beaten = self.collect_results(&mut status, &tally)?;
        outcome.step.retire = self.jobs_of_beaten(&beaten);
        if status.first_failure.is_none() {
            status.first_failure = self.first_failure()?;
        }
        if status.is_completed() && self.can_resume(&status, &tally) {
            status.restart(now);
        }

        let was_completed = status.is_completed();
        if self.spec.terminate {
            self.stop_active_trials(&mut outcome.step);
            // A trial whose job has already ended may still be the best one.
            if !was_completed && tally.active() == 0 {
                status.stop(now);
            }
        } else if !was_completed {
            self.advance(&mut status, &tally, &mut outcome)?;
        }
        if !was_completed {
            self.collect_warnings(&mut status);
            outcome.step.events.extend(status::final_event(&status));
        }

        outcome.finished = status.is_completed();
        outcome.step.put.extend(self.suggestion(&status)?);
        let has_effects = outcome.step != Step::default();
        match status::write_due_at(&old, &status) {
            None if !has_effects => {}
            Some(due) if !has_effects && due > now => {
                outcome.wake = Some(outcome.wake.map_or(due, |wake| wake.min(due)));
            }
            _ => {
                outcome.step.status = status.write(now);
                let phase = if status.is_completed() { COMPLETED } else { "" };
                outcome.step.phase = phase.into();
            }
        }

        if let Some(at) = self.next_poll(&status) {
            outcome.wake_by(at);
        }
        Ok(outcome)
    }

    /// Ends, suspends, resumes or scales an experiment that has not ended.
    fn advance(
        &self,
        status: &mut ExperimentStatus,
        tally: &Tally,
        outcome: &mut Outcome,
    ) -> Result<(), UnreadableStatus> {
        let was_suspended = status.has_suspension();
        self.complete_if_done(status, tally)?;
        if status.is_completed() {
            // Nothing would resume a suspended trial.
            if was_suspended || ExperimentOptions::of(self.object).stop_at_goal {
                self.stop_active_trials(&mut outcome.step);
            }
            return Ok(());
        }

        if self.spec.suspend {
            self.suspend(status, &mut outcome.step);
            return Ok(());
        }
        if was_suspended {
            self.resume(status, &mut outcome.step);
        }
        if status.is_suspended() {
            return Ok(());
        }
        self.scale(status, tally, outcome)
    }

    /// Returns whether an experiment that ran out of trials has been given a larger budget.
    fn can_resume(&self, status: &ExperimentStatus, tally: &Tally) -> bool {
        let has_more = self.spec.max_trial_count.is_none_or(|max| max as usize > tally.total());
        let may_resume = self.spec.resume_policy != ResumePolicy::Never && !self.spec.terminate;
        may_resume && status.has_used_up_trials() && has_more
    }

    /// Ends the experiment if it reached its goal, its failure limit or its budget.
    fn complete_if_done(
        &self,
        status: &mut ExperimentStatus,
        tally: &Tally,
    ) -> Result<(), UnreadableStatus> {
        let now = self.view.now;
        let failed = tally.failed + tally.unavailable;
        // If the budget was lowered, the trials that have started still run to their end.
        let is_used_up = tally.active() == 0
            && self.spec.max_trial_count.is_some_and(|max| tally.completed() >= max as usize);
        let is_reached = status.best().is_some_and(|best| self.spec.objective.is_reached(best));
        if is_reached {
            let message = "Experiment has succeeded because Objective goal has reached";
            status.succeed("ExperimentGoalReached", message, now);
        } else if failed > 0
            && self.spec.max_failed_trial_count.is_some_and(|max| failed >= max as usize)
        {
            let mut message =
                "Experiment has failed because max failed count has reached".to_owned();
            if let Some(last) = self.last_failure()? {
                message += &format!(". The last: {last}");
            }
            status.fail(&message, now);
        } else if is_used_up {
            let message = "Experiment has succeeded because max trial count has reached";
            self.finish(status, "ExperimentMaxTrialsReached", message)?;
        } else if tally.active() == 0 && self.has_misspelled_objective() {
            let metric = &self.spec.objective.objective_metric_name;
            let message = format!(
                "Experiment has failed because {} trials have succeeded without ever reporting \
                 {metric}, so no more were started. The last: {}",
                tally.unavailable,
                self.last_failure()?.unwrap_or_default()
            );
            status.fail(&message, now);
        }
        Ok(())
    }

    /// Whether the trials of a search from the command line report a name like the objective's in
    /// its place. The trials that are running may still prove otherwise.
    fn has_misspelled_objective(&self) -> bool {
        let objective = &self.spec.objective.objective_metric_name;
        self.lacks_objective(|curves| {
            nearest(objective, curves.iter().map(|(name, _)| name)).is_some()
        })
    }

    /// Whether no trial has reported the objective, although several have succeeded with curves
    /// that `counts` accepts.
    fn lacks_objective(&self, counts: impl Fn(&JobCurves) -> bool) -> bool {
        let name = &self.spec.objective.objective_metric_name;
        let has_reported = |key: &ObjectKey| {
            let trial = self.view.state.tables().objects.get(key);
            trial.and_then(|trial| metric_of(self.view, &trial.uid, name)).is_some()
        };
        let phases = [
            TrialPhase::Succeeded,
            TrialPhase::EarlyStopped,
            TrialPhase::Running,
            TrialPhase::MetricsUnavailable,
            TrialPhase::Failed,
            TrialPhase::Killed,
        ];
        let mut silent = self.trials_in(TrialPhase::MetricsUnavailable).filter(|key| {
            let trial = self.view.state.tables().objects.get(key);
            let curves = trial.and_then(|trial| objective_curves(self.view, &trial.uid));
            curves.is_some_and(&counts)
        });
        self.trials_in(TrialPhase::MetricsUnavailable).nth(MAX_SILENT_TRIALS - 1).is_some()
            && !phases.into_iter().flat_map(|phase| self.trials_in(phase)).any(has_reported)
            && silent.nth(MAX_SILENT_TRIALS - 1).is_some()
    }

    /// Ends an experiment that has no more trials to run. It succeeds only if it has a result.
    fn finish(
        &self,
        status: &mut ExperimentStatus,
        reason: &str,
        message: &str,
    ) -> Result<(), UnreadableStatus> {
        if status.best_trial().is_some() {
            status.succeed(reason, message, self.view.now);
            return Ok(());
        }
        let metric = &self.spec.objective.objective_metric_name;
        let mut message =
            format!("Experiment has failed because no trial has a result for {metric}");
        let last = match self.trials_in(TrialPhase::Succeeded).next_back() {
            // Without a best trial, one that has succeeded has no result either, and says why.
            Some(trial) => self.message_of(trial, TrialPhase::Succeeded)?,
            None => self.last_failure()?,
        };
        if let Some(last) = last {
            message += &format!(". The last: {last}");
        }
        status.fail(&message, self.view.now);
        Ok(())
    }

    /// Starts or deletes trials to match the parallelism.
    fn scale(
        &self,
        status: &mut ExperimentStatus,
        tally: &Tally,
        outcome: &mut Outcome,
    ) -> Result<(), UnreadableStatus> {
        let now = self.view.now;
        let count = match scaling(self.spec, tally) {
            Scaling::Down(count) => {
                self.remove_newest_trials(count, &mut outcome.step);
                status.mark_running(None, now);
                return Ok(());
            }
            Scaling::Up(_) if self.has_misspelled_objective() => 0,
            Scaling::Up(count) => count,
        };

        let mut wait_reason = self.refusal_message()?;
        let bytes = if count > 0 { self.template_bytes() } else { 0 };
        let total_room = max_copies(MAX_TOTAL_BYTES, bytes).saturating_sub(tally.total());
        if total_room == 0 && tally.active() == 0 {
            let reason = describe_limit(MAX_TOTAL_BYTES, bytes, "trials");
            status.fail(&format!("Experiment has failed because {reason}"), now);
            return Ok(());
        }

        let active_room = max_copies(MAX_ACTIVE_BYTES, bytes).saturating_sub(tally.active());
        if active_room == 0 && wait_reason.is_none() {
            wait_reason = Some(describe_limit(MAX_ACTIVE_BYTES, bytes, "parallel trials"));
        }

        let count =
            count.min(total_room).min(active_room).min(max_copies(MAX_COMMAND_BYTES, bytes));
        if count > 0 {
            match self.new_trials(status, count) {
                Ok(started) => {
                    let is_exhausted =
                        started.is_over && started.trials.is_empty() && tally.active() == 0;
                    status.count_started(started.trials.len());
                    status.save_settings(started.settings);
                    if !started.trials.is_empty() {
                        outcome.step.retire.extend(self.jobs_of_ancestors(status)?);
                    }
                    outcome.step.put = started.trials;
                    if is_exhausted {
                        let message = "Experiment has succeeded because suggestion service has \
                            reached the end";
                        return self.finish(status, "ExperimentSuggestionEndReached", message);
                    }
                }
                Err(StartError::Unanswered(question)) => {
                    outcome.questions.push(question);
                    // Keep the current message until the answer arrives.
                    if status.is_running() {
                        return Ok(());
                    }
                }
                Err(StartError::Unreadable(error)) => return Err(error),
                Err(error) if error.is_permanent() => {
                    status.fail(&format!("Experiment has failed: {error}"), now);
                    return Ok(());
                }
                Err(error) => {
                    wait_reason = Some(error.to_string());
                    outcome.wake = Some(now.plus(RETRY_INTERVAL));
                }
            }
        }

        let wait_reason = wait_reason.or_else(|| self.queue_reason(status));
        status.mark_running(wait_reason.as_deref(), now);
        Ok(())
    }

    /// Returns why a trial has no job yet, if its job was refused.
    fn refusal_message(&self) -> Result<Option<String>, UnreadableStatus> {
        let Some(trial) = self.trials_in(TrialPhase::Refused).next() else { return Ok(None) };
        self.message_of(trial, TrialPhase::Running)
    }

    fn first_failure(&self) -> Result<Option<String>, UnreadableStatus> {
        for phase in [TrialPhase::Failed, TrialPhase::MetricsUnavailable] {
            if let Some(trial) = self.trials_in(phase).next() {
                return self.message_of(trial, phase);
            }
        }
        Ok(None)
    }

    fn last_failure(&self) -> Result<Option<String>, UnreadableStatus> {
        let failed = [TrialPhase::Failed, TrialPhase::MetricsUnavailable].map(|phase| {
            let last = self.trials_in(phase).next_back()?;
            Some((self.view.state.tables().objects.version(last)?, last, phase))
        });
        let Some((_, trial, phase)) = failed.into_iter().flatten().max() else { return Ok(None) };
        self.message_of(trial, phase)
    }

    /// Returns the message of a trial's condition for a phase, prefixed with the name of the trial.
    fn message_of(
        &self,
        trial: &ObjectKey,
        phase: TrialPhase,
    ) -> Result<Option<String>, UnreadableStatus> {
        let status = trial::status(self.view, trial)?;
        let condition = phase.condition().and_then(|kind| status.conditions.get(kind));
        Ok(condition.map(|condition| format!("{}: {}", trial.name, condition.message)))
    }

    fn trials_in(&self, phase: TrialPhase) -> impl DoubleEndedIterator<Item = &ObjectKey> {
        let owned = self.view.owned.into_iter();
        owned.flat_map(move |owned| {
            owned.objects_since(TRIALS, phase.as_str(), muster_state::Index(0))
        })
    }

    /// Deletes the newest active trials. One with a private workspace is killed instead, so that
    /// its files stay.
    fn remove_newest_trials(&self, count: usize, step: &mut Step) {
        let active = Tally::ACTIVE.into_iter().flat_map(|phase| self.trials_in(phase));
        let uid = |key: &ObjectKey| {
            self.view.state.tables().objects.get(key).map(|trial| trial.uid.clone())
        };
        // A trial's uid begins with its number.
        let mut active: Vec<_> = active.map(|key| (uid(key), key)).collect();
        active.sort();

        let state = self.view.state;
        for (uid, key) in active.into_iter().rev().take(count) {
            let job = uid.and_then(|uid| match state.owned(&uid).next()? {
                Owned::Job(id) => state.job(id),
                Owned::Object(_) => None,
            });
            match job.filter(|job| job.has_private_workspace()) {
                Some(job) => {
                    step.retire.extend(crate::trials::is_kept(state, job.id).then_some(job.id))
                }
                None => step.delete.push(Owned::Object(key.clone())),
            }
        }
    }

    /// Stops the jobs of the active trials, and deletes the trials that have no job yet. A job that
    /// has ended is left alone, because its trial has yet to read the result.
    fn stop_active_trials(&self, step: &mut Step) {
        step.retire.extend(self.unfinished_jobs());
        for phase in [TrialPhase::New, TrialPhase::Refused] {
            step.delete.extend(self.trials_in(phase).cloned().map(Owned::Object));
        }
    }

    /// Returns the jobs of the running trials that have not ended and are not being deleted.
    fn unfinished_jobs(&self) -> impl Iterator<Item = JobId> {
        let state = self.view.state;
        self.trials_in(TrialPhase::Running).filter_map(move |key| {
            let trial = state.tables().objects.get(key)?;
            let Owned::Job(id) = state.owned(&trial.uid).next()? else { return None };
            let has_ended = state.status(id)?.phase.is_final();
            (!has_ended && state.job(id)?.deleting.is_none()).then_some(id)
        })
    }

    /// Returns the built-in search algorithm that the spec describes.
    fn search(&self) -> Result<Search, StartError> {
        Search::new(&description(&self.object["spec"])).map_err(StartError::InvalidSearch)
    }
}
