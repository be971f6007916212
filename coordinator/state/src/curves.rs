//! The summaries of the curves of jobs.

use std::borrow::Cow;

use muster_model::curves::{Axis, CurveReport, JobCurves};
use muster_model::{Curves, JobId, ReplicaId};

use crate::draft::Draft;
use crate::state::State;

impl State {
    /// Returns the summary of a job's curves, also of one that ran before version 0.4.
    pub fn curves(&self, job: JobId) -> Option<Cow<'_, JobCurves>> {
        if let Some(curves) = self.tables().curves.get(&job) {
            return Some(Cow::Borrowed(curves));
        }
        let legacy = &self.tables().timelines.get(&job)?.curves;
        (!legacy.is_empty()).then(|| Cow::Owned(legacy.into()))
    }
}

pub(crate) fn on_reported(draft: &mut Draft<'_>, id: ReplicaId, report: &CurveReport) {
    let is_measured = draft.expect_job(id.job).gang.measured_rank() == id.rank;
    if !is_measured {
        return;
    }
    let Some(replica) = draft.replica(id).cloned() else { return };

    let mut curves = match draft.curves(id.job) {
        Some(curves) => curves.clone(),
        None => take_from_timeline(draft, id.job),
    };
    curves.record(replica.fence.generation, replica.node, report);
    // A single point may be an evaluation before the training.
    if curves.iter().any(|(_, curve)| curve.axis != Axis::Report && curve.points.len() > 1) {
        crate::auto_resume::warn_if_unused(draft, id.job);
    }
    if draft.curves(id.job) != Some(&curves) {
        draft.set_curves(id.job, Some(curves));
    }
}

/// Removes and returns the curves that are stored as in version 0.3.
fn take_from_timeline(draft: &mut Draft<'_>, job: JobId) -> JobCurves {
    let Some(mut timeline) = draft.timeline(job).cloned() else { return JobCurves::default() };
    let legacy: Curves = std::mem::take(&mut timeline.curves);
    if !legacy.is_empty() {
        draft.set_timeline(job, Some(timeline));
    }
    JobCurves::from(&legacy)
}
