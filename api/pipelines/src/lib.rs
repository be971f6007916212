//! L1: compiled pipelines.
//!
//! A [`Pipeline`] is the output of the KFP SDK's compiler. [`Pipeline::progress`] computes the
//! state of a run and the steps to start next from the records of the steps that have started. It
//! is a pure function.

#![allow(clippy::result_large_err, reason = "errors quote JSON values, and so do the results")]

mod artifact;
mod cache;
mod channels;
mod contract;
mod error;
mod expression;
mod folder;
mod graph;
mod lineage;
mod macros;
mod pipeline;
mod placeholders;
mod platform;
mod problem;
mod program;
mod references;
mod run;
mod schedule;
mod spec;
mod values;

pub use artifact::{Artifact, Artifacts, Inputs, Outputs};
pub use cache::FILES_KEY;
pub use contract::{
    Attempt, BUCKETS, ExecutorOutput, OUTPUT_FILE, StepId, in_bucket, listed_folder, local_path,
    step_folder, written_entries, written_sizes,
};
pub use error::DEADLINE_EXCEEDED;
pub use folder::{CLAIM_ROOT, StepFolder};
pub use lineage::{ArtifactHistory, ArtifactLink, Direction, Lineage, TaskArtifacts};
pub use macros::Macros;
pub use pipeline::{Parameters, Pipeline};
pub use platform::{CREATE_CLAIM_IMAGE, Platform, PodSettings, WORKSPACE};
pub use problem::{Problem, Problems};
pub use run::{FailureCause, Program, Progress, Record, Run, Step, TaskProgress, TaskState};
pub use schedule::{Schedule, ScheduleError};
pub use spec::{
    ArtifactSpec, Component, Container, Dag, ParameterInput, ParameterSpec, ParameterType,
    PipelineSpec, Task, TriggerStrategy,
};
pub use values::{TypeError, convert as convert_value, name as type_name, read as read_value};

#[cfg(test)]
mod tests;

/// The name of the Secret that holds a namespace's bucket endpoint and credentials.
pub const STORAGE_SECRET: &str = "pipeline-storage";
