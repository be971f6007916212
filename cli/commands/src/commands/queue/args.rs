//! The arguments of `muster queue`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::options::QueueOptions;
use crate::args::Format;

/// `muster queue`
#[derive(Debug, Clone, Args)]
pub(crate) struct Queue {
    #[command(subcommand)]
    pub(crate) command: Option<QueueCommand>,
    /// The output format.
    #[arg(long, short, value_enum, default_value_t, global = true)]
    pub(crate) output: Format,
    /// Whether the command line names a namespace.
    #[arg(skip)]
    pub(crate) has_namespace: bool,
}

/// The subcommands of `muster queue`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum QueueCommand {
    /// List the queues with their quotas, usage and waiting jobs, the free GPUs and the priority
    /// classes. This is the default.
    List,
    /// List the GPUs by model, and how many are free.
    Gpus,
    /// Create a team's queue. The jobs of the namespace NAME, or of --namespace, then wait in it.
    /// If the queue exists, only the given options change.
    Create(Box<NamedQueue>),
    /// Change the given options of a queue, and keep all others.
    Update(Box<NamedQueue>),
    /// Delete a queue. Its running jobs continue.
    Delete {
        /// The name of the queue.
        name: String,
    },
    /// Run the scheduler on a trace of jobs in virtual time, to try a policy. This needs no
    /// cluster.
    Replay(ReplayTrace),
}

/// `muster queue replay`
#[derive(Debug, Clone, Args)]
pub(crate) struct ReplayTrace {
    /// A CSV file with the columns submit, duration (both in seconds), gpus and team, or the output
    /// of `muster usage --records -o csv` or of Slurm's `sacct -P`. `-` is standard input.
    pub(crate) trace: PathBuf,
    /// The GPUs of the cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) gpus: u32,
    /// The GPUs of each node. A larger job is a gang.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 8,
        value_parser = clap::value_parser!(u32).range(1..=1024),
    )]
    pub(crate) gpus_per_node: u32,
    /// Replay only the jobs of these teams.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    pub(crate) teams: Vec<String>,
    /// Submit the jobs this many times as fast.
    #[arg(long, value_name = "X", default_value_t = 1.0, value_parser = speed)]
    pub(crate) speed: f64,
    /// Make all jobs preemptible. Each preemption costs its victim 60 seconds.
    #[arg(long)]
    pub(crate) preemptible: bool,
    /// Replay this many times, with durations that vary by up to 1 %, and report the medians.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=999),
    )]
    pub(crate) runs: u32,
    /// Manifests of the queues and settings to try.
    #[arg(long, short, value_name = "FILE")]
    pub(crate) filename: Vec<PathBuf>,
}

/// `muster queue create` and `muster queue update`
#[derive(Debug, Clone, Args)]
pub(crate) struct NamedQueue {
    /// The name of the queue.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) options: QueueOptions,
    /// Print the objects instead of writing them. With `create`, they describe a new queue.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn speed(text: &str) -> Result<f64, String> {
    let speed = text.parse().ok().filter(|speed| (0.001..=1e6).contains(speed));
    speed.ok_or_else(|| "use a number from 0.001 to 1000000, such as 1.5".to_owned())
}
