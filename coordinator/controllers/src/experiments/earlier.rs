//! Warm starts: an experiment learns from the trials of earlier ones, too.

use muster_model::ObjectKey;
use muster_model::annotations::ExperimentOptions;
use muster_state::Object;
use muster_tuning::{Outcome, Trial};

use super::Experiment;
use super::error::StartError;

/// The algorithms for which a result is a result, whoever asked for it.
pub(super) const LEARNERS: [&str; 3] = ["tpe", "multivariate-tpe", "bayesianoptimization"];

impl Experiment<'_> {
    /// The names of the earlier experiments, each with what there is of that name.
    fn earlier(&self) -> impl Iterator<Item = (&str, Option<&Object>)> {
        ExperimentOptions::of(self.object).learn_from.into_iter().map(|name| {
            let key = ObjectKey { name: name.to_owned(), ..self.view.key.clone() };
            (name, self.view.state.tables().objects.get(&key))
        })
    }

    /// What the earlier experiments have found.
    pub(super) fn learnt(&self) -> Result<Vec<Trial>, StartError> {
        let algorithm = &*self.spec.algorithm.algorithm_name;
        let mut learnt = Vec::new();
        for (name, experiment) in self.earlier() {
            if !LEARNERS.contains(&algorithm) {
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
                learnt.extend(ended.cloned());
            };
            self.with_history(&experiment.uid, ended);
        }
        Ok(learnt)
    }
}
