//! The summaries of the curves of jobs.

use muster_model::curves::{Axis, CurveReport, JobCurves};
use muster_model::{JobId, ReplicaId};

use crate::draft::Draft;
use crate::state::State;

impl State {
    /// Returns the summary of a job's curves.
    pub fn curves(&self, job: JobId) -> Option<&JobCurves> {
        self.tables().curves.get(&job)
    }
}

pub(crate) fn on_reported(draft: &mut Draft<'_>, id: ReplicaId, report: &CurveReport) {
    let is_measured = draft.expect_job(id.job).gang.measured_rank() == id.rank;
    if !is_measured {
        return;
    }
    let Some(replica) = draft.replica(id).cloned() else { return };

    let mut curves = draft.curves(id.job).cloned().unwrap_or_default();
    curves.record(replica.fence.generation, replica.node, report);
    // A single point may be an evaluation before the training.
    if curves.iter().any(|(_, curve)| curve.axis != Axis::Report && curve.points.len() > 1) {
        crate::auto_resume::warn_if_unused(draft, id.job);
    }
    if draft.curves(id.job) != Some(&curves) {
        draft.set_curves(id.job, Some(curves));
    }
}
