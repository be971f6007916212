//! A run of a pipeline, its steps and its progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::artifact::{Artifacts, Outputs};
use crate::contract::Contract;
use crate::pipeline::Parameters;
use crate::platform::{Platform, PodSettings};
use crate::spec::Definitions;

/// The properties of a run that do not depend on its steps.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Run {
    /// The uid of the run.
    pub id: String,
    /// The display name.
    pub name: String,
    /// The name of the PipelineRun object, which is unique in its namespace.
    pub resource_name: String,
    /// The name of the pipeline.
    pub pipeline: String,
    /// The pipeline root, under which artifacts are stored.
    pub root: String,
    /// The creation time, in RFC 3339.
    pub created: String,
    /// The scheduled start time, in RFC 3339.
    pub scheduled: String,
    /// The number of times that the run was retried.
    pub retries: u32,
    /// The parameters including defaults (see [`crate::Pipeline::parameters`]).
    pub parameters: Parameters,
    /// The platform spec of the pipeline.
    pub platform: Arc<Platform>,
    /// Whether tasks that do not depend on a failed one still start.
    pub keep_going: bool,
    /// Whether the run's deadline has passed, so that only exit tasks may run.
    pub is_overdue: bool,
    /// Whether the run has succeeded. Its results then stand, even if the version that ran it did
    /// not repeat the steps after a retried one.
    pub has_succeeded: bool,
    /// The present locations of pipeline roots that were moved, by their former ones.
    pub moved_roots: BTreeMap<String, String>,
}

impl Run {
    /// Returns the present location of a path that was recorded before its root was moved.
    pub fn relocate(&self, path: &str) -> String {
        let moved = self.moved_roots.iter().find_map(|(former, present)| {
            let rest = path.strip_prefix(former.as_str())?;
            (rest.is_empty() || rest.starts_with('/')).then(|| format!("{present}{rest}"))
        });
        moved.unwrap_or_else(|| path.to_owned())
    }

    /// Returns the folder that holds all outputs of the run.
    pub fn folder(&self) -> String {
        let root = self.root.split('?').next().unwrap_or_default().trim_end_matches('/');
        // The SDK would treat the scheme as part of the path.
        format!("{}/{}/{}", root.trim_start_matches("file://"), self.pipeline, self.id)
    }
}

/// The recorded state of a started attempt of a step.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// The attempt has not ended.
    Running,
    /// The attempt succeeded.
    Succeeded {
        /// The contents of those of its [`Step::files`] that existed.
        files: BTreeMap<String, String>,
    },
    /// The result of an equal step in an earlier run is reused.
    Cached {
        /// The id of the earlier step.
        id: crate::StepId,
        /// The output folder of the earlier step.
        folder: String,
        /// The contents of the earlier step's files.
        files: BTreeMap<String, String>,
    },
    /// The attempt failed.
    Failed {
        /// The reason, for users to read.
        reason: String,
        /// The time of the failure, in Unix milliseconds. `None` means that a retry would not help.
        at: Option<u64>,
        /// What has failed.
        cause: FailureCause,
    },
    /// The attempt was canceled.
    Canceled,
}

impl Record {
    /// Returns a failure that no retry policy applies to.
    pub fn permanent_failure(reason: String) -> Self {
        Self::Failed { reason, at: None, cause: FailureCause::Program }
    }
}

/// What has failed in an attempt of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The step's program.
    Program,
    /// Its node, which was lost or could not start the program.
    Node,
}

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TaskState {
    /// The task waits for others or is about to start.
    Pending,
    /// The task has started and not ended.
    Running,
    /// The task succeeded.
    Succeeded,
    /// The task did not run, because the result of an earlier run is reused.
    Cached,
    /// The task will not run.
    Skipped,
    /// The task failed.
    Failed,
    /// The task was canceled.
    Canceled,
}

