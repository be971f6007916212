//! Finds the jobs that finished trials have kept, and that are of no more use.

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::{TrialPhase, trial_folder};
use muster_model::JobId;
use muster_state::Owned;
use muster_tuning::Trial;

use super::{Experiment, ExperimentStatus};
use crate::trials::is_kept;

impl Experiment<'_> {
    fn has_trial_folders(&self) -> bool {
        trial_folder(&self.object["spec"]["algorithm"]).is_some()
    }

    /// Returns the jobs that trials have kept because they were, or might have been, the best.
    pub(super) fn jobs_of_beaten(&self, trials: &[String]) -> Vec<JobId> {
        if self.has_trial_folders() {
            return Vec::new();
        }
        trials.iter().filter_map(|name| self.unretained_job(name)).collect()
    }

    /// Returns the jobs whose checkpoints no later trial can start from, except for the best one.
    pub(super) fn jobs_of_ancestors(
        &self,
        status: &ExperimentStatus,
    ) -> Result<Vec<JobId>, UnreadableStatus> {
        let Some(Ok(search)) = self.has_trial_folders().then(|| self.search()) else {
            return Ok(Vec::new());
        };
        self.with_history(&self.view.object.uid, |trials| {
            let is_best = |trial: &Trial| status.best_trial() == Some(trial.name.as_str());
            let obsolete = search.obsolete_checkpoints(trials).into_iter();
            let obsolete = obsolete.filter(|trial| !is_best(trial));
            obsolete.filter_map(|trial| self.unretained_job(&trial.name)).collect()
        })
    }

    /// Returns the job of a trial with a result, unless the experiment retains all jobs.
    fn unretained_job(&self, trial: &str) -> Option<JobId> {
        let state = self.view.state;
        let trial = state.tables().objects.get(&self.trial_key(trial))?;
        let has_result = matches!(
            TrialPhase::named(&trial.phase),
            Some(TrialPhase::Succeeded | TrialPhase::EarlyStopped)
        );
        let Some(Owned::Job(job)) = state.owned(&trial.uid).next() else { return None };
        (is_kept(state, job) && has_result && !self.spec.trial_template.retain).then_some(job)
    }
}
