//! The arguments of `muster logs`.

use clap::Args;

use crate::commands::pipeline::args::PipelineLogs;
use crate::exit::Failure;

/// `muster logs`
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// A job, notebook, service, pipeline run or pod, or an experiment for all its trials, as NAME
    /// or KIND/NAME. [default: the last run]
    #[arg(value_name = "NAME")]
    pub(crate) job: Option<String>,
    /// Replicas, such as worker-0; indexes of an array, such as 7 or 1-5; or tasks of a pipeline
    /// run. [default: all]
    #[arg(value_name = "REPLICA")]
    pub(crate) replicas: Vec<String>,
    /// Follow the logs, across restarts, until the job ends.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Only the last lines of each replica's log.
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u64>,
    /// Print the time of each line.
    #[arg(long)]
    pub(crate) timestamps: bool,
    /// The logs of this generation. [default: the current one]
    #[arg(long, value_name = "N")]
    pub(crate) generation: Option<u32>,
    /// The logs from before the last restart or, if there was none, of the earlier run that `muster
    /// run` replaced.
    #[arg(long, short, conflicts_with = "generation")]
    pub(crate) previous: bool,
}

impl Logs {
    /// Returns the same request for a pipeline run.
    pub(super) fn for_run(&self, run: String) -> Result<PipelineLogs, Failure> {
        if self.previous || self.generation.is_some() {
            return Err(Failure::usage(format!(
                "{run} is a pipeline run; for earlier attempts of its steps, use `muster pipeline \
                 logs {run} --attempt N`"
            )));
        }
        Ok(PipelineLogs {
            run,
            tasks: self.replicas.clone(),
            follow: self.follow,
            attempt: None,
            all_attempts: false,
            tail: self.tail,
            timestamps: self.timestamps,
        })
    }
}
