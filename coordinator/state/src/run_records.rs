//! The records of what made each run (ADR 78).

use muster_model::downloads::DownloadPins;
use muster_model::observation::Observation;
use muster_model::run_record::{LeftOut, ParsedSettings};
use muster_model::{GangSpec, Generation, JobId, JobKey, Timestamp, Uid, UnreadableManifest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::manifest::parse;
use crate::state::State;

/// What is known of a job's code and software.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The digest of the folder with its code at the submission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The key of a [`SharedValue`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left_out: Option<String>,
    /// The key of a [`SharedValue`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) software: Option<String>,
    /// The key of a [`SharedValue`] with what its program has parsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<String>,
    /// The key of a [`SharedValue`] with the versions that its replicas get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) package_pins: Option<String>,
    /// The key of a [`SharedValue`], if its folder has links to other places.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) links_out: Option<String>,
    /// The last generation in which its main step has opened. Arrays and services have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_trained: Option<Generation>,
    /// What the job ran before it was changed, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replaced: Vec<ReplacedInputs>,
    /// The digest of the folder with the code that a run in place has executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_code: Option<String>,
    /// The key of a [`SharedValue`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observation: Option<String>,
    /// The node that has made the observation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) observer: Option<muster_model::NodeId>,
    /// When the last replica of an observed run has exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_exit: Option<Timestamp>,
    /// Whether a job that its node has not observed ran in its folder at the same time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unseen_rival: bool,
    /// The key of a [`SharedValue`] with the paths that later runs have written in its folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) overwritten: Option<String>,
    /// Whether retention and the deletions of many runs leave it alone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_marked: bool,
    /// What a user has written about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

impl Provenance {
    /// Returns the digest of the code that has run, as far as that is known.
    pub fn code_that_ran(&self) -> Option<&str> {
        self.observed_code.as_deref().or(self.code.as_deref())
    }
}

/// See [`crate::Reported::Run`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedRun {
    /// The digest of its code, which the coordinator has stored.
    pub code: Option<String>,
    pub observation: Observation,
}

/// The inputs of the generations after those of the previous entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplacedInputs {
    pub(crate) last_generation: Generation,
    /// The key of a [`SharedValue`] with the [`GangInputs`], unless they exceeded a limit.
    pub(crate) inputs: Option<String>,
}

/// What a generation runs and reads.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GangInputs {
    pub spec: GangSpec,
    pub pins: DownloadPins,
}

/// A value that is stored once for all runs that have it, and deleted with the last of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedValue {
    pub(crate) json: String,
    pub(crate) references: u64,
}

impl SharedValue {
    pub(crate) fn parse<T: DeserializeOwned>(&self, job: JobId) -> Result<T, UnreadableManifest> {
        parse(&self.json, format_args!("the record of job {job}"))
    }
}

/// See [`crate::Body::RecordCode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordCode {
    pub job: Uid,
    pub code: String,
    pub commit: Option<String>,
    pub left_out: LeftOut,
    /// The paths of the links that lead out of the folder, such as those of `--share`.
    pub links_out: Vec<String>,
}

/// See [`crate::Body::MarkRun`]. A field that is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkRun {
    pub key: JobKey,
    pub uid: Uid,
    pub is_marked: Option<bool>,
    /// An empty text removes the note.
    pub note: Option<String>,
}

impl MarkRun {
    /// Returns the command that sets or removes the mark of a job, and leaves its note.
    pub fn of(job: &crate::Job, is_marked: bool) -> Self {
        Self { key: job.key.clone(), uid: job.uid.clone(), is_marked: Some(is_marked), note: None }
    }
}

impl State {
    /// Whether a user has marked a run, so that it is not deleted in bulk.
    pub fn is_marked(&self, job: JobId) -> bool {
        self.tables().provenances.get(&job).is_some_and(|record| record.is_marked)
    }

    /// Returns the software of a job's measured rank, if its node has reported it.
    pub fn software(&self, job: JobId) -> Option<muster_model::run_record::Software> {
        self.known_value(job, self.tables().provenances.get(&job)?.software.as_ref())
    }

    /// Returns the settings that a job's program has parsed. They are no more public than its code.
    pub fn parsed_settings(&self, job: JobId) -> Option<ParsedSettings> {
        self.known_value(job, self.tables().provenances.get(&job)?.settings.as_ref())
    }

    /// Returns what the node of a run in place has seen. No writer is known that another run may
    /// have replaced unseen.
    pub fn observation(&self, job: JobId) -> Option<Observation> {
        let record = self.tables().provenances.get(&job)?;
        let mut observation: Observation = self.known_value(job, record.observation.as_ref())?;
        if record.has_unseen_rival {
            for output in observation.outputs.iter_mut().flatten() {
                output.writer = output.writer.max(muster_model::observation::Writer::Unknown);
            }
        }
        Some(observation)
    }

    pub(crate) fn package_pins(&self, job: JobId) -> muster_model::package_pins::PackagePins {
        let key = self.tables().provenances.get(&job).and_then(|it| it.package_pins.as_ref());
        // Replicas start without pins that are unreadable, and their reports cause a warning.
        self.known_value(job, key).unwrap_or_default()
    }

    /// Returns the paths that a job's code lacks, if its client has named them.
    pub fn left_out(&self, job: JobId) -> Option<LeftOut> {
        self.known_value(job, self.tables().provenances.get(&job)?.left_out.as_ref())
    }

    /// Returns what a job runs and reads now.
    pub fn current_inputs(&self, job: JobId) -> Option<GangInputs> {
        let pins = self.gang(job)?.downloads.pins.clone();
        Some(GangInputs { spec: self.job(job)?.gang.clone(), pins })
    }

    /// Returns the inputs that a job has had up to a generation, or up to now, the oldest first.
    /// `None` stands for those that are not recorded.
    pub fn inputs_until(&self, job: JobId, until: Option<Generation>) -> Vec<Option<GangInputs>> {
        let mut history = Vec::new();
        for entry in self.tables().provenances.get(&job).into_iter().flat_map(|it| &it.replaced) {
            history.push(self.known_value(job, entry.inputs.as_ref()));
            if until.is_some_and(|generation| generation <= entry.last_generation) {
                return history;
            }
        }
        history.push(self.current_inputs(job));
        history
    }

    /// Returns the links that are known to lead out of a job's folder.
    pub(crate) fn links_out(&self, job: JobId) -> Result<Vec<String>, UnreadableManifest> {
        let key = self.tables().provenances.get(&job).and_then(|it| it.links_out.as_ref());
        Ok(self.shared_value(job, key)?.unwrap_or_default())
    }

    pub(crate) fn shared_value<T: DeserializeOwned>(
        &self,
        job: JobId,
        key: Option<&String>,
    ) -> Result<Option<T>, UnreadableManifest> {
        let stored = key.and_then(|key| self.tables().shared_values.get(key));
        stored.map(|value| value.parse(job)).transpose()
    }

    /// For the readers to whom `None` means that the value is unknown, as an unreadable one is.
    fn known_value<T: DeserializeOwned>(&self, job: JobId, key: Option<&String>) -> Option<T> {
        self.shared_value(job, key).ok()?
    }
}
