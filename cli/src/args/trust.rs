//! The flags of `muster token`, `login` and `kubeconfig`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::{Output, seconds};

/// `muster token`
#[derive(Debug, Args)]
pub(crate) struct Token {
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

/// The subcommands of `muster token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token and print it. It cannot be shown again.
    Create(TokenCreate),
    /// List all tokens, without their secrets.
    List(Output),
    /// Remove tokens. Machines that have joined with them stay in the cluster; use `token revoke`
    /// for those.
    Remove {
        /// The ids of the tokens, as shown by `muster token list`.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
    },
    /// Revoke the certificates of an agent, a member or a user. They can get new ones with a token.
    ///
    /// A member is also removed, because it issues its own certificates.
    Revoke {
        /// agent/NODE, member/ID or user/NAME; or agent/NODE/AGENT (see the agent's log) for a
        /// former agent of a node.
        #[arg(value_name = "SUBJECT")]
        subject: String,
    },
}

/// `muster token create`
#[derive(Debug, Args)]
pub(crate) struct TokenCreate {
    /// Create a join token for agents or members.
    #[arg(long, value_parser = ["agent", "member"], required_unless_present = "user")]
    pub(crate) role: Option<String>,
    /// How many machines can join with the token.
    #[arg(long, default_value_t = 1, conflicts_with = "user", value_name = "COUNT")]
    pub(crate) uses: u32,
    /// Create a token for this user.
    #[arg(long, conflicts_with = "role", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// The user's role: viewer, editor or admin, in all namespaces or in one. Can be repeated.
    /// Without it, the user has only the roles that teams and role bindings give.
    #[arg(long, value_name = "ROLE[:NAMESPACE]", requires = "user", conflicts_with = "role")]
    pub(crate) grant: Vec<String>,
    /// How long the token is valid: 30m, 12h, 7d. [default: 1h for join tokens, forever for users]
    #[arg(long, value_parser = seconds, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster kubeconfig`
#[derive(Debug, Args)]
pub(crate) struct Kubeconfig {
    /// The address at which clients reach the HTTP API, if it is not the one that it listens on.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) server_address: Option<String>,
    /// The default namespace of clients.
    #[arg(long, short = 'n', default_value = "default", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
    /// Print JSON instead of YAML.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print the operator's certificate as an ExecCredential.
    #[arg(long, hide = true)]
    pub(crate) credential: bool,
}

/// `muster login`
#[derive(Debug, Args)]
pub(crate) struct Login {
    /// The coordinator, https://HOST:PORT, or several of its members, separated by commas.
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// Store a certificate that is valid for a day, instead of the token.
    #[arg(long)]
    pub(crate) certificate: bool,
}
