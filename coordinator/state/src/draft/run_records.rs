//! Changes the records of runs, and counts the references to the values that they share.

use muster_model::run_record::Software;
use muster_model::{JobId, ReplicaId};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use super::Draft;
use crate::level::Feature;
use crate::run_records::{RecordCode, SharedValue};

/// Larger values are not recorded. This is enough for 2,000 packages.
const MAX_VALUE_BYTES: usize = 64 << 10;

impl Draft<'_> {
    /// Does nothing if the job has been deleted meanwhile.
    pub(crate) fn record_code(&mut self, command: &RecordCode) {
        let Some(job) = self.base.job_by_uid(&command.job) else { return };
        if !self.supports(Feature::RunRecords) {
            return;
        }
        let mut record = self.provenances.get(job).cloned().unwrap_or_default();
        self.release_value(record.left_out.take());
        record.left_out = self.share_value(&command.left_out);
        self.release_value(record.links_out.take());
        if !command.links_out.is_empty() {
            record.links_out = self.share_value(&command.links_out);
        }
        record.code = Some(command.code.clone());
        record.commit.clone_from(&command.commit);
        self.provenances.set(job, Some(record));
    }

    pub(crate) fn record_software(&mut self, id: ReplicaId, software: &Software) {
        let gang = &self.expect_job(id.job).gang;
        let is_measured = gang.measured_rank() == id.rank && gang.step() == gang.main_step();
        if !is_measured || !self.supports(Feature::RunRecords) {
            return;
        }
        let mut record = self.provenances.get(id.job).cloned().unwrap_or_default();
        self.release_value(record.software.take());
        record.software = self.share_value(software);
        self.provenances.set(id.job, Some(record));
    }

    pub(super) fn remove_provenance(&mut self, job: JobId) {
        let Some(record) = self.provenances.get(job).cloned() else { return };
        self.release_value(record.left_out);
        self.release_value(record.software);
        self.release_value(record.links_out);
        self.provenances.set(job, None);
    }

    /// Adds a reference to a value, and returns its key.
    fn share_value(&mut self, value: &impl Serialize) -> Option<String> {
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

    fn release_value(&mut self, key: Option<String>) {
        let Some(key) = key else { return };
        let Some(mut value) = self.shared_values.get(key.clone()).cloned() else { return };
        value.references -= 1;
        self.shared_values.set(key, (value.references > 0).then_some(value));
    }
}
