//! An experiment starts trials with suggested parameters until its goal, its budget or the end of the search is reached.
//!
//! It looks at those trials that have changed since it looked last, and counts the others by their phase.

mod asked;
mod earlier;
mod error;
mod front;
mod history;
mod status;
mod suggestion;
mod trial;

use muster_kinds::experiment::{EXPERIMENTS, ExperimentSpec, ResumePolicy, description};
use muster_model::annotations::{ExperimentOptions, FOLDER, JobOptions};
use muster_model::{Millis, ObjectKey};
use muster_state::{Owned, State, Step};
use muster_tuning::Search;
use serde_json::Value;

use crate::controller::{Controller, Outcome, View};
use crate::trials::{TRIALS, phase};
use error::StartError;
use status::{ExperimentStatus, Tally};

/// The phase of those that have ended.
const COMPLETED: &str = "Completed";
/// When to look again for something that somebody still has to make, such as a ConfigMap.
const SOON: Millis = Millis(2_000);
/// The most trials that begin with one step, so that it fits into an entry.
const TOGETHER: usize = 500;

/// See the module.
#[derive(Debug)]
pub struct Experiments;

impl Experiments {
    /// The folders that experiments start their trials in, unless they have ended.
    pub fn folders(state: &State) -> impl Iterator<Item = String> {
        let all = state.objects_of(EXPERIMENTS);
        let open = all.filter(|(_, one)| one.phase != COMPLETED && one.json.contains(FOLDER));
        open.filter_map(|(_, experiment)| {
            let object: Value = serde_json::from_str(&experiment.json).ok()?;
            Some(JobOptions::of(&object).sent_folder()?.to_owned())
        })
    }
}

/// An experiment with what it means.
struct Experiment<'v> {
    view: &'v View<'v>,
    /// As it is stored.
    object: &'v Value,
    spec: &'v ExperimentSpec,
}

impl Controller for Experiments {
    fn resource(&self) -> &'static str {
        EXPERIMENTS
    }

    fn reconcile(&self, view: &View<'_>) -> Outcome {
        match (view.manifest(), view.spec()) {
            (Some(manifest), Some(spec)) if view.object.deleting.is_none() => {
                Experiment { view, object: &manifest.0, spec: &spec }.reconcile()
            }
            _ => Outcome::finished(),
        }
    }
}

/// What is to be done about the number of trials that are on their way.
enum Need {
    /// So many more can begin.
    More(usize),
    /// So many are too much.
    Less(usize),
}

fn need(spec: &ExperimentSpec, tally: &Tally) -> Need {
    let parallel = spec.parallel_trial_count as usize;
    if tally.active() > parallel {
        return Need::Less(tally.active() - parallel);
    }
    let left = spec.max_trial_count.map(|most| (most as usize).saturating_sub(tally.completed()));
    let wanted = left.map_or(parallel, |left| left.min(parallel));
    Need::More(wanted.saturating_sub(tally.active()).min(TOGETHER))
}

