//! The flags of `muster nodes`, as in kubectl.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::maintenance::Maintenance;
use crate::args::Output;
use crate::args::duration::seconds;
use crate::args::size::bytes;

/// `muster nodes`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Nodes {
    #[command(subcommand)]
    pub(crate) command: Option<NodesCommand>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The subcommands of `muster nodes`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodesCommand {
    /// List the nodes. This is the default.
    List(Output),
    /// Install the agent on machines over SSH, and join them to the cluster. Repeating it upgrades
    /// their agents to this program, while their jobs run.
    Add(Add),
    /// Mark nodes as unschedulable. Running gangs are not affected.
    Cordon(NodeNames),
    /// Mark nodes as schedulable.
    Uncordon(Uncordon),
    /// Cordon nodes and evict all gangs that have ranks there. A gang stops as a whole and is
    /// scheduled again, which does not count as a failure. Returns when nothing runs on the nodes
    /// any more.
    Drain(Drain),
    /// Plan a maintenance window, and start only jobs that will finish before it. `muster get
    /// maintenancewindows` lists the windows, and `muster delete maintenancewindow NAME` ends one.
    Maintenance(Maintenance),
    /// Run an all-reduce across nodes, with NCCL on their free GPUs or otherwise over TCP, and find
    /// the node or link that makes it fail.
    Check(CheckNodes),
    /// Set (key=value) or remove (key-) labels of a node. They survive restarts of the agent.
    Label(NodeChanges),
    /// Set (key=value:EFFECT, key:EFFECT) or remove (key:EFFECT-, key-) taints of a node. Effects
    /// are NoSchedule, PreferNoSchedule and NoExecute.
    Taint(NodeChanges),
    /// Permanently remove an unreachable node. Make sure that nothing runs on it any more.
    Remove(Remove),
}

/// `muster nodes add`
#[derive(Debug, Args)]
pub(crate) struct Add {
    /// The machines, as your `ssh` takes them: HOST, USER@HOST or a name from ~/.ssh/config.
    #[arg(value_name = "HOST", required = true)]
    pub(crate) hosts: Vec<String>,
    /// Install the agent in the user's home, even where sudo is available.
    #[arg(long)]
    pub(crate) no_sudo: bool,
    #[command(flatten)]
    pub(crate) output: Output,
    /// Options of `muster agent`. [default: the node's current options]
    #[arg(last = true, value_name = "AGENT OPTION")]
    pub(crate) agent_options: Vec<String>,
}

/// `muster nodes remove`
#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The name of the node.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) data: MoveData,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The flags of `muster nodes drain` and `remove` for the data that only the node has.
#[derive(Debug, Args)]
pub(crate) struct MoveData {
    /// Move the claims, homes, outputs, logs and artifacts that only this node has to other nodes.
    /// Its agent must be running.
    #[arg(long)]
    pub(crate) move_data: bool,
    /// The node to move them to. [default: the one with the most free space]
    #[arg(long, value_name = "NAME", requires = "move_data")]
    pub(crate) to: Option<String>,
}

/// The arguments of `muster nodes cordon` and `uncordon`.
#[derive(Debug, Args)]
pub(crate) struct NodeNames {
    /// The names of the nodes.
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster nodes uncordon`
#[derive(Debug, Args)]
pub(crate) struct Uncordon {
    #[command(flatten)]
    pub(crate) nodes: NodeNames,
    /// Also forget the nodes' past faults, such as the XID of a card that has been reset. Faults
    /// that persist are found again.
    #[arg(long)]
    pub(crate) clear_faults: bool,
}

/// The arguments of `muster nodes label` and `taint`.
#[derive(Debug, Args)]
pub(crate) struct NodeChanges {
    /// The name of the node.
    pub(crate) name: String,
    /// The labels or taints to set or remove.
    #[arg(value_name = "CHANGE", required = true)]
    pub(crate) changes: Vec<String>,
    /// Replace existing values.
    #[arg(long)]
    pub(crate) overwrite: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster nodes drain`
#[derive(Debug, Args)]
pub(crate) struct Drain {
    /// The names of the nodes.
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
    /// The time between SIGTERM and SIGKILL: seconds, or with units, such as 2m. [default: each
    /// pod's terminationGracePeriodSeconds]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub(crate) grace_period: Option<Duration>,
    /// Give up after this time: seconds, or with units, such as 1h30m. The nodes stay cordoned.
    /// [default: never]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub(crate) timeout: Option<Duration>,
    /// Also evict jobs with restartPolicy Never, which start again on other nodes.
    #[arg(long)]
    pub(crate) force: bool,
    /// Evict all gangs at once instead of one after the other.
    #[arg(long)]
    pub(crate) parallel: bool,
    #[command(flatten)]
    pub(crate) data: MoveData,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster nodes check`
#[derive(Debug, Args)]
pub(crate) struct CheckNodes {
    /// The names of the nodes. [default: all that are connected]
    #[arg(value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// Fail below this bus bandwidth, in bytes per second, such as 10G. Default: half of what is
    /// usual for the nodes.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    pub(crate) min_bandwidth: Option<u64>,
    /// How long to wait for a node to respond: seconds, or with units, such as 1m. [default: 10]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    pub(crate) timeout: Option<Duration>,
    /// Cordon the nodes that make the check fail.
    #[arg(long)]
    pub(crate) cordon: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}
