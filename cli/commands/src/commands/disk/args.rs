//! The flags of `muster disk`.

use std::time::Duration;

use clap::{Args, Subcommand};
use muster_model::JobName;

use crate::args::Output;
use crate::args::duration::age;

/// `muster disk`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Disk {
    #[command(subcommand)]
    pub(crate) command: Option<DiskCommand>,
    #[command(flatten)]
    pub(crate) list: List,
}

/// `muster disk list`
#[derive(Debug, Args)]
pub(crate) struct List {
    /// Show the data on all nodes, also on a machine that has caches of its own.
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Show only the data on this node. Can be repeated.
    #[arg(long = "node", value_name = "NAME")]
    pub(crate) nodes: Vec<String>,
    /// Show only the data of this team or namespace. [default: all that you may view]
    #[arg(long, value_name = "NAME")]
    pub(crate) team: Option<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The subcommands of `muster disk`.
#[derive(Debug, Subcommand)]
pub(crate) enum DiskCommand {
    /// Show the data on the nodes, or the caches of this machine. This is the default.
    List(List),
    /// Move the files of a claim that is not in use to another node. Its jobs then run there.
    Move(Move),
    /// Permanently delete the files of a claim or of the team's home, or accept that they are lost.
    Delete(Delete),
    /// Delete earlier runs, such as train@1, with their logs and curves. Current jobs stay.
    Prune(Prune),
    /// Delete the cached folders, data sets and kernels that nothing needs. Jobs stay.
    Clean(Output),
}

/// `muster disk prune`
#[derive(Debug, Args)]
pub(crate) struct Prune {
    /// Delete only the earlier runs of these jobs. [default: all in the namespace]
    #[arg(value_name = "NAME", value_parser = |name: &str| JobName::new(name))]
    pub(crate) names: Vec<JobName>,
    /// Delete only runs that ended at least this long ago, such as 30d.
    #[arg(long, value_name = "DURATION", value_parser = age)]
    pub(crate) older_than: Option<Duration>,
    /// Keep this many of the newest earlier runs of each name.
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) keep: usize,
    /// Also delete runs that have outputs on their nodes, together with these files.
    #[arg(long)]
    pub(crate) outputs: bool,
    /// Also delete this machine's saved files, logs and records of runs, perhaps the last copies.
    #[arg(long)]
    pub(crate) saved_files: bool,
    /// Delete runs in all namespaces.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    /// Only list what would be deleted.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster disk move`
#[derive(Debug, Args)]
pub(crate) struct Move {
    /// What to move, as `muster disk -o wide` names it, such as claim/NAME.
    pub(crate) data: String,
    /// The node that has it. Needed only if several have a copy.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// The node to move it to. [default: the one with the most free space]
    #[arg(long, value_name = "NAME")]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster disk delete`
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// What to delete, as `muster disk -o wide` names it: claim/NAME or home.
    pub(crate) data: String,
    /// The node whose copy is deleted. Needed only if several have one.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Delete the copies on all nodes.
    #[arg(long, conflicts_with = "node")]
    pub(crate) all_nodes: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}
