//! Auto-resume, and the warnings for a job on which it has no effect or that would need it.
//!
//! Only the coordinator knows whether any process of a job has joined the training. The replica
//! that prints the steps may be a launcher, which never does.

use muster_model::annotations::AUTO_RESUME;
use muster_model::{JobId, Severity};

use crate::draft::Draft;
use crate::level::Feature;
use crate::messages;
use crate::record::{Job, Node};
use crate::state::State;

const UNUSED_REASON: &str = "NotAutoResumed";

fn is_asked(job: &Job) -> bool {
    job.gang.auto_resumes() == Ok(true)
}

fn is_too_old(node: &&Node) -> bool {
    !node.supports(Feature::AutoResume)
}

impl State {
    /// Whether a job's processes get auto-resume. Either all do or none, because those that join
    /// wait for the others.
    pub(crate) fn auto_resumes(&self, job: &Job) -> bool {
        is_asked(job) && self.meta().level.supports(Feature::AutoResume) && {
            let mut nodes = self.replicas_of(job.id).filter_map(|(_, it)| self.node(it.node));
            !nodes.any(|node| is_too_old(&node))
        }
    }

    /// Whether a job has auto-resume, and has neither used it nor been told so.
    pub fn awaits_auto_resume(&self, job: JobId) -> bool {
        self.tables().trainings.get(&job).is_none()
            && self.job(job).is_some_and(|job| self.auto_resumes(job))
            && self.events_of(job).all(|event| event.reason.0 != UNUSED_REASON)
    }
}

fn setting(draft: &Draft<'_>, job: JobId) -> &'static str {
    messages::origin(draft, job).choose(AUTO_RESUME, "--auto-resume")
}

/// Called when a generation's processes start.
pub(crate) fn warn_of_old_versions(draft: &mut Draft<'_>, job: JobId) {
    let record = draft.expect_job(job);
    let mut roles = record.gang.roles.iter();
    let has_patterns = roles.any(|role| role.restart_arguments_with_patterns().is_some());
    let setting = if is_asked(record) {
        draft.supports_or_warn(job, Feature::AutoResume);
        setting(draft, job)
    } else if has_patterns {
        "{newest:PATTERN}"
    } else {
        return;
    };

    let replicas = draft.replica_ids(job).into_iter().filter_map(|id| draft.replica(id));
    let old = replicas.filter_map(|replica| draft.node(replica.node)).find(is_too_old);
    if let Some(Node { name, version, .. }) = old {
        let message = format!(
            "{setting} has no effect: the agent of {name} has version {version}, and needs 0.6."
        );
        draft.event(job, Severity::Warning, "AgentTooOld".into(), message);
    }
}

/// Called when a job's program has shown steps, or has succeeded.
pub(crate) fn warn_if_unused(draft: &mut Draft<'_>, job: JobId) {
    let is_told = |event: &&muster_model::Event| event.reason.0 == UNUSED_REASON;
    if draft.base.awaits_auto_resume(job)
        && draft.training(job).is_none()
        && !draft.newest_events(job).iter().any(is_told)
    {
        let message = format!(
            "{} has had no effect: the program has not called a supported Trainer.train() or \
             Lightning fit() in a Python that Muster observes, so Muster saves no checkpoints.",
            setting(draft, job)
        );
        draft.event(job, Severity::Warning, UNUSED_REASON.into(), message);
    }
}

/// Says what a restart has cost, unless auto-resume is no remedy. `reached` is the last report.
pub(crate) fn report_lost_steps(draft: &mut Draft<'_>, job: JobId, reached: u64, first: u64) {
    let could_ask = draft.base.job(job).is_some_and(|job| !is_asked(job));
    if could_ask && draft.base.has_barriers(job) && draft.training(job).is_none() {
        let message = format!(
            "The restart has cost at least {} steps: the training had reached step {reached}, and \
             has started again at step {first}. With {}, Muster saves and resumes it.",
            reached.saturating_sub(first),
            setting(draft, job)
        );
        draft.event(job, Severity::Warning, "StepsLost".into(), message);
    }
}