impl Experiment<'_> {
    fn reconcile(&self) -> Outcome {
        let now = self.view.now;
        let old = ExperimentStatus::read(self.view.object.status.as_deref());
        let tally = Tally::of(self.view.owned);
        let mut status = old.clone();
        status.begin(now);
        self.take_results(&mut status, &tally);
        if status.is_completed() && self.may_go_on(&status, &tally) {
            status.restart(now);
        }
        let mut outcome = Outcome::default();
        if !status.is_completed() {
            self.conclude(&mut status, &tally);
            if status.is_completed() && ExperimentOptions::of(self.object).stop_at_goal {
                outcome.step.delete = self.active_jobs();
            }
        }
        if !status.is_completed() {
            self.keep_going(&mut status, &tally, &mut outcome);
        }
        outcome.finished = status.is_completed();
        outcome.step.put.extend(self.suggestion(&status));
        let acts = outcome.step != Step::default();
        match status.due(&old) {
            None if !acts => {}
            Some(due) if !acts && due > now => {
                outcome.wake = Some(outcome.wake.map_or(due, |wake| wake.min(due)));
            }
            _ => {
                outcome.step.status = status.write(now);
                let phase = if status.is_completed() { COMPLETED } else { "" };
                outcome.step.phase = phase.into();
            }
        }
        outcome
    }

    /// Whether an experiment that has used up its trials got more.
    fn may_go_on(&self, status: &ExperimentStatus, tally: &Tally) -> bool {
        let has_more = self.spec.max_trial_count.is_none_or(|most| most as usize > tally.all());
        self.spec.resume_policy != ResumePolicy::Never && status.has_used_up_trials() && has_more
    }

    /// Ends it if there is a reason.
    fn conclude(&self, status: &mut ExperimentStatus, tally: &Tally) {
        let (now, failed) = (self.view.now, tally.failed + tally.unavailable);
        let is_reached = status.best().is_some_and(|best| self.spec.objective.is_reached(best));
        if is_reached {
            let message = "Experiment has succeeded because Objective goal has reached";
            status.succeed("ExperimentGoalReached", message, now);
        } else if failed > 0
            && self.spec.max_failed_trial_count.is_some_and(|most| failed >= most as usize)
        {
            let mut message =
                "Experiment has failed because max failed count has reached".to_owned();
            if let Some(last) = self.last_failure() {
                message += &format!(". The last: {last}");
            }
            status.fail(&message, now);
        } else if self.spec.max_trial_count.is_some_and(|most| tally.completed() >= most as usize) {
            let message = "Experiment has succeeded because max trial count has reached";
            status.succeed("ExperimentMaxTrialsReached", message, now);
        }
    }

    /// Starts trials, or stops some.
    fn keep_going(&self, status: &mut ExperimentStatus, tally: &Tally, outcome: &mut Outcome) {
        let now = self.view.now;
        let count = match need(self.spec, tally) {
            Need::Less(count) => {
                outcome.step.delete = self.newest(count);
                return status.run(None, now);
            }
            Need::More(count) => count,
        };
        let mut waits = self.waits();
        if count > 0 {
            match self.start(status, count) {
                Ok(started) => {
                    let is_over =
                        started.is_over && started.trials.is_empty() && tally.active() == 0;
                    status.started(started.trials.len());
                    status.remember(started.settings);
                    outcome.step.put = started.trials;
                    if is_over {
                        let message = "Experiment has succeeded because suggestion service has reached the end";
                        return status.succeed("ExperimentSuggestionEndReached", message, now);
                    }
                }
                Err(StartError::Unanswered(question)) => {
                    outcome.questions.push(question);
                    // Whatever it waits for is told until there is an answer.
                    if status.is_running() {
                        return;
                    }
                }
                Err(error) if error.is_permanent() => {
                    return status.fail(&format!("Experiment has failed: {error}"), now);
                }
                Err(error) => {
                    waits = Some(error.to_string());
                    outcome.wake = Some(now.plus(SOON));
                }
            }
        }
        status.run(waits.as_deref(), now);
    }

    /// Why the job of a trial is not there yet, if one was refused.
    fn waits(&self) -> Option<String> {
        let trial = self.trials_in(phase::REFUSED).next()?;
        self.message_of(trial, "Running")
    }

    fn last_failure(&self) -> Option<String> {
        let failed = [phase::FAILED, phase::UNAVAILABLE].map(|phase| {
            let last = self.trials_in(phase).next_back()?;
            Some((self.view.state.tables().objects.version(last)?, last, phase))
        });
        let (_, trial, phase) = failed.into_iter().flatten().max()?;
        self.message_of(trial, phase)
    }

    fn message_of(&self, trial: &ObjectKey, condition: &str) -> Option<String> {
        let status = trial::status(self.view, trial)?;
        let message = status.conditions.get(condition)?.message.clone();
        Some(format!("{}: {message}", trial.name))
    }

    fn trials_in(&self, phase: &str) -> impl DoubleEndedIterator<Item = &ObjectKey> {
        let owned = self.view.owned.into_iter();
        owned.flat_map(move |owned| owned.objects_since(TRIALS, phase, muster_state::Index(0)))
    }

    /// The newest of the trials that are on their way.
    fn newest(&self, count: usize) -> Vec<Owned> {
        let active = Tally::ACTIVE.into_iter().flat_map(|phase| self.trials_in(phase));
        let uid =
            |key: &ObjectKey| self.view.state.tables().objects.get(key).map(|one| one.uid.clone());
        // Uids begin with the number of the trial.
        let mut active: Vec<_> = active.map(|key| (uid(key), key)).collect();
        active.sort();
        active.into_iter().rev().take(count).map(|(_, key)| Owned::Object(key.clone())).collect()
    }

    /// What the trials that are on their way run; those that run nothing yet.
    fn active_jobs(&self) -> Vec<Owned> {
        let state = self.view.state;
        let active = Tally::ACTIVE.into_iter().flat_map(|phase| self.trials_in(phase));
        let jobs = active.filter_map(|key| {
            let uid = &state.tables().objects.get(key)?.uid;
            Some(state.owned(uid).next().unwrap_or_else(|| Owned::Object(key.clone())))
        });
        jobs.collect()
    }

    /// Who suggests what to try.
    fn search(&self) -> Result<Search, StartError> {
        Search::new(&description(&self.object["spec"])).map_err(StartError::InvalidSearch)
    }
}
