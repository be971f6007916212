//! A run of a pipeline.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::artifact::{Artifacts, Outputs};
use crate::contract::Contract;
use crate::pipeline::Parameters;
use crate::platform::{Platform, PodSettings};
use crate::spec::ParameterSpec;

/// What is known of a run from its beginning.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Run {
    /// Its id, a uid.
    pub id: String,
    /// What people call it.
    pub name: String,
    /// What the API calls it: no other one has this.
    pub resource_name: String,
    /// The name of its pipeline.
    pub pipeline: String,
    /// Where its artifacts go.
    pub root: String,
    /// When it was created, in RFC 3339.
    pub created: String,
    /// When it was to begin.
    pub scheduled: String,
    /// How often what had failed was run again.
    pub retries: u32,
    /// All parameters ([`crate::Pipeline::parameters`]).
    pub parameters: Parameters,
    /// What its pipeline says of the platform.
    pub platform: Arc<Platform>,
}

impl Run {
    /// The folder for all that it makes.
    #[must_use]
    pub fn folder(&self) -> String {
        let root = self.root.split('?').next().unwrap_or_default().trim_end_matches('/');
        // The SDK would take the scheme for a part of the path.
        format!("{}/{}/{}", root.trim_start_matches("file://"), self.pipeline, self.id)
    }
}

/// What is known of one attempt of a step that has begun.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// It is on its way.
    Running,
    /// It has ended well.
    Succeeded {
        /// The contents of its files ([`Step::files`]), as far as they were there.
        files: BTreeMap<String, String>,
    },
    /// An earlier run had the same step.
    Cached {
        /// Which that was.
        id: crate::StepId,
        /// The folder with what it has made.
        folder: String,
        /// The contents of its files.
        files: BTreeMap<String, String>,
    },
    /// It has failed.
    Failed {
        /// Why, in a sentence.
        why: String,
        /// When, in milliseconds since 1970; `None`: it could not begin, and another try is of no use.
        at: Option<u64>,
    },
    /// It was stopped.
    Canceled,
}

/// Where a task stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum TaskState {
    /// It waits for others, or is to begin.
    Pending,
    /// It is on its way.
    Running,
    /// It has ended well.
    Succeeded,
    /// It did not run, because an earlier run has its result.
    Cached,
    /// It does not run.
    Skipped,
    /// It has failed.
    Failed,
    /// It was stopped.
    Canceled,
}

impl TaskState {
    /// Whether it stays so.
    #[must_use]
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Pending | Self::Running)
    }

    /// Whether others get what it gives.
    #[must_use]
    pub fn is_success(self) -> bool {
        matches!(self, Self::Succeeded | Self::Cached)
    }
}

/// A step that is to begin.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    /// Which it is.
    pub id: crate::StepId,
    /// Its place in the run, such as `for-loop-1.3/train`.
    pub path: String,
    /// Its name in its graph.
    pub task: String,
    /// What the platform's part of the pipeline says of it.
    pub settings: PodSettings,
    /// The folder for what it makes.
    pub folder: String,
    /// The files to read when it has ended, by what they are read as.
    pub files: BTreeMap<String, String>,
    /// Its program.
    pub program: Program,
    /// When its backoff is over, in milliseconds since 1970.
    pub not_before: u64,
    /// Whether it needs the workspace of its run.
    pub uses_workspace: bool,
    /// What an earlier step must have to give the same; `None`: nothing is taken from one.
    pub fingerprint: Option<String>,
    /// The values that it takes.
    pub parameters: Parameters,
    /// The artifacts that it takes.
    pub artifacts: Artifacts,
    /// The values that it has to give.
    pub outputs: BTreeMap<String, ParameterSpec>,
}

impl Step {
    /// Whether the files of an earlier step have all that this one has to give.
    #[must_use]
    pub fn can_take(&self, files: &BTreeMap<String, String>) -> bool {
        Contract::values(&self.outputs, files).is_ok()
    }
}

/// The program of a step, with everything put in. As in a pod, `$(NAME)` stands for a variable and `$$` for `$`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Program {
    /// Its image.
    pub image: String,
    /// The command.
    pub command: Vec<String>,
    /// Its arguments.
    pub args: Vec<String>,
    /// Its variables.
    pub env: Vec<(String, String)>,
    /// What it needs, by Kubernetes' names and quantities.
    pub requests: BTreeMap<String, String>,
    /// What it may use at most.
    pub limits: BTreeMap<String, String>,
}

/// How far a run is.
#[derive(Debug, Clone, PartialEq)]
pub struct Progress {
    /// Where it stands.
    pub state: TaskState,
    /// Why it has failed.
    pub error: Option<String>,
    /// What it gives.
    pub outputs: Outputs,
    /// What is to begin now.
    pub start: Vec<Step>,
    /// Its tasks, each before those within it.
    pub tasks: Vec<TaskProgress>,
}

/// How far a task is.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskProgress {
    /// Its place in the run.
    pub path: String,
    /// What people call it.
    pub name: String,
    /// Where it stands.
    pub state: TaskState,
    /// Why it has failed, or does not run.
    pub error: Option<String>,
    /// The attempt that counts, of a step that has one.
    pub step: Option<crate::StepId>,
    /// What it takes.
    pub inputs: Value,
    /// What it gives.
    pub outputs: Outputs,
}
