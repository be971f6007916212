//! The flags of `muster pipeline`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::Output;
use crate::args::duration::seconds;
use crate::commands::get::Get;

/// `muster pipeline`
#[derive(Debug, Subcommand)]
pub(crate) enum PipelineCommand {
    /// Run a KFP pipeline, and follow it until it ends.
    Run(RunPipeline),
    /// List pipeline runs, oldest first.
    #[command(visible_alias = "runs")]
    List(Get),
    /// Show the parameters, outputs and metrics of runs side by side.
    Compare(ComparePipelineRuns),
    /// Create or replace a recurring run.
    #[command(after_help = "`muster suspend`, `resume` and `delete` take recurringrun/NAME.")]
    Schedule(SchedulePipeline),
    /// Upload a pipeline or a component, or add a version to the pipeline of that name.
    Upload(UploadPipeline),
    /// List recurring runs.
    Schedules(Get),
    /// Follow a run until it ends.
    Follow(PipelineRun),
    /// Print the logs of a run's steps.
    Logs(PipelineLogs),
    /// Retry a run's failed steps and their downstream steps.
    Retry(PipelineRun),
    /// Stop a run and its steps.
    Stop(PipelineRun),
    /// List the artifacts of a run.
    Artifacts(PipelineArtifacts),
    /// Show which artifacts each artifact was made from, and which steps use it.
    Lineage(PipelineArtifacts),
    /// Start an MLflow server on this machine, and configure all steps to log to it.
    Mlflow(Mlflow),
}

/// A pipeline, and how to run it.
#[derive(Debug, Default, Args)]
pub(crate) struct PipelineFile {
    /// A Python file, a compiled pipeline (YAML, zip or tar.gz), or an uploaded pipeline as
    /// pipeline/NAME or pipeline/NAME@VERSION.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// The pipeline or component to run, if the Python file has several.
    #[arg(long, value_name = "NAME")]
    pub(crate) function: Option<String>,
    /// A parameter. Lists and objects are written in JSON.
    #[arg(long = "parameter", short = 'p', value_name = "NAME=VALUE")]
    pub(crate) parameters: Vec<String>,
    /// The pipeline root, where artifacts are stored: s3://BUCKET/PREFIX, or a directory on the
    /// nodes. [default: the pipeline's root, or else the cluster's]
    #[arg(long, value_name = "DIR")]
    pub(crate) root: Option<String>,
    /// Mount a data set or remote files in every step, read-only: digits@3:/data, s3://sets/a:/in.
    #[arg(long, value_name = "SOURCE:TARGET")]
    pub(crate) volume: Vec<String>,
    /// Run all steps, instead of using cached results. Later runs reuse the new results.
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Use only cached results that are newer than this, such as 12h or 7d.
    #[arg(long, value_name = "AGE", value_parser = seconds, conflicts_with = "no_cache")]
    pub(crate) max_cache_age: Option<Duration>,
    /// After a failure, still start the tasks and iterations that do not depend on it.
    #[arg(long, short)]
    pub(crate) keep_going: bool,
    /// The queue for all steps; `muster queue` lists the queues.
    #[arg(long, value_name = "QUEUE")]
    pub(crate) queue: Option<String>,
}

/// `muster pipeline schedule`
#[derive(Debug, Args)]
pub(crate) struct SchedulePipeline {
    #[command(flatten)]
    pub(crate) pipeline: PipelineFile,
    /// When to run, in UTC and as in a crontab: "30 2 * * *" is 2:30 each day. A sixth field in
    /// front is the second.
    #[arg(long, value_name = "EXPRESSION", required_unless_present = "every")]
    pub(crate) cron: Option<String>,
    /// The time between runs, such as 30m or 1d. The first starts after this time.
    #[arg(long, value_name = "INTERVAL", value_parser = seconds, conflicts_with = "cron")]
    pub(crate) every: Option<Duration>,
    /// The name of the schedule. [default: the pipeline's name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// How many finished runs to keep. Older ones stay only if they have the last copy of an
    /// artifact; see `muster retention --outputs`. [default: all]
    #[arg(long, value_name = "RUNS")]
    pub(crate) history: Option<u32>,
    /// The maximum number of concurrent runs.
    #[arg(
        long,
        value_name = "RUNS",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=10),
    )]
    pub(crate) max_concurrency: u32,
    /// Backfill every missed run, instead of only the latest.
    #[arg(long)]
    pub(crate) catch_up: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline upload`
#[derive(Debug, Args)]
pub(crate) struct UploadPipeline {
    /// A Python file, a compiled pipeline (YAML, zip or tar.gz), or a component.yaml of Kubeflow
    /// Pipelines 1.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// The pipeline or component to upload, if the Python file has several.
    #[arg(long, value_name = "NAME")]
    pub(crate) function: Option<String>,
    /// The name of the uploaded pipeline. [default: the pipeline's name in the file]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The name of the version. [default: v1, v2 and so on]
    #[arg(long, value_name = "NAME")]
    pub(crate) version_name: Option<String>,
    /// A description of the version.
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline compare`
#[derive(Debug, Args)]
pub(crate) struct ComparePipelineRuns {
    /// The names of the runs.
    #[arg(value_name = "RUN", num_args = 2.., required = true)]
    pub(crate) runs: Vec<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline run`
#[derive(Debug, Args)]
pub(crate) struct RunPipeline {
    #[command(flatten)]
    pub(crate) pipeline: PipelineFile,
    /// The name of the run. [default: the pipeline's name, with a suffix]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Do not wait for the run to end.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// List the pipeline's errors and what its steps need from the cluster, without running it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline mlflow`
#[derive(Debug, Args)]
pub(crate) struct Mlflow {
    /// The port of the server, which listens on loopback only.
    #[arg(long, default_value_t = 5000)]
    pub(crate) port: u16,
}

/// The arguments of a command that acts on one pipeline run.
#[derive(Debug, Args)]
pub(crate) struct PipelineRun {
    /// The name of the run, or its id or run_name from the SDK.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline logs`
#[derive(Debug, Args)]
pub(crate) struct PipelineLogs {
    /// The name of the run, or its id or run_name from the SDK.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    /// The tasks, by their names in the run. [default: all]
    #[arg(value_name = "TASK")]
    pub(crate) tasks: Vec<String>,
    /// Follow the logs, including those of later steps and attempts, until the run ends.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// The logs of this attempt, counted from 1. [default: the last]
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "follow",
        value_parser = clap::value_parser!(u32).range(1..),
    )]
    pub(crate) attempt: Option<u32>,
    /// The logs of all attempts, each with the reason why it failed.
    #[arg(long, conflicts_with = "attempt")]
    pub(crate) all_attempts: bool,
    /// Only the last lines of each log.
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u64>,
    /// Print the time of each line.
    #[arg(long)]
    pub(crate) timestamps: bool,
}

/// `muster pipeline artifacts` and `muster pipeline lineage`
#[derive(Debug, Args)]
pub(crate) struct PipelineArtifacts {
    /// The name of the run, or its id or run_name from the SDK.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

impl PipelineFile {
    /// Returns `NAME[@VERSION]` if the argument names an uploaded pipeline. Neither an existing
    /// file nor a mistyped one does.
    pub(crate) fn uploaded(&self) -> Option<&str> {
        let reference = self.file.to_str()?.strip_prefix("pipeline/")?;
        let is_name = !reference.split('@').next()?.contains(['.', '/']);
        (is_name && !self.file.exists()).then_some(reference)
    }

    pub(crate) fn is_python(&self) -> bool {
        self.file.extension().is_some_and(|extension| extension == "py")
    }
}
