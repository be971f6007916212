//! The flags of `muster pipeline`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{Get, Output};

/// `muster pipeline`
#[derive(Debug, Subcommand)]
pub(crate) enum PipelineCommand {
    /// Run a pipeline that was compiled with the KFP SDK, and follow it until it ends.
    Run(RunPipeline),
    /// List pipeline runs.
    Runs(Get),
    /// Follow a run until it ends.
    Follow(PipelineRun),
    /// Print the logs of a run's steps.
    Logs(PipelineLogs),
    /// Retry the failed steps of a run. Steps that have succeeded keep their results.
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

/// `muster pipeline run`
#[derive(Debug, Args)]
pub(crate) struct RunPipeline {
    /// The compiled pipeline.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// A parameter. Lists and objects are written in JSON.
    #[arg(long = "parameter", short = 'p', value_name = "NAME=VALUE")]
    pub(crate) parameters: Vec<String>,
    /// The name of the run. [default: that of the pipeline, with a suffix]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Where to store artifacts: s3://BUCKET/PREFIX, or a directory that all nodes share. [default:
    /// that of the pipeline or the coordinator]
    #[arg(long, value_name = "DIR")]
    pub(crate) root: Option<String>,
    /// Run all steps, instead of reusing the results of earlier runs.
    #[arg(long)]
    pub(crate) no_cache: bool,
    /// Do not wait for the run to end.
    #[arg(long, short)]
    pub(crate) detach: bool,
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
    /// The name of the run.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster pipeline logs`
#[derive(Debug, Args)]
pub(crate) struct PipelineLogs {
    /// The name of the run.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    /// The tasks, by their names in the run. [default: all]
    #[arg(value_name = "TASK")]
    pub(crate) tasks: Vec<String>,
}

/// `muster pipeline artifacts` and `muster pipeline lineage`
#[derive(Debug, Args)]
pub(crate) struct PipelineArtifacts {
    /// The name of the run.
    #[arg(value_name = "RUN")]
    pub(crate) run: String,
    #[command(flatten)]
    pub(crate) output: Output,
}