impl TaskState {
    const ALL: [Self; 7] = [
        Self::Pending,
        Self::Running,
        Self::Succeeded,
        Self::Cached,
        Self::Skipped,
        Self::Failed,
        Self::Canceled,
    ];

    /// Returns the state with this name, or `None` if this version has no such state.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }

    /// Returns the name of the state in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Running => "RUNNING",
            Self::Succeeded => "SUCCEEDED",
            Self::Cached => "CACHED",
            Self::Skipped => "SKIPPED",
            Self::Failed => "FAILED",
            Self::Canceled => "CANCELED",
        }
    }

    /// Returns whether the state can no longer change.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Pending | Self::Running)
    }

    /// Returns whether downstream tasks can use the task's outputs.
    pub fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::Cached)
    }
}

/// A step that is ready to start.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// The id of this attempt.
    pub id: crate::StepId,
    /// The path of the step in the run, such as `for-loop-1.3/train`.
    pub path: String,
    /// The name of the task in its DAG.
    pub task: String,
    /// The step's settings from the platform spec.
    pub settings: PodSettings,
    /// The folder for the step's outputs.
    pub folder: String,
    /// The files to read after the step has ended, keyed by the name under which their contents are
    /// reported.
    pub files: BTreeMap<String, String>,
    /// The program to run.
    pub program: Program,
    /// The end of the retry backoff, in Unix milliseconds.
    pub not_before: u64,
    /// Whether the step uses the workspace of its run.
    pub uses_workspace: bool,
    /// The cache key, under which later runs find the step's result.
    pub fingerprint: String,
    /// Whether the result of an earlier run may replace this step.
    pub uses_cache: bool,
    /// The input parameters.
    pub parameters: Parameters,
    /// The input artifacts.
    pub artifacts: Artifacts,
    /// The definitions of the outputs.
    pub outputs: Definitions,
}

impl Step {
    /// Returns whether the `earlier` step, which has left `files`, wrote all outputs of this one.
    pub fn can_reuse(&self, earlier: &str, files: &BTreeMap<String, String>) -> bool {
        Contract::values(&self.outputs.parameters, files)
            .is_ok_and(|(_, reported)| reported.unwritten(&self.outputs, earlier, files).is_empty())
    }
}

/// The program of a step, with placeholders resolved. As in a pod, `$(NAME)` refers to a variable
/// and `$$` is a literal `$`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Program {
    /// The container image.
    pub image: String,
    /// The command. If it is empty, the image's entrypoint is used.
    pub command: Vec<String>,
    /// The arguments of the command.
    pub args: Vec<String>,
    /// Environment variables, as names and values.
    pub env: Vec<(String, String)>,
    /// Resource requests, with Kubernetes names and quantities.
    pub requests: BTreeMap<String, String>,
    /// Resource limits, in the same form.
    pub limits: BTreeMap<String, String>,
}

/// The progress of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct Progress {
    /// The state of the root DAG.
    pub state: TaskState,
    /// The reason, if the run failed or was canceled.
    pub error: Option<String>,
    /// The outputs of the pipeline.
    pub outputs: Outputs,
    /// The steps that are ready to start.
    pub start: Vec<Step>,
    /// The running steps that the run's deadline ends.
    pub stop: Vec<crate::StepId>,
    /// All tasks, each before the tasks nested in it.
    pub tasks: Vec<TaskProgress>,
}

/// The progress of a task.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskProgress {
    /// The path of the task in the run.
    pub path: String,
    /// The display name.
    pub name: String,
    /// The state of the task.
    pub state: TaskState,
    /// The reason, if the task failed, was skipped or was canceled.
    pub error: Option<String>,
    /// The id of the current attempt, if the task runs a container.
    pub step: Option<crate::StepId>,
    /// Whether the step asks for a number of ranks, which may write on different nodes.
    pub is_distributed: bool,
    /// The resolved input parameters and artifacts.
    pub inputs: Value,
    /// The outputs, once the task has succeeded.
    pub outputs: Outputs,
}
