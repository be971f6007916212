//! The metrics that are collected from a job, across the attempts of its measured replica.
//!
//! A report has everything that one attempt has measured, and replaces the previous report. When
//! the replica starts again, the stored metrics are therefore copied to a second row. Their
//! extremes then count in every later report. The curves are not joined, because a program may
//! continue, start over, or write to a file that still has its earlier values.

use muster_model::{EARLIER_ATTEMPT, JobId, Metric, ReplicaId, Sample, Uid};

use crate::draft::Draft;
use crate::state::State;

impl State {
    /// Whether a job has started again after it had reported metrics. The numbers of its reports
    /// then understate how far it has trained.
    pub fn has_earlier_metrics(&self, owner: &Uid) -> bool {
        self.tables().metrics.get(&earlier_key(owner)).is_some()
    }
}

/// Returns the key of the row with the metrics of all attempts before the current one.
pub(crate) fn earlier_key(owner: &Uid) -> Uid {
    Uid(format!("{owner}/earlier"))
}

/// Keeps the metrics so far, if the replica that is about to start is the measured one.
pub(crate) fn on_assigned(draft: &mut Draft<'_>, id: ReplicaId) {
    let Some(job) = draft.job(id.job) else { return };
    let is_measured = job.gang.metrics.as_ref().is_some_and(|spec| spec.rank == id.rank);
    if !is_measured || job.gang.has_outputs() {
        return;
    }

    let owner = draft.base.metrics_owner(job);
    if let Some(stored) = draft.metrics(&owner).filter(|stored| !stored.is_empty()).cloned() {
        draft.set_metrics(earlier_key(&owner), stored);
    }
}

pub(crate) fn on_reported(draft: &mut Draft<'_>, job: JobId, reported: &[Metric]) {
    let owner = draft.base.metrics_owner(draft.expect_job(job));
    let mut metrics = reported.to_vec();
    for earlier in draft.metrics(&earlier_key(&owner)).into_iter().flatten() {
        match metrics.iter_mut().find(|metric| metric.name == earlier.name) {
            Some(metric) => {
                inherit(&mut metric.min, earlier.min.as_ref(), f64::lt);
                inherit(&mut metric.max, earlier.max.as_ref(), f64::gt);
            }
            None => metrics.push(earlier.clone()),
        }
    }
    draft.set_metrics(owner, metrics);
}

/// Replaces an extreme by that of earlier attempts, if the latter is beyond it.
fn inherit(own: &mut Option<Sample>, earlier: Option<&Sample>, is_beyond: fn(&f64, &f64) -> bool) {
    let Some(earlier) = earlier else { return };
    let Some(value) = earlier.as_number() else { return };
    if own.as_ref().and_then(Sample::as_number).is_none_or(|own| is_beyond(&value, &own)) {
        *own = Some(Sample { number: EARLIER_ATTEMPT, ..earlier.clone() });
    }
}

#[cfg(test)]
mod tests {
    use muster_model::Timestamp;
    use muster_model::is_of_last_attempt;

    use super::*;

    #[test]
    fn only_an_inherited_extreme_is_not_of_the_last_attempt() {
        let earlier = Metric::new("loss".into(), Timestamp(0), "1".into());
        let mut own = Metric::new("loss".into(), Timestamp(1), "2".into());
        inherit(&mut own.min, earlier.min.as_ref(), f64::lt);
        inherit(&mut own.max, earlier.max.as_ref(), f64::gt);
        assert!(!is_of_last_attempt(own.min.unwrap().number));
        assert!(is_of_last_attempt(own.max.unwrap().number));
    }
}
