//! Several objectives: the trials that no other one beats in all of them, and what the search sees of the others.

use muster_kinds::experiment::{Assignment, Objective, ObjectiveType, further_objectives};
use muster_model::ObjectKey;
use muster_tuning::pareto::{combine, covers};
use muster_tuning::{Outcome, Trial};
use serde::{Deserialize, Serialize};

use super::earlier::LEARNERS;
use super::{Experiment, trial};

/// The most trials of a front, so that the status stays small.
const MOST: usize = 200;

/// A trial of the Pareto front.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OnFront {
    pub(super) trial_name: String,
    parameter_assignments: Vec<Assignment>,
    objectives: Vec<Assignment>,
}

/// Turns a value into a loss, and back.
fn signed(objective: &Objective, value: f64) -> f64 {
    if objective.r#type == ObjectiveType::Maximize { -value } else { value }
}

impl Experiment<'_> {
    /// All objectives, if there are several.
    fn objectives(&self) -> Option<Vec<Objective>> {
        let further = further_objectives(self.object);
        (!further.is_empty()).then(|| [vec![self.spec.objective.clone()], further].concat())
    }

    /// `None` for a trial that has not told all of them.
    fn losses(&self, trial: &ObjectKey, objectives: &[Objective]) -> Option<Vec<f64>> {
        let observation = trial::status(self.view, trial)?.observation?;
        objectives.iter().map(|one| Some(signed(one, observation.value(one)?))).collect()
    }

    /// Puts a trial that has ended on the front, if it belongs there. The front is sorted by the first objective.
    pub(super) fn widen(&self, front: &mut Vec<OnFront>, key: &ObjectKey) {
        let Some(objectives) = self.objectives() else { return };
        let Some(new) = self.losses(key, &objectives) else { return };
        let losses = |one: &OnFront| -> Vec<f64> {
            let told = objectives.iter().zip(&one.objectives);
            told.map(|(of, told)| signed(of, told.value.parse().unwrap_or(f64::NAN))).collect()
        };
        if front.iter().any(|one| covers(&losses(one), &new)) {
            return;
        }
        front.retain(|one| !covers(&new, &losses(one)));
        let told = objectives.iter().zip(&new).map(|(of, loss)| Assignment {
            name: of.objective_metric_name.clone(),
            value: signed(of, *loss).to_string(),
        });
        let trial = OnFront {
            trial_name: key.name.clone(),
            parameter_assignments: trial::assignments(self.view, key),
            objectives: told.collect(),
        };
        front.insert(front.partition_point(|one| losses(one) < new), trial);
        if front.len() > MOST {
            // One goes where they lie closest together.
            let gap = |at: &usize| losses(&front[at + 1])[0] - losses(&front[at - 1])[0];
            let closest = (1..MOST).min_by(|one, other| gap(one).total_cmp(&gap(other)));
            front.remove(closest.unwrap_or(1));
        }
    }

    /// The trials with one result for all objectives; `None`: the search is to see them as they are.
    pub(super) fn combined(&self, trials: &[Trial]) -> Option<Vec<Trial>> {
        let learns = LEARNERS.contains(&&*self.spec.algorithm.algorithm_name);
        let objectives = self.objectives().filter(|_| learns)?;
        let (turn, mut trials) = (trials.len() as u64, trials.to_vec());
        let (mut measured, mut losses) = (Vec::new(), Vec::new());
        for trial in trials
            .iter_mut()
            .filter(|one| !matches!(one.outcome, Outcome::Running | Outcome::Failed))
        {
            trial.outcome = Outcome::Failed;
            if let Some(own) = self.losses(&self.trial_key(&trial.name), &objectives) {
                measured.push(trial);
                losses.push(own);
            }
        }
        for (trial, loss) in measured.into_iter().zip(combine(&losses, turn)) {
            trial.outcome = Outcome::Succeeded(signed(&objectives[0], loss));
        }
        Some(trials)
    }
}
