//! The specs and statuses of pipelines and their runs, shared by admission and the controllers.

mod legacy_component;
mod package;
pub(crate) mod pipeline;
pub(crate) mod pipeline_experiment;
pub(crate) mod pipeline_run;
pub(crate) mod pipeline_version;
mod porting;
pub(crate) mod recurring_run;
pub(crate) mod schema;
pub(crate) mod step_result;

use std::collections::BTreeMap;

use derive_more::Display;
use muster_apimachinery::parse_time;
use muster_model::Timestamp;
use muster_pipelines::{Macros, Schedule, ScheduleError};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::status::ResourceStatus;
pub use package::{Package, PackageError};
pub use porting::porting_warnings;

/// The qualified resource name of pipeline runs.
pub const RUNS: &str = "pipelineruns.muster.dev";
/// The qualified resource name of step results.
pub const RESULTS: &str = "stepresults.muster.dev";
/// The qualified resource name of recurring runs.
pub const RECURRING: &str = "recurringruns.muster.dev";
/// The qualified resource name of pipeline versions.
pub const VERSIONS: &str = "pipelineversions.pipelines.kubeflow.org";

/// `spec` of a PipelineRun.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunSpec {
    /// The human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// A free-form description.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The uid of the PipelineExperiment that it belongs to.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub experiment: String,
    /// The uploaded version that the pipeline came from, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pipeline_version: Option<VersionReference>,
    /// The compiled pipeline.
    pub pipeline_spec: Value,
    /// The pipeline's platform-specific settings.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub platform_spec: Value,
    /// The values of the pipeline's parameters.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub parameters: Map<String, Value>,
    /// The artifact location, if it is not the default.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pipeline_root: String,
    /// Whether tasks that do not depend on a failed one still start.
    #[serde(skip_serializing_if = "is_false")]
    pub keep_going: bool,
    /// The age from which the result of an earlier run is no longer reused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_cache_age_seconds: Option<u64>,
    /// The uid of the RecurringRun that created this run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub recurring_run: String,
    /// The time for which the RecurringRun scheduled this run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub scheduled_time: String,
    /// Whether termination was requested.
    #[serde(skip_serializing_if = "is_false")]
    pub terminate: bool,
    /// Whether the run is archived.
    #[serde(skip_serializing_if = "is_false")]
    pub archived: bool,
    /// How many retries of the failed steps were requested.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u32,
}

impl RunSpec {
    /// Returns the given parameters with their macros expanded, for the run with this uid.
    pub fn expanded_parameters(&self, uid: &str, created: Timestamp) -> Map<String, Value> {
        let now = i64::try_from(created.0 / 1000).unwrap_or_default();
        let mut parameters = self.parameters.clone();
        Macros { scheduled: None, now, run: uid, index: None }.apply_to(&mut parameters);
        parameters
    }
}

/// The uids of a pipeline and of one of its versions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VersionReference {
    /// The uid of the pipeline.
    pub pipeline_id: String,
    /// The uid of the version; empty for the newest.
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
    /// The pipeline's platform-specific settings.
    pub platform_spec: Value,
}

/// `spec` of a RecurringRun.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecurringSpec {
    /// When it runs, as a cron expression.
    pub cron: String,
    /// The time between runs, if there is no cron expression.
    pub interval_seconds: i64,
    /// The earliest time of a run, in RFC 3339.
    pub start_time: String,
    /// The latest time of a run, in RFC 3339.
    pub end_time: String,
    /// The maximum number of unfinished runs.
    pub max_concurrency: i64,
    /// Whether to run only the last of several missed times.
    pub no_catchup: bool,
    /// Whether scheduling is paused.
    pub disabled: bool,
    /// How many of the runs that have ended are kept; all if it is not set.
    pub history_limit: Option<usize>,
    /// The template of the runs.
    #[serde(flatten)]
    pub run: RunSpec,
}

impl RecurringSpec {
    /// Returns the schedule.
    ///
    /// # Errors
    /// The cron expression is invalid.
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
    /// The scheduled time of the last run.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_scheduled: String,
    /// Why the last run could not start.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Its latest owner who had their role from a binding. Somebody who only has a token's role
    /// does not leave a team when that token ends.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub member: String,
    /// Whether it is suspended because its owner has left the team. Resuming it takes it over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub owner_left: bool,
}

