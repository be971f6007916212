//! Dependencies: a job starts only after other jobs of its namespace have ended.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::names::{JobKey, JobName};

/// A job that must end first. It is written as `[success:|failure:|any:][KIND/]NAME`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    /// The kind in lower case. Without one, the dependency refers to the newest job with the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    pub name: JobName,
    pub outcome: RequiredOutcome,
}

/// How a job must end to satisfy a dependency.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequiredOutcome {
    Success,
    Failure,
    /// In any way, including deletion.
    Any,
}

/// What is known about the job that a dependency refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DependencyState {
    /// No such job has existed since the dependency was declared.
    Missing,
    Unfinished,
    Succeeded,
    Failed,
    /// The job was deleted before it ended.
    Deleted,
}

/// A dependency that is not satisfied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmetDependency {
    pub dependency: Dependency,
    pub state: DependencyState,
}

/// A text that is not a dependency.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a dependency: write the name of a job, optionally after `success:`, `failure:` \
     or `any:`"
)]
pub struct InvalidDependency(String);

/// The kinds other than jobs that a dependency can name, in lower case, with the stored names of
/// their resources.
const OBJECT_KINDS: [(&str, &str); 2] =
    [("experiment", "experiments.kubeflow.org"), ("pipelinerun", "pipelineruns.muster.dev")];

impl Dependency {
    /// The kinds other than jobs that a dependency can name, in lower case.
    pub fn object_kinds() -> impl Iterator<Item = &'static str> {
        OBJECT_KINDS.into_iter().map(|(kind, _)| kind)
    }

    /// Whether a dependency can refer to the objects of a resource.
    pub fn can_refer_to(resource: &str) -> bool {
        OBJECT_KINDS.iter().any(|(_, known)| *known == resource)
    }

    /// The stored name of the resource, if the dependency refers to an experiment or a run.
    pub fn object_resource(&self) -> Option<&'static str> {
        let kind = self.kind.as_deref()?;
        OBJECT_KINDS.into_iter().find(|(known, _)| *known == kind).map(|(_, resource)| resource)
    }

    /// Whether the dependency can refer to this job of the same namespace.
    pub fn refers_to(&self, job: &JobKey) -> bool {
        self.name == job.name
            && self.kind.as_ref().is_none_or(|kind| kind.eq_ignore_ascii_case(&job.kind.0))
    }

    pub fn is_met_by(&self, state: DependencyState) -> bool {
        use DependencyState::{Deleted, Failed, Succeeded};
        matches!(
            (self.outcome, state),
            (RequiredOutcome::Success, Succeeded)
                | (RequiredOutcome::Failure, Failed)
                | (RequiredOutcome::Any, Succeeded | Failed | Deleted)
        )
    }

    fn job(&self) -> String {
        match &self.kind {
            Some(kind) => format!("{kind}/{}", self.name),
            None => self.name.to_string(),
        }
    }
}

/// Also accepts Slurm's `afterok:`, `afternotok:` and `afterany:`.
impl FromStr for Dependency {
    type Err = InvalidDependency;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || InvalidDependency(text.to_owned());
        let (outcome, job) = text.trim().split_once(':').unwrap_or(("success", text.trim()));
        let outcome = match outcome {
            "success" | "afterok" => RequiredOutcome::Success,
            "failure" | "afternotok" => RequiredOutcome::Failure,
            "any" | "afterany" => RequiredOutcome::Any,
            _ => return Err(invalid()),
        };
        let (kind, name) =
            job.split_once('/').map_or((None, job), |(kind, name)| (Some(kind), name));
        if kind
            .is_some_and(|kind| kind.is_empty() || !kind.chars().all(|c| c.is_ascii_alphanumeric()))
        {
            return Err(invalid());
        }
        let name = JobName::new(name).map_err(|_| invalid())?;
        Ok(Self { kind: kind.map(str::to_ascii_lowercase), name, outcome })
    }
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.outcome {
            RequiredOutcome::Success => "",
            RequiredOutcome::Failure => "failure:",
            RequiredOutcome::Any => "any:",
        };
        write!(f, "{prefix}{}", self.job())
    }
}

impl fmt::Display for UnmetDependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.dependency.outcome {
            RequiredOutcome::Success => "succeed",
            RequiredOutcome::Failure => "fail",
            RequiredOutcome::Any => "end",
        };
        let is_job = self.dependency.object_resource().is_none();
        let prefix = if is_job { "job " } else { "" };
        write!(f, "waiting for {prefix}{} to {verb}", self.dependency.job())?;
        let problem = match self.state {
            DependencyState::Unfinished => return Ok(()),
            DependencyState::Missing => "it does not exist (it may have been deleted or expired)",
            DependencyState::Succeeded => "it has succeeded",
            DependencyState::Failed => "it has failed",
            DependencyState::Deleted => "it was deleted before it ended",
        };
        let remedy = if is_job { "run a job" } else { "create one" };
        write!(
            f,
            ", but {problem}: {remedy} of that name, remove the annotation muster.dev/after, or \
             delete this job"
        )
    }
}
