//! Suggestions from an external service.

use muster_kinds::experiments::{ExperimentSpec, Setting};
use muster_model::ObjectKey;
use muster_state::State;
use muster_tuning::{Suggestion, Suggestions};

use super::error::StartError;
use super::status::Tally;
use super::{Experiment, ExperimentStatus, Experiments, Scaling, scaling};
use crate::question::{Answer, Proposal, Question, Reply};

/// Suggested trials, with the algorithm settings that a service wants back in its next request.
pub(super) struct Suggested {
    pub(super) suggestions: Suggestions,
    pub(super) settings: Vec<Setting>,
}

impl Experiments {
    /// Returns how many more trials an experiment may start now.
    pub fn wanted(state: &State, experiment: &ObjectKey) -> usize {
        let wanted = || {
            let object = state.tables().objects.get(experiment)?;
            // The controller reports an unreadable experiment, and starts no trials.
            let spec: ExperimentSpec = object.spec(experiment).ok()?;
            match scaling(&spec, &Tally::of(state.owned_index(&object.uid))) {
                Scaling::Up(count) => Some(count),
                Scaling::Down(_) => None,
            }
        };
        wanted().unwrap_or(0)
    }
}

impl Experiment<'_> {
    /// Returns the suggestions of the service, or [`StartError::Unanswered`] with the question to
    /// ask.
    pub(super) fn ask_service(
        &self,
        status: &ExperimentStatus,
        count: usize,
    ) -> Result<Suggested, StartError> {
        // The question does not depend on `count`, so slots that free up meanwhile do not cause a
        // new request.
        let question = Question::Suggestions { started: status.trials_started() };
        match self.view.answers.get(&question) {
            Some(Answer::Suggestions(Reply::Suggested { trials, settings })) => {
                let is_over = trials.is_empty();
                let trials = trials
                    .iter()
                    .take(count)
                    .map(|trial| self.to_suggestion(trial.clone()))
                    .collect();
                Ok(Suggested {
                    suggestions: Suggestions { trials, is_over },
                    settings: settings.clone(),
                })
            }
            Some(Answer::Suggestions(Reply::Refused(reason))) => {
                Err(StartError::ServiceRefused(reason.clone()))
            }
            Some(Answer::Unavailable(reason)) => {
                Err(StartError::ServiceUnavailable(reason.clone()))
            }
            _ => Err(StartError::Unanswered(question)),
        }
    }

    fn to_suggestion(&self, proposal: Proposal) -> Suggestion {
        let Proposal { name, assignments, labels } = proposal;
        let prefix = format!("{}-", self.view.key.name);
        let name = name.strip_prefix(&prefix).unwrap_or(&name).to_owned();
        Suggestion { assignments, labels, name: Some(name).filter(|name| !name.is_empty()) }
    }
}
