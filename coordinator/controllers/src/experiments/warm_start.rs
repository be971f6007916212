//! Warm starts: an experiment also learns from the trials of earlier experiments.

use muster_model::ObjectKey;
use muster_model::annotations::ExperimentOptions;
use muster_state::Object;
use muster_tuning::{Outcome, Trial};

use super::Experiment;
use super::error::StartError;

/// The algorithms that can learn from trials that they did not suggest.
pub(super) const LEARNING_ALGORITHMS: [&str; 3] =
    ["tpe", "multivariate-tpe", "bayesianoptimization"];

impl Experiment<'_> {
    /// Returns the name of each earlier experiment, with its object if it exists.
    fn earlier_experiments(&self) -> impl Iterator<Item = (&str, Option<&Object>)> {
        ExperimentOptions::of(self.object).learn_from.into_iter().map(|name| {
            let key = ObjectKey { name: name.to_owned(), ..self.view.key.clone() };
            (name, self.view.state.tables().objects.get(&key))
        })
    }

    /// Returns the finished trials of the earlier experiments.
    pub(super) fn earlier_trials(&self) -> Result<Vec<Trial>, StartError> {
        let algorithm = &*self.spec.algorithm.algorithm_name;
        let mut earlier_trials = Vec::new();
        for (name, experiment) in self.earlier_experiments() {
            if !LEARNING_ALGORITHMS.contains(&algorithm) {
                return Err(StartError::CannotLearn {
                    algorithm: algorithm.into(),
                    experiment: name.into(),
                });
            }
            let Some(experiment) = experiment else {
                return Err(StartError::MissingExperiment { name: name.into() });
            };
            let ended = |trials: &[Trial]| {
                let ended = trials.iter().filter(|trial| trial.outcome != Outcome::Running);
                earlier_trials.extend(ended.cloned());
            };
            self.with_history(&experiment.uid, ended)?;
        }
        Ok(earlier_trials)
    }
}
