//! Pipelines and their runs: what their specifications mean, for whoever checks them and for those that act on them.

mod package;

use std::collections::BTreeMap;

use muster_pipelines::{Schedule, ScheduleError};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use package::{Package, PackageError};

/// How runs are stored.
pub const RUNS: &str = "pipelineruns.muster.dev";
/// How the results of steps are stored.
pub const RESULTS: &str = "stepresults.muster.dev";
/// How runs that come again and again are stored.
pub const RECURRING: &str = "recurringruns.muster.dev";
/// How versions of uploaded pipelines are stored.
pub const VERSIONS: &str = "pipelineversions.pipelines.kubeflow.org";

/// `spec` of a PipelineRun.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunSpec {
    /// What people call it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// What it is for.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The uid of the PipelineExperiment that it belongs to.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub experiment: String,
    /// Where the pipeline is from, if it was uploaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pipeline_version: Option<VersionReference>,
    /// The compiled pipeline.
    pub pipeline_spec: Value,
    /// What it says of the platform.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub platform_spec: Value,
    /// Its parameters.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub parameters: Map<String, Value>,
    /// Where its artifacts go, if not where those of others go.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pipeline_root: String,
    /// The uid of the RecurringRun that has started it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub recurring_run: String,
    /// When it was to begin, if it was started by one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub scheduled_time: String,
    /// It is to stop.
    #[serde(skip_serializing_if = "is_false")]
    pub terminate: bool,
    /// It is out of the way.
    #[serde(skip_serializing_if = "is_false")]
    pub archived: bool,
    /// How often what had failed is to run again.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u32,
}

/// The uids of a pipeline and of one of its versions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VersionReference {
    /// The pipeline.
    pub pipeline_id: String,
    /// The version; empty: the newest.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pipeline_version_id: String,
}

/// `spec` of a PipelineVersion, as far as runs need it.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VersionSpec {
    /// The name of its Pipeline.
    pub pipeline_name: String,
    /// The compiled pipeline.
    pub pipeline_spec: Value,
    /// What it says of the platform.
    pub platform_spec: Value,
}

/// `spec` of a RecurringRun.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecurringSpec {
    /// When it runs, as a cron expression.
    pub cron: String,
    /// Or after so many seconds.
    pub interval_seconds: i64,
    /// It does not run before; in RFC 3339.
    pub start_time: String,
    /// It does not run after that.
    pub end_time: String,
    /// So many of its runs may be on their way.
    pub max_concurrency: i64,
    /// Of the times that were missed, only the last one counts.
    pub no_catchup: bool,
    /// It rests.
    pub disabled: bool,
    /// What its runs have in common.
    #[serde(flatten)]
    pub run: RunSpec,
}

impl RecurringSpec {
    /// When it runs.
    ///
    /// # Errors
    /// What is wrong with the cron expression.
    pub fn schedule(&self) -> Result<Schedule, ScheduleError> {
        match &*self.cron {
            "" => Ok(Schedule::Interval(self.interval_seconds.max(1))),
            cron => Schedule::cron(cron),
        }
    }
}

/// `status` of a RecurringRun.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecurringStatus {
    /// How many runs it has started.
    pub runs: u64,
    /// For when the last one was.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_scheduled: String,
    /// Why the last one could not start.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl RecurringStatus {
    /// Reads what a controller has written.
    #[must_use]
    pub fn read(text: Option<&str>) -> Self {
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }
}

// serde asks for references.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_false(value: &bool) -> bool {
    !*value
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(value: &u32) -> bool {
    *value == 0
}

/// Where a run stands, as `status.state` and the phase of its object say.
pub mod state {
    /// Nobody has looked at it.
    pub const PENDING: &str = "PENDING";
    /// It is on its way.
    pub const RUNNING: &str = "RUNNING";
    /// It has ended well.
    pub const SUCCEEDED: &str = "SUCCEEDED";
    /// It has failed.
    pub const FAILED: &str = "FAILED";
    /// It is being stopped.
    pub const CANCELING: &str = "CANCELING";
    /// It was stopped.
    pub const CANCELED: &str = "CANCELED";

    /// Whether it stays so.
    #[must_use]
    pub fn is_final(state: &str) -> bool {
        [SUCCEEDED, FAILED, CANCELED].contains(&state)
    }
}

/// `status` of a PipelineRun.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunStatus {
    /// See [`state`].
    pub state: String,
    /// Why it has failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// When its first step began.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub start_time: String,
    /// When it ended.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub completion_time: String,
    /// Where its artifacts go.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pipeline_root: String,
    /// How often what had failed was run again.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u32,
    /// Where it stood before, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Moment>,
    /// The steps whose results are from earlier runs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cached: BTreeMap<String, Taken>,
    /// The steps that cannot be jobs, and why.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub impossible: BTreeMap<String, String>,
}

impl RunStatus {
    /// Reads what a controller has written.
    #[must_use]
    pub fn read(text: Option<&str>) -> Self {
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// Where a run stands that is to have been tried again so often. Its controller may not know yet.
    #[must_use]
    pub fn state_after(&self, retries: u32) -> &str {
        match &*self.state {
            "" => state::PENDING,
            _ if self.retries != retries => state::PENDING,
            state => state,
        }
    }

    /// Notes where the run stands since now.
    pub fn enter(&mut self, state: &str, now: &str) {
        if self.state == state {
            return;
        }
        state.clone_into(&mut self.state);
        self.history.push(Moment { state: state.into(), since: now.into() });
        if self.start_time.is_empty() {
            now.clone_into(&mut self.start_time);
        }
        let completed = if self::state::is_final(state) { now } else { "" };
        completed.clone_into(&mut self.completion_time);
    }
}

/// Since when a run stood somewhere.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Moment {
    /// See [`state`].
    pub state: String,
    /// Since when.
    pub since: String,
}

/// The result of an earlier step.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Taken {
    /// The uid of its job.
    pub step: String,
    /// The folder with what it has made.
    pub folder: String,
    /// The contents of its files.
    pub files: BTreeMap<String, String>,
}
