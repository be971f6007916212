//! Warns of saves that would not finish when their job is stopped.

use muster_model::{JobId, Millis, Severity};

use crate::draft::Draft;
use crate::messages;

const REASON: &str = "SaveTooSlow";

/// Warns once if a save has taken longer than the job gets at a preemption or its time limit.
pub(super) fn warn_unless_it_fits(draft: &mut Draft<'_>, job: JobId, save_time: Millis) {
    let pods = draft.expect_job(job).gang.roles.iter().map(|role| &role.pod);
    let allowed = pods.map(|pod| {
        // A checkpoint is requested together with the early signal.
        let lead = pod.options().signal().ok().flatten().map_or(0, |signal| signal.before.0);
        Millis(pod.termination_grace.0.saturating_add(lead))
    });
    // A job without any such time is not meant to save when it stops.
    let Some(allowed) = allowed.min().filter(|it| it.0 > 0 && *it < save_time) else { return };

    if draft.newest_events(job).iter().all(|event| event.reason.0 != REASON) {
        let setting =
            messages::origin(draft, job).choose("terminationGracePeriodSeconds", "--grace-period");
        let seconds = save_time.0.div_ceil(1000);
        let message = format!(
            "A checkpoint took {seconds}s, but the job has only {allowed} to save at a preemption \
             or its time limit, and would lose the steps since the last one. Set {setting} to at \
             least {}.",
            seconds.saturating_mul(2)
        );
        draft.event(job, Severity::Warning, REASON.into(), message);
    }
}
