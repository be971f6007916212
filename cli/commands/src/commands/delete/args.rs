//! The arguments of `muster delete`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};

use crate::args::duration::{age, seconds};

/// `muster delete`
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("filter").multiple(true).conflicts_with("files"))]
pub(crate) struct Delete {
    /// NAME..., TYPE/NAME... or TYPE NAME...; a NAME alone is always a job. With --all or a filter:
    /// TYPE[,TYPE...].
    #[arg(value_name = "NAME", required_unless_present_any = ["files", "filter"])]
    pub(crate) jobs: Vec<String>,
    /// Delete the objects in these manifests.
    #[arg(long = "filename", short = 'f', value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Delete all objects of the type in the namespace, including running ones. Like the filters,
    /// this leaves out steps and trials, which are deleted with their run or experiment.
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
    /// Apply --all or the filters also to earlier runs, such as train@1, with their outputs.
    #[arg(long, requires = "filter")]
    pub(crate) earlier_runs: bool,
    /// Only list what --all or the filters select.
    #[arg(long, requires = "filter")]
    pub(crate) dry_run: bool,
    /// Delete only this file or folder among the outputs of a job that has ended or is suspended.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["files", "filter"])]
    pub(crate) path: Vec<PathBuf>,
    /// What to do with objects that the deleted ones own.
    #[arg(long, value_enum, default_value_t = Cascade::Background)]
    pub(crate) cascade: Cascade,
    /// How long the ranks of jobs get to exit, instead of terminationGracePeriodSeconds: seconds,
    /// or with units, such as 2m.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub(crate) grace_period: Option<Duration>,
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

impl Delete {
    /// Whether it selects objects by `--all` or a filter, and not by their names.
    pub(crate) fn is_bulk(&self) -> bool {
        self.all || self.selector.is_some() || self.older_than.is_some() || self.phase.is_some()
    }
}

/// What to do with objects that a deleted object owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cascade {
    /// Delete them too.
    Background,
    /// Keep them without their owner.
    Orphan,
}
