//! Changes the records of runs, and counts the references to the values that they share.

use muster_model::package_pins::PackagePins;
use muster_model::run_record::Software;
use muster_model::{
    COMMIT_VARIABLE, DIRTY_VARIABLE, GangSpec, JobId, PodSpec, Reason, ReplicaId,
    UnreadableManifest,
};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use super::Draft;
use crate::run_records::{MarkRun, RecordCode, ReplacedInputs, SharedValue};

/// Larger values are not recorded. This is enough for 2,000 packages.
const MAX_VALUE_BYTES: usize = 64 << 10;
/// The limit for the replaced inputs of one job, including the entry for those that are forgotten.
const MAX_REPLACED_INPUTS: usize = 17;

fn pods(spec: &GangSpec) -> impl Iterator<Item = &PodSpec> {
    spec.all_roles().map(|role| &role.pod)
}

/// No origin of a model shows these, and they may hold tokens.
fn remove_user_variables(spec: &mut GangSpec) {
    for role in spec.all_roles_mut() {
        for container in role.pod.init_containers.iter_mut().chain(&mut role.pod.containers) {
            container.env.retain(|it| it.name == COMMIT_VARIABLE || it.name == DIRTY_VARIABLE);
        }
    }
}

impl Draft<'_> {
    /// Does nothing if the job has been deleted meanwhile.
    pub(crate) fn record_code(&mut self, command: &RecordCode) {
        let Some(job) = self.base.job_by_uid(&command.job) else { return };
        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        self.release_value(record.left_out.take());
        record.left_out = self.share_value(&command.left_out);
        self.release_value(record.links_out.take());
        if !command.links_out.is_empty() {
            record.links_out = self.share_value(&command.links_out);
        }
        // A resumed job starts a new record of its code.
        if record.code.is_some() {
            record.observed_code = None;
        }
        record.code = Some(command.code.clone());
        record.commit.clone_from(&command.commit);
        self.provenances.set(job, Some(record));
    }

    pub(crate) fn mark_run(&mut self, command: &MarkRun) -> Result<(), Reason> {
        let job = self.base.job_by_uid(&command.uid);
        // A mark cannot take back a deletion that has begun.
        let job =
            job.filter(|id| self.base.tables().jobs.get(id).is_none_or(|it| it.deleting.is_none()));
        let job = job.ok_or_else(|| Reason::JobNotFound { job: command.key.clone() })?;
        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        record.is_marked = command.is_marked.unwrap_or(record.is_marked);
        if let Some(note) = &command.note {
            record.note = Some(note.clone()).filter(|note| !note.is_empty());
        }
        self.provenances.set(job, Some(record));
        Ok(())
    }

    pub(crate) fn record_software(&mut self, id: ReplicaId, software: &Software) {
        let gang = &self.expect_job(id.job).gang;
        let is_measured = gang.measured_rank() == id.rank && gang.step() == gang.main_step();
        if !is_measured {
            return;
        }
        let mut record = self.provenances.get(id.job).cloned().unwrap_or_default();
        self.release_value(record.software.take());
        record.software = self.share_value(&Software { settings: None, ..software.clone() });
        // A restarted program reports its software before it has parsed anything.
        if let Some(settings) = &software.settings {
            self.release_value(record.settings.take());
            record.settings = self.share_value(settings);
        }
        self.provenances.set(id.job, Some(record));
    }

    pub(crate) fn package_pins(&self, job: JobId) -> Result<PackagePins, UnreadableManifest> {
        let key = self.provenances.get(job).and_then(|it| it.package_pins.clone());
        let stored = key.and_then(|key| self.shared_values.get(key));
        stored.map_or_else(|| Ok(PackagePins::new()), |pins| pins.parse(job))
    }

    /// Returns false, and keeps the earlier pins, if these are too large.
    pub(crate) fn set_package_pins(&mut self, job: JobId, pins: &PackagePins) -> bool {
        let Some(key) = self.share_value(pins) else { return false };
        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        self.release_value(record.package_pins.replace(key));
        self.provenances.set(job, Some(record));
        true
    }

    pub(crate) fn record_opened_generation(&mut self, job: JobId) {
        let spec = &self.expect_job(job).gang;
        let is_training = spec.step() == spec.main_step() && !spec.is_service();
        if !is_training {
            return;
        }
        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        record.last_trained = Some(self.expect_gang(job).generation);
        self.provenances.set(job, Some(record));
    }

    /// Keeps a job's inputs if this command has changed them, because its existing checkpoints were
    /// made from them.
    pub(crate) fn record_replaced_inputs(&mut self, job: JobId) {
        let Some((old_job, old_gang)) = self.base.job(job).zip(self.base.gang(job)) else { return };
        let is_unchanged = pods(&old_job.gang).eq(pods(&self.expect_job(job).gang))
            && old_gang.downloads.pins == self.expect_gang(job).downloads.pins;
        if is_unchanged {
            return;
        }
        let Some(mut before) = self.base.current_inputs(job) else { return };

        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        // Only the gang tells whether an array, or a job without this record, has run.
        let has_reached_main = before.spec.step() >= before.spec.main_step();
        let opened = self.base.gang(job).filter(|gang| {
            has_reached_main && (gang.opened.is_some() || gang.earlier_starts.is_some())
        });
        let Some(last_generation) = record.last_trained.or(opened.map(|it| it.generation)) else {
            return;
        };
        // An array keeps its generation when it is resumed.
        if before.spec.scheduling.array.is_none() && !before.spec.is_service() {
            // No generation has run since the previous change.
            if record.replaced.last().is_some_and(|it| it.last_generation == last_generation) {
                return;
            }
            record.last_trained = Some(last_generation);
        }

        remove_user_variables(&mut before.spec);
        record.replaced.push(ReplacedInputs { last_generation, inputs: self.share_value(&before) });
        if record.replaced.len() > MAX_REPLACED_INPUTS {
            self.release_value(record.replaced.remove(0).inputs);
            self.release_value(record.replaced[0].inputs.take());
        }
        self.provenances.set(job, Some(record));
    }

    pub(super) fn remove_provenance(&mut self, job: JobId) {
        let Some(record) = self.provenances.get(job).cloned() else { return };
        self.release_value(record.left_out);
        self.release_value(record.software);
        self.release_value(record.settings);
        self.release_value(record.package_pins);
        self.release_value(record.links_out);
        self.release_value(record.observation);
        self.release_value(record.overwritten);
        for entry in record.replaced {
            self.release_value(entry.inputs);
        }
        self.provenances.set(job, None);
    }

    /// Adds a reference to a value, and returns its key.
    pub(super) fn share_value(&mut self, value: &impl Serialize) -> Option<String> {
        let json = serde_json::to_string(value).ok().filter(|it| it.len() <= MAX_VALUE_BYTES)?;
        let key = format!("{:032x}", xxh3_128(json.as_bytes()));
        let references = match self.shared_values.get(key.clone()) {
            // The hash is not cryptographic, and no run may get the value of another.
            Some(known) if known.json != json => return None,
            Some(known) => known.references + 1,
            None => 1,
        };
        self.shared_values.set(key.clone(), Some(SharedValue { json, references }));
        Some(key)
    }

    pub(super) fn release_value(&mut self, key: Option<String>) {
        let Some(key) = key else { return };
        let Some(mut value) = self.shared_values.get(key.clone()).cloned() else { return };
        value.references -= 1;
        self.shared_values.set(key, (value.references > 0).then_some(value));
    }
}
