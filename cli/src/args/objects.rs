//! The arguments of `muster get`, `muster delete` and `muster retention`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};

use super::Output;
use super::duration::{Period, age, period};

/// `muster get`
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// TYPE[,TYPE...] [NAME...] or TYPE/NAME...; by default, jobs of all kinds and the most recent
    /// runs of programs. Types have the same names as in kubectl, such as pytorchjobs, pods, cm or
    /// roles.rbac.authorization.k8s.io. The type `runs` lists current and earlier runs of `muster
    /// run -- PROGRAM`.
    #[arg(value_name = "TYPE[/NAME]")]
    pub(crate) what: Vec<String>,
    /// List objects in all namespaces.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    /// Only objects with these labels: app=x,tier in (a,b).
    #[arg(long, short = 'l', default_value = "", hide_default_value = true)]
    pub(crate) selector: String,
    /// Only objects that belong to this job.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) job: String,
    /// Show all jobs that have ended. By default, a table has only the last 20 of them.
    #[arg(long, short, conflicts_with = "watch")]
    pub(crate) all: bool,
    /// After listing, watch for changes.
    #[arg(long, short)]
    pub(crate) watch: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster delete`
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("filter").multiple(true).conflicts_with("files"))]
pub(crate) struct Delete {
    /// NAME..., TYPE/NAME... or TYPE NAME...; the default type is a job. With --all or a filter:
    /// TYPE[,TYPE...].
    #[arg(value_name = "JOB", required_unless_present_any = ["files", "filter"])]
    pub(crate) jobs: Vec<String>,
    /// Delete the objects in these manifests.
    #[arg(long = "filename", short = 'f', value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Delete all objects of the type in the namespace, including running ones. Like the filters,
    /// this leaves out steps and trials, which go with their run or experiment.
    #[arg(long, group = "filter")]
    pub(crate) all: bool,
    /// Delete the objects with these labels: app=x,tier in (a,b).
    #[arg(long, short = 'l', group = "filter")]
    pub(crate) selector: Option<String>,
    /// Delete the objects that ended at least this long ago, such as 30d. 0s selects all that have
    /// ended.
    #[arg(long, value_name = "DURATION", value_parser = age, group = "filter")]
    pub(crate) older_than: Option<Duration>,
    /// Delete the objects in this phase, such as Succeeded or Failed.
    #[arg(long, group = "filter")]
    pub(crate) phase: Option<String>,
    /// Apply --all or the filters to all namespaces.
    #[arg(long, short = 'A', requires = "filter")]
    pub(crate) all_namespaces: bool,
    /// Only list what --all or the filters select.
    #[arg(long, requires = "filter")]
    pub(crate) dry_run: bool,
    /// What to do with objects that the deleted ones own.
    #[arg(long, value_enum, default_value_t = Cascade::Background)]
    pub(crate) cascade: Cascade,
    /// How many seconds the ranks of jobs get to exit, instead of terminationGracePeriodSeconds.
    #[arg(long, value_name = "SECONDS")]
    pub(crate) grace_period: Option<u64>,
    /// Kill the ranks of jobs: the same as --grace-period=0.
    #[arg(long, conflicts_with = "grace_period")]
    pub(crate) force: bool,
    /// Do not wait until the objects are gone.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Do not fail if an object does not exist.
    #[arg(long)]
    pub(crate) ignore_not_found: bool,
}

/// What to do with objects that a deleted object owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cascade {
    /// Delete them too.
    Background,
    /// Keep them without their owner.
    Orphan,
}

/// `muster retention`
#[derive(Debug, Args)]
pub(crate) struct Retention {
    /// How long to keep everything after it has ended, such as 30d, or `forever`. The options
    /// override it.
    #[arg(value_name = "PERIOD", value_parser = period)]
    pub(crate) all: Option<Period>,
    /// The period for jobs, with their logs and events.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) jobs: Option<Period>,
    /// The period for experiments, with their trials.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) experiments: Option<Period>,
    /// The period for pipeline runs, with their steps and artifacts.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) runs: Option<Period>,
    /// How long later runs may reuse the result of a step.
    #[arg(long, value_name = "PERIOD", value_parser = period)]
    pub(crate) cached_results: Option<Period>,
    #[command(flatten)]
    pub(crate) output: Output,
}
