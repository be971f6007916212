//! Auto-resume, and the warnings for a job on which it has no effect or that would need it.
//!
//! Only the coordinator knows whether any process of a job has joined the training. The replica
//! that prints the steps may be a launcher, which never does.

use muster_model::annotations::AUTO_RESUME;
use muster_model::{JobId, Severity};

use crate::draft::Draft;
use crate::messages;
use crate::record::Job;
use crate::state::State;

const UNUSED_REASON: &str = "NotAutoResumed";

impl Job {
    /// Whether the job's processes get auto-resume.
    pub(crate) fn auto_resumes(&self) -> bool {
        self.gang.auto_resumes() == Ok(true)
    }
}

impl State {
    /// Whether a job has auto-resume, and has neither used it nor been told so.
    pub fn awaits_auto_resume(&self, job: JobId) -> bool {
        self.tables().trainings.get(&job).is_none()
            && self.job(job).is_some_and(Job::auto_resumes)
            && self.events_of(job).all(|event| event.reason.0 != UNUSED_REASON)
    }
}

fn setting(draft: &Draft<'_>, job: JobId) -> &'static str {
    messages::origin(draft, job).choose(AUTO_RESUME, "--auto-resume")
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
    let could_ask = draft.base.job(job).is_some_and(|job| !job.auto_resumes());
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
