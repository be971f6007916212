//! The arguments of `muster coordinator`.

use std::path::PathBuf;

use clap::Args;

use crate::startup::coordinator::Listeners;

/// `muster coordinator`
#[derive(Debug, Args)]
pub(crate) struct Coordinator {
    #[command(flatten)]
    pub(crate) listeners: Listeners,
    /// Join the cluster of this member instead of creating a new one. Ignored if the data directory
    /// already belongs to a cluster.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,
    /// A file with a join token for the role member, for --join. On loopback without TLS: the other
    /// member's token file.
    #[arg(long, value_name = "FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
    /// In a StatefulSet, as in the Helm chart: keep join tokens in the Secrets PREFIX-agent and
    /// PREFIX-member, join with the second, and label the leader's pod. Pod 0 creates the cluster
    /// if there is no token.
    #[arg(long, value_name = "PREFIX", requires = "join", conflicts_with = "join_token_file")]
    pub(crate) join_secrets: Option<String>,
}
