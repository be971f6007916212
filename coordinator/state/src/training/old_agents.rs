//! Keeps a job from training on agents that would not find its checkpoints.
//!
//! The module of an agent older than 0.4 knows neither the checkpoints of another job nor the
//! folders of further trainings. It would start from the beginning, and could delete the
//! checkpoints of the job's first training.

use muster_model::{JobId, Severity};

use super::{Training, edit};
use crate::draft::Draft;
use crate::level::Feature;

/// Makes `muster.init` fail in this generation if one of the gang's agents is too old.
pub(super) fn check(draft: &mut Draft<'_>, job: JobId) {
    let refusal = refusal(draft, job);
    if let Some(why) = &refusal {
        let message = format!("The gang cannot resume: {why}.");
        draft.event(job, Severity::Warning, "AgentTooOld".into(), message);
        if draft.training(job).is_none() {
            draft.set_training(job, Some(Training::default()));
        }
    }
    edit(draft, job, |edit| edit.training.refusal = refusal);
}

fn refusal(draft: &Draft<'_>, job: JobId) -> Option<String> {
    if !draft.supports(Feature::TrainingSequences) || !needs_new_agents(draft, job) {
        return None;
    }

    let replicas = draft.replica_ids(job).into_iter().filter_map(|id| draft.replica(id));
    let mut nodes = replicas.filter_map(|replica| draft.node(replica.node));
    let old = nodes.find(|node| !node.supports(Feature::TrainingSequences))?;
    Some(format!(
        "the agent of {} has version {}, and needs 0.4 to find this job's checkpoints; upgrade or \
         cordon that node, and run `muster resume`",
        old.name, old.version
    ))
}

fn needs_new_agents(draft: &Draft<'_>, job: JobId) -> bool {
    let training = draft.training(job);
    let starts_from_other_job = training.is_none_or(|training| training.kept.is_empty())
        && draft.expect_job(job).inherits_checkpoints();

    starts_from_other_job || training.is_some_and(Training::has_several)
}