impl ResourceStatus for RecurringStatus {}

// serde passes references.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_false(value: &bool) -> bool {
    !*value
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(value: &u32) -> bool {
    *value == 0
}

/// The state of a run, which is also the object's phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Display)]
#[serde(rename_all = "UPPERCASE")]
#[display("{}", self.as_str())]
pub enum RunState {
    /// The run has not entered any state. Clients see it as pending.
    #[default]
    #[serde(rename = "")]
    New,
    /// The controller has not started the run yet.
    Pending,
    Running,
    Succeeded,
    Failed,
    /// The run is being stopped.
    Canceling,
    /// The run was stopped.
    Canceled,
}

impl RunState {
    const ALL: [Self; 7] = [
        Self::New,
        Self::Pending,
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::Canceling,
        Self::Canceled,
    ];

    /// Returns the state with this name, or `None` if this version has no such state.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Returns the stored name of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::New => "",
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Succeeded => "SUCCEEDED",
            Self::Failed => "FAILED",
            Self::Canceling => "CANCELING",
            Self::Canceled => "CANCELED",
        }
    }

    /// Whether the run has ended.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Canceled)
    }

    /// Whether the run has ended without success.
    pub fn can_retry(self) -> bool {
        matches!(self, Self::Failed | Self::Canceled)
    }
}

/// `status` of a PipelineRun.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunStatus {
    pub state: RunState,
    /// Why it has failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// What its owner should know about it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Whether its deadline has passed.
    #[serde(skip_serializing_if = "is_false")]
    pub overdue: bool,
    /// Its first few metrics as `TASK.NAME`, once it has ended.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub metrics: Map<String, Value>,
    /// The present locations of pipeline roots that were moved, by their former ones.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub moved_roots: BTreeMap<String, String>,
    /// When its first step began.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub start_time: String,
    /// When it ended.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub completion_time: String,
    /// The artifact location in use.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pipeline_root: String,
    /// How many retries have been started.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u32,
    /// The state transitions, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<StateTransition>,
    /// The steps whose results are from earlier runs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub cached: BTreeMap<String, CachedResult>,
    /// The steps that could not be turned into jobs, with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub impossible: BTreeMap<String, String>,
}

impl ResourceStatus for RunStatus {}

impl RunStatus {
    /// Returns the state of a run whose spec requests `retries` retries. A retry that the
    /// controller has not seen yet counts as pending.
    pub fn state_after(&self, retries: u32) -> RunState {
        if self.state == RunState::New || self.retries != retries {
            RunState::Pending
        } else {
            self.state
        }
    }

    /// Returns how many seconds the run has been running, over all its retries. `now` is in Unix
    /// seconds.
    pub fn running_seconds(&self, now: u64) -> u64 {
        let time = |entry: &StateTransition| parse_time(&entry.since).unwrap_or(now);
        let ends = self.history.iter().skip(1).map(time).chain([now]);
        let spans =
            self.history.iter().zip(ends).filter(|(entry, _)| entry.state == RunState::Running);
        spans.map(|(entry, end)| end.saturating_sub(time(entry))).sum()
    }

    /// Records a transition to `state` at time `now`.
    pub fn enter(&mut self, state: RunState, now: &str) {
        if self.state == state {
            return;
        }
        self.state = state;
        self.history.push(StateTransition { state, since: now.into() });
        if self.start_time.is_empty() {
            now.clone_into(&mut self.start_time);
        }
        let completed = if state.is_final() { now } else { "" };
        completed.clone_into(&mut self.completion_time);
    }
}

/// An entry of a run's state history.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StateTransition {
    pub state: RunState,
    /// When the run entered the state.
    pub since: String,
}

/// The result of a step that is reused from an earlier run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CachedResult {
    /// The uid of its job.
    pub step: String,
    /// The folder with the step's outputs.
    pub folder: String,
    /// The contents of its files.
    pub files: BTreeMap<String, String>,
    /// The nodes on which its ranks wrote them, which stay known when its job is deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub writers: Vec<muster_model::NodeId>,
    /// The retry of the run in which it was reused.
    #[serde(skip_serializing_if = "is_zero")]
    pub retries: u32,
}
