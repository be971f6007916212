//! Records what runs in place have read and written, and how they have affected each other.

use std::path::Path;

use muster_model::observation::{MAX_LISTED, Output};
use muster_model::{JobId, Rank, ReplicaId};

use super::Draft;
use crate::record::Job;
use crate::run_paths::Overwritten;
use crate::run_records::{ObservedRun, Provenance};

/// How many earlier runs of a folder learn that a new one has written their paths. Older ones
/// have usually learned it from the runs between.
const MAX_NOTIFIED_RUNS: usize = 100;

impl Draft<'_> {
    pub(crate) fn record_observation(&mut self, id: ReplicaId, run: &ObservedRun) {
        let mut record = self.provenance(id.job);
        let node = self.replica(id).map(|replica| replica.node);
        // The last replica on the first one's node reports what was written after that had ended.
        let first = self.replica(ReplicaId { rank: Rank(0), ..id }).map(|replica| replica.node);
        if id.rank != Rank(0) && first.or(record.observer) != node {
            return;
        }
        self.release_value(record.observation.take());
        record.observer = node;
        record.observation = self.share_value(&run.observation);
        if run.code.is_some() {
            record.observed_code.clone_from(&run.code);
        }
        self.provenances.set(id.job, Some(record));

        if let Some(outputs) = run.observation.outputs.as_ref().filter(|it| !it.is_empty()) {
            self.notify_earlier_runs(id.job, outputs);
        }
    }

    pub(crate) fn record_exit(&mut self, job: JobId) {
        let mut record = self.provenance(job);
        if record.observation.is_some() {
            record.last_exit = Some(self.now);
            self.provenances.set(job, Some(record));
        }
    }

    /// Marks the runs in a starting job's folder whose nodes do not see both.
    pub(crate) fn record_rivals(&mut self, id: JobId) {
        let job = self.expect_job(id).clone();
        let Some(folder) = job.folder_in_place() else { return };

        // Nothing tells which of its paths an unobserved run writes again.
        if self.observing_node(&job).is_none() {
            self.set_overwritten(id, Overwritten::clear);
        }

        let base = self.base;
        for other in base.tables().jobs.iter().map(|(_, other)| other) {
            let is_related = |it: &Path| it.starts_with(folder) || folder.starts_with(it);
            if other.id == id || !other.folder_in_place().is_some_and(is_related) {
                continue;
            }
            let first = self.replica(ReplicaId { job: other.id, rank: Rank(0) });
            let is_active =
                first.is_some_and(|it| !it.phase.is_exited()) || base.has_live_replicas(other.id);
            let observer = self.observing_node(&job);
            if is_active && (observer.is_none() || observer != self.observing_node(other)) {
                for id in [id, other.id] {
                    let record = Provenance { has_unseen_rival: true, ..self.provenance(id) };
                    self.provenances.set(id, Some(record));
                }
            }
        }
    }

    fn observing_node(&self, job: &Job) -> Option<muster_model::NodeId> {
        let replica = self.replica(ReplicaId { job: job.id, rank: Rank(0) })?;
        let is_observed = job.gang.role(replica.role).pod.is_observed_in_place();
        is_observed.then_some(replica.node)
    }

    /// Stores with earlier runs which of their paths are no longer theirs. That must stay known
    /// when this run is deleted.
    fn notify_earlier_runs(&mut self, id: JobId, outputs: &[Output]) {
        let job = self.expect_job(id).clone();
        let base = self.base;
        // A private run names what it writes through links as a run in place does.
        let is_in_folder = |job: &Job| {
            job.folder_in_place().is_some() || job.id == id || base.ended_run(job.id).is_some()
        };
        if !is_in_folder(&job) {
            return;
        }
        let jobs = base.tables().jobs.iter().rev().map(|(_, other)| other);
        let others = jobs.filter(|other| {
            other.id != id
                && other.submit_dir.as_deref().map(Path::new)
                    == job.submit_dir.as_deref().map(Path::new)
                && is_in_folder(other)
                && base.status(other.id).is_some_and(|status| status.started.is_some())
                && !base.has_live_replicas(other.id)
        });

        for other in others.take(MAX_NOTIFIED_RUNS) {
            let earlier = base.observation(other.id).and_then(|it| it.outputs);
            self.set_overwritten(other.id, |marks| {
                let Some(earlier) = earlier else {
                    for new in outputs.iter().filter(|it| it.writer.is_own() && it.files.is_none())
                    {
                        if marks.len() < MAX_LISTED {
                            marks.entry(new.path.clone()).or_insert(new.modified_ns);
                        }
                    }
                    return;
                };
                for old in earlier {
                    let replaces = |new: &&Output| {
                        old.path == new.path
                            && !old.path.is_empty()
                            && old.modified_ns < new.modified_ns
                    };
                    if marks.get(&old.path).is_none_or(|time| *time <= old.modified_ns)
                        && let Some(new) = outputs.iter().find(replaces)
                    {
                        marks.insert(old.path, new.modified_ns);
                    }
                }
            });
        }
    }

    fn set_overwritten(&mut self, job: JobId, change: impl FnOnce(&mut Overwritten)) {
        let mut record = self.provenance(job);
        let stored = record.overwritten.clone().and_then(|key| self.shared_values.get(key));
        // Unreadable marks stay, so that the run's paths are still refused.
        let Ok(before) = stored.map(|it| it.parse(job)).transpose() else { return };
        let before: Overwritten = before.unwrap_or_default();
        let mut paths = before.clone();
        change(&mut paths);
        if paths != before {
            self.release_value(record.overwritten.take());
            record.overwritten = self.share_value(&paths);
            self.provenances.set(job, Some(record));
        }
    }

    fn provenance(&self, job: JobId) -> Provenance {
        self.provenances.get(job).cloned().unwrap_or_default()
    }
}
