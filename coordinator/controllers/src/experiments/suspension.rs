//! Suspends and resumes the jobs of an experiment's running trials.

use muster_kinds::Resource;
use muster_kinds::experiments::{ConditionType, ExperimentStatus};
use muster_kinds::template_copies::{MAX_COMMAND_BYTES, max_copies};
use muster_model::JobId;
use muster_state::{State, Step, UpdateJob};
use serde_json::Value;

use super::{Experiment, MAX_TRIALS_PER_STEP};

impl Experiment<'_> {
    /// Suspends the next jobs. A trial that gets its job later is suspended then.
    pub(super) fn suspend(&self, status: &mut ExperimentStatus, step: &mut Step) {
        let limit = max_copies(MAX_COMMAND_BYTES, self.template_bytes()).min(MAX_TRIALS_PER_STEP);
        let mut obstacle = None;
        for id in self.unfinished_jobs() {
            if step.update.len() >= limit {
                break;
            }
            match set_suspend(self.view.state, id, true) {
                Ok(update) => step.update.extend(update),
                Err(error) => obstacle = obstacle.or(Some(error)),
            }
        }

        match obstacle {
            None => status.mark_suspended(None, self.view.now),
            Some(obstacle) => status.mark_not_suspended(&obstacle.to_string(), self.view.now),
        }
    }

    /// Resumes the next job, or removes the condition `Suspended` if there is none. Each job has a
    /// step of its own, because a quota may have room for only some of them.
    pub(super) fn resume(&self, status: &mut ExperimentStatus, step: &mut Step) {
        let mut jobs = self.unfinished_jobs();
        let update = match jobs.find_map(|id| set_suspend(self.view.state, id, false).transpose()) {
            Some(Ok(update)) => update,
            Some(Err(obstacle)) => {
                return status.mark_suspended(Some(&obstacle.to_string()), self.view.now);
            }
            None => {
                status.conditions.remove(ConditionType::Suspended);
                status.waiting_for = None;
                return;
            }
        };

        let refusal = self.view.refused.map(ToString::to_string);
        if refusal.is_some() && refusal != status.waiting_for {
            // The reason would be lost in a step that is refused again.
            status.mark_suspended(refusal.as_deref(), self.view.now);
        } else {
            status.mark_suspended(None, self.view.now);
            step.update.push(update);
        }
    }
}

/// Why a job can be neither suspended nor resumed.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("the manifest of the job {job} cannot be read ({cause}); delete that job")]
    Unreadable { job: String, cause: String },
    #[error("the kind of the job {job} cannot be suspended; let it end, or delete it")]
    Unsupported { job: String },
}

/// Returns the update that suspends or resumes a job, or `None` if it is in that state already.
fn set_suspend(state: &State, id: JobId, suspend: bool) -> Result<Option<UpdateJob>, Obstacle> {
    let job = state.job(id).filter(|job| job.gang.run_policy.suspend != suspend);
    let Some((job, based_on)) = job.zip(state.tables().jobs.version(&id)) else { return Ok(None) };

    let unreadable = |cause: String| Obstacle::Unreadable { job: job.key.name.to_string(), cause };
    let mut manifest: Value =
        serde_json::from_str(&job.manifest).map_err(|error| unreadable(error.to_string()))?;
    let resource =
        Resource::of_manifest(&manifest).map_err(|error| unreadable(error.to_string()))?;
    let Some(action) = resource.action(if suspend { "suspend" } else { "resume" }) else {
        return Err(Obstacle::Unsupported { job: job.key.name.to_string() });
    };
    action.apply(&mut manifest, None);

    let mut gang = job.gang.clone();
    gang.run_policy.suspend = suspend;
    Ok(Some(UpdateJob {
        key: job.key.clone(),
        based_on,
        manifest: manifest.to_string(),
        managed: None,
        gang,
        spec_changed: true,
        reopens: false,
        owner: None,
        held: job.held,
    }))
}
