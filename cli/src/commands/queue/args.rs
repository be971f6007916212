//! The arguments of `muster queue`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use muster_model::annotations::{ValueType, duration};
use muster_model::{Quantity, ResourceName};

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
    /// List the queues with their quotas, usage and waiting jobs. This is the default.
    List,
    /// Create or replace a team's queue. The jobs of the namespace NAME, or of --namespace, then
    /// wait in it.
    Create(Box<CreateQueue>),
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
    /// of `muster usage --records -o csv`. `-` is standard input.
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
    /// Manifests of the queues and settings to try.
    #[arg(long, short, value_name = "FILE")]
    pub(crate) filename: Vec<PathBuf>,
}

/// `muster queue create`
#[derive(Debug, Clone, Args)]
#[command(group(
    ArgGroup::new("quota").required(true).multiple(true).args(["gpus", "cpus", "memory"]),
))]
pub(crate) struct CreateQueue {
    /// The name of the queue.
    pub(crate) name: String,
    /// The GPUs that the team can always get.
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<u64>,
    /// The CPU cores that the team can always get. [default: not limited]
    #[arg(long, value_name = "N", value_parser = cores)]
    pub(crate) cpus: Option<u64>,
    /// The memory that the team can always get, such as 512Gi. [default: not limited]
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub(crate) memory: Option<u64>,
    /// The group of queues that lend each other their unused quota.
    #[arg(long, value_name = "NAME", default_value = "shared")]
    pub(crate) cohort: String,
    /// Neither borrow nor lend.
    #[arg(long, conflicts_with_all = ["cohort", "borrow", "lend", "weight"])]
    pub(crate) no_cohort: bool,
    /// Borrow at most this many GPUs. [default: all that are unused]
    #[arg(long, value_name = "N", requires = "gpus")]
    pub(crate) borrow: Option<u64>,
    /// Lend at most this many GPUs. [default: all that are unused]
    #[arg(long, value_name = "N", requires = "gpus")]
    pub(crate) lend: Option<u64>,
    /// The team's part of what the cohort has to lend, relative to the other teams. [default: 1]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) weight: Option<String>,
    /// The time limit of a job that sets none, such as 4h.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) default_run_time: Option<String>,
    /// The longest time limit that a job may have, such as 2d.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) max_run_time: Option<String>,
    /// How many GPUs one user may hold in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_gpus_per_user: Option<u32>,
    /// How many jobs one user may run in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_running_jobs_per_user: Option<u32>,
    /// How many jobs of one user may wait in the queue.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) max_waiting_jobs_per_user: Option<u32>,
    /// Print the objects instead of creating them.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn speed(text: &str) -> Result<f64, String> {
    let speed = text.parse().ok().filter(|speed| (0.001..=1e6).contains(speed));
    speed.ok_or_else(|| "use a number from 0.001 to 1000000, such as 1.5".to_owned())
}

fn cores(text: &str) -> Result<u64, String> {
    amount(&ResourceName::cpu(), text)
}

fn bytes(text: &str) -> Result<u64, String> {
    amount(&ResourceName::memory(), text)
}

fn amount(resource: &ResourceName, text: &str) -> Result<u64, String> {
    let quantity = text.parse::<Quantity>().map_err(|error| format!("the quantity {error}"))?;
    resource.amount(quantity).ok_or_else(|| "it is negative or too large".to_owned())
}

fn time(text: &str) -> Result<String, String> {
    duration(text).map(|_| text.to_owned()).ok_or_else(|| format!("use {}", ValueType::Duration))
}
