//! Experiments with several objectives: the Pareto front, and the combined result that the search
//! algorithm sees.

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::{
    Assignment, Objective, ObjectiveType, ParetoTrial, additional_objectives,
};
use muster_model::ObjectKey;
use muster_tuning::pareto::{combine, covers};
use muster_tuning::{Outcome, Trial};

use super::warm_start::LEARNING_ALGORITHMS;
use super::{Experiment, trial};

/// The maximum size of the Pareto front, which keeps the status small.
const MAX_FRONT_SIZE: usize = 200;

/// Converts between an objective's value and a loss, by negating it if the objective is maximized.
fn signed(objective: &Objective, value: f64) -> f64 {
    if objective.r#type == ObjectiveType::Maximize { -value } else { value }
}

impl Experiment<'_> {
    /// Returns all objectives, or `None` if there is only one.
    fn objectives(&self) -> Option<Vec<Objective>> {
        let further = additional_objectives(self.object);
        (!further.is_empty()).then(|| [vec![self.spec.objective.clone()], further].concat())
    }

    /// Returns the loss of a trial for each objective, or `None` if it has not reported all of
    /// them.
    fn losses(
        &self,
        trial: &ObjectKey,
        objectives: &[Objective],
    ) -> Result<Option<Vec<f64>>, UnreadableStatus> {
        let Some(observation) = trial::status(self.view, trial)?.observation else {
            return Ok(None);
        };
        let loss = |objective| Some(signed(objective, observation.value(objective)?));
        Ok(objectives.iter().map(loss).collect())
    }

    /// Adds a finished trial to the front unless it is dominated. The front is sorted by the first
    /// objective.
    pub(super) fn update_front(
        &self,
        front: &mut Vec<ParetoTrial>,
        key: &ObjectKey,
    ) -> Result<(), UnreadableStatus> {
        let Some(objectives) = self.objectives() else { return Ok(()) };
        let Some(new) = self.losses(key, &objectives)? else { return Ok(()) };
        let losses = |member: &ParetoTrial| -> Vec<f64> {
            let reported = objectives.iter().zip(&member.objectives);
            reported
                .map(|(objective, reported)| {
                    signed(objective, reported.value.parse().unwrap_or(f64::NAN))
                })
                .collect()
        };
        if front.iter().any(|member| covers(&losses(member), &new)) {
            return Ok(());
        }

        front.retain(|member| !covers(&new, &losses(member)));
        let reported = objectives.iter().zip(&new).map(|(objective, loss)| Assignment {
            name: objective.objective_metric_name.clone(),
            value: signed(objective, *loss).to_string(),
        });
        let trial = ParetoTrial {
            trial_name: key.name.clone(),
            parameter_assignments: trial::assignments(self.view, key)?,
            objectives: reported.collect(),
        };
        front.insert(front.partition_point(|member| losses(member) < new), trial);

        if front.len() > MAX_FRONT_SIZE {
            // Remove the trial whose neighbours are closest together.
            let gap = |at: &usize| losses(&front[at + 1])[0] - losses(&front[at - 1])[0];
            let closest = (1..MAX_FRONT_SIZE).min_by(|a, b| gap(a).total_cmp(&gap(b)));
            front.remove(closest.unwrap_or(1));
        }
        Ok(())
    }

    /// Returns the trials with their objectives combined into one result, or `None` if the search
    /// should see them unchanged.
    pub(super) fn with_combined_objectives(
        &self,
        trials: &[Trial],
    ) -> Result<Option<Vec<Trial>>, UnreadableStatus> {
        if !LEARNING_ALGORITHMS.contains(&&*self.spec.algorithm.algorithm_name) {
            return Ok(None);
        }
        let Some(objectives) = self.objectives() else { return Ok(None) };
        let turn = trials.len() as u64;
        let mut trials = trials.to_vec();
        let mut measured = Vec::new();
        let mut losses = Vec::new();
        for trial in trials
            .iter_mut()
            .filter(|trial| !matches!(trial.outcome, Outcome::Running | Outcome::Failed))
        {
            trial.outcome = Outcome::Failed;
            if let Some(trial_losses) = self.losses(&self.trial_key(&trial.name), &objectives)? {
                measured.push(trial);
                losses.push(trial_losses);
            }
        }
        for (trial, loss) in measured.into_iter().zip(combine(&losses, turn)) {
            trial.outcome = Outcome::Succeeded(signed(&objectives[0], loss));
        }
        Ok(Some(trials))
    }
}
