//! Suggestions of a service outside.

use muster_kinds::experiment::{ExperimentSpec, Setting};
use muster_model::ObjectKey;
use muster_state::State;
use muster_tuning::{Suggestion, Suggestions};

use super::error::StartError;
use super::status::Tally;
use super::{Experiment, ExperimentStatus, Experiments, Need, need};
use crate::question::{Answer, Proposal, Question, Reply};

/// Suggestions, and settings to remember.
pub(super) struct Answered {
    pub(super) suggestions: Suggestions,
    pub(super) settings: Vec<Setting>,
}

impl Experiments {
    /// How many trials of an experiment can begin now.
    #[must_use]
    pub fn wanted(state: &State, experiment: &ObjectKey) -> usize {
        let wanted = || {
            let object = state.tables().objects.get(experiment)?;
            let spec: ExperimentSpec = object.spec()?;
            match need(&spec, &Tally::of(state.possessions(&object.uid))) {
                Need::More(count) => Some(count),
                Need::Less(_) => None,
            }
        };
        wanted().unwrap_or(0)
    }
}

impl Experiment<'_> {
    /// What the service has answered; without an answer, the question.
    pub(super) fn ask(
        &self,
        status: &ExperimentStatus,
        count: usize,
    ) -> Result<Answered, StartError> {
        // Places that become free while the service thinks are no other question.
        let question = Question::Suggestions { started: status.count() };
        match self.view.answers.get(&question) {
            Some(Answer::Suggestions(Reply::Suggested { trials, settings })) => {
                let is_over = trials.is_empty();
                let trials =
                    trials.iter().take(count).map(|trial| self.proposed(trial.clone())).collect();
                Ok(Answered {
                    suggestions: Suggestions { trials, is_over },
                    settings: settings.clone(),
                })
            }
            Some(Answer::Suggestions(Reply::Refused(why))) => {
                Err(StartError::ServiceRefused(why.clone()))
            }
            Some(Answer::Unavailable(why)) => Err(StartError::ServiceUnavailable(why.clone())),
            _ => Err(StartError::Unanswered(question)),
        }
    }

    fn proposed(&self, proposal: Proposal) -> Suggestion {
        let Proposal { name, assignments, labels } = proposal;
        let own = format!("{}-", self.view.key.name);
        let name = name.strip_prefix(&own).unwrap_or(&name).to_owned();
        Suggestion { assignments, labels, name: Some(name).filter(|name| !name.is_empty()) }
    }
}
