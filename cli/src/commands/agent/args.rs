//! The arguments of `muster agent`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;

use crate::startup::node_options::Node;

/// `muster agent`
#[derive(Debug, Args)]
pub(crate) struct Agent {
    /// The address at which other nodes reach the ranks on this node. [default: detected]
    #[arg(long, value_name = "IP")]
    pub(crate) address: Option<IpAddr>,
    /// Run the agent and all jobs as this user, if the agent is started by root. Users are then not
    /// isolated.
    #[arg(long, value_name = "USER")]
    pub(crate) run_as: Option<String>,
    /// Run each job as its own account, or refuse to start. [default: for root without --run-as]
    #[arg(long, conflicts_with = "run_as")]
    pub(crate) isolate_users: bool,
    /// A file with a join token for the role agent. Only needed until the agent has a certificate.
    #[arg(long, value_name = "FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
    /// Check this machine, join the cluster, and exit. `muster nodes add` uses this.
    #[arg(long, hide = true)]
    pub(crate) join_only: bool,
    /// Leave the session of the process that starts the agent.
    #[arg(long, hide = true)]
    pub(crate) background: bool,
    #[command(flatten)]
    pub(crate) node: Node,
}
