//! Warm starts: an experiment learns from the trials of earlier ones, too.

use muster_model::ObjectKey;
use muster_model::annotations::{ExperimentOptions, LEARN_FROM};
use muster_state::Object;
use muster_tuning::{Outcome, Trial};

use super::Experiment;
use super::trial::Trouble;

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
    pub(super) fn learnt(&self) -> Result<Vec<Trial>, Trouble> {
        let algorithm = &*self.spec.algorithm.algorithm_name;
        let mut learnt = Vec::new();
        for (name, experiment) in self.earlier() {
            if !LEARNERS.contains(&algorithm) {
                let learners = LEARNERS.join(", ");
                let why = format!(
                    "{algorithm} cannot learn from {name}, named in {LEARN_FROM}; {learners} can"
                );
                return Err(Trouble::ForGood(why));
            }
            let Some(experiment) = experiment else {
                let why = format!("there is no experiment {name}, which {LEARN_FROM} names");
                return Err(Trouble::ForNow(why));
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
