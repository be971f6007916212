//! The arguments of `muster logs`.

use clap::Args;

/// `muster logs`
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// NAME or KIND/NAME. [default: the last run]
    #[arg(value_name = "JOB")]
    pub(crate) job: Option<String>,
    /// Replicas, such as worker-0, or indexes of an array, such as 7 or 1-5. [default: all]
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
