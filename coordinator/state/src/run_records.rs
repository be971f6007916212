//! The records of what made each run (ADR 78).

use muster_model::run_record::LeftOut;
use muster_model::{JobId, Uid};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::state::State;

/// What is known of a job's code and software.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Provenance {
    /// The digest of the folder with its code.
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
    /// The key of a [`SharedValue`], if its folder has links to other places.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) links_out: Option<String>,
}

/// A value that is stored once for all runs that have it, and deleted with the last of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedValue {
    pub(crate) json: String,
    pub(crate) references: u64,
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

impl State {
    /// Returns the software of a job's measured rank, if its node has reported it.
    pub fn software(&self, job: JobId) -> Option<muster_model::run_record::Software> {
        self.shared_value(self.tables().provenances.get(&job)?.software.as_ref()?)
    }

    /// Returns the paths that a job's code lacks, if its client has named them.
    pub fn left_out(&self, job: JobId) -> Option<LeftOut> {
        self.shared_value(self.tables().provenances.get(&job)?.left_out.as_ref()?)
    }

    /// Returns the links that are known to lead out of a job's folder.
    pub(crate) fn links_out(&self, job: JobId) -> Vec<String> {
        let key = self.tables().provenances.get(&job).and_then(|it| it.links_out.as_ref());
        key.and_then(|key| self.shared_value(key)).unwrap_or_default()
    }

    fn shared_value<T: DeserializeOwned>(&self, key: &String) -> Option<T> {
        serde_json::from_str(&self.tables().shared_values.get(key)?.json).ok()
    }
}
