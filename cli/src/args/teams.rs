//! The flags of `muster team` and `muster account`.

use clap::{Args, Subcommand};

use super::Output;

/// `muster team`
#[derive(Debug, Args)]
pub(crate) struct Team {
    #[command(subcommand)]
    pub(crate) command: TeamCommand,
}

/// The subcommands of `muster team`.
#[derive(Debug, Subcommand)]
pub(crate) enum TeamCommand {
    /// Create a team: a Profile, which makes a namespace with its roles, quota and queue.
    Create {
        /// The name of the team and of its namespace.
        team: String,
        /// The user who administers the namespace and its members.
        #[arg(long, value_name = "USER", value_parser = user)]
        owner: String,
        /// How many GPUs the team's jobs may use at once. Further jobs wait. [default: no limit]
        #[arg(long, value_name = "COUNT")]
        gpus: Option<u32>,
        #[command(flatten)]
        output: Output,
    },
    /// Change the owner of a team, or its number of GPUs.
    Update {
        /// The name of the team.
        team: String,
        /// The new owner.
        #[arg(long, value_name = "USER", value_parser = user, required_unless_present = "gpus")]
        owner: Option<String>,
        /// How many GPUs the team's jobs may use at once.
        #[arg(long, value_name = "COUNT")]
        gpus: Option<u32>,
        #[command(flatten)]
        output: Output,
    },
    /// List the teams.
    List(Output),
    /// Delete a team, and its namespace with all jobs unless the namespace is older than the team.
    Delete {
        /// The name of the team.
        team: String,
    },
    /// List the members of a team.
    Members {
        /// The name of the team.
        team: String,
        #[command(flatten)]
        output: Output,
    },
    /// Add members to a team, or change their role.
    Add {
        #[command(flatten)]
        members: TeamMembers,
        /// Their role in the team's namespace.
        #[arg(long, value_parser = ["viewer", "editor", "admin"], default_value = "editor")]
        role: String,
    },
    /// Remove members from a team. Their jobs go on.
    Remove(TeamMembers),
}

/// The users to add to a team or to remove from it.
#[derive(Debug, Args)]
pub(crate) struct TeamMembers {
    /// The name of the team.
    pub(crate) team: String,
    /// The names of the users, as in their tokens.
    #[arg(required = true, value_name = "USER")]
    pub(crate) users: Vec<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster account`
#[derive(Debug, Args)]
pub(crate) struct Account {
    #[command(subcommand)]
    pub(crate) command: AccountCommand,
}

/// The subcommands of `muster account`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Run a user's future jobs as a Unix account, on nodes that isolate users.
    Map {
        /// The name of the user, as in their token.
        user: String,
        /// The name of the account on the nodes. [default: the name of the user]
        #[arg(long, value_name = "ACCOUNT")]
        to: Option<String>,
        /// The uid that the account has on every node. [default: its uid on this machine]
        #[arg(long)]
        uid: Option<u32>,
        #[command(flatten)]
        output: Output,
    },
    /// Remove a user's mapping. Their running replicas go on, but cannot restart.
    Unmap {
        /// The name of the user.
        user: String,
    },
    /// List the mappings.
    List(Output),
    /// Set which other accounts the jobs of a namespace may ask for.
    Allow {
        /// The namespace.
        #[arg(value_name = "NAMESPACE")]
        name: String,
        /// None (own-account), any but root (manifest-user), or any (root).
        #[arg(value_name = "ACCOUNTS", value_parser = ["own-account", "manifest-user", "root"])]
        run_as: String,
        #[command(flatten)]
        output: Output,
    },
    /// Start jobs only on nodes that isolate users.
    RequireIsolation {
        /// The namespaces whose jobs this applies to. [default: all]
        #[arg(value_name = "NAMESPACE")]
        names: Vec<String>,
        /// Lift the requirement.
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        output: Output,
    },
}

/// Parses a name that a token can have.
pub(crate) fn user(text: &str) -> Result<String, String> {
    if muster_model::is_dns1035_label(text) {
        return Ok(text.to_owned());
    }
    Err("a user's name has at most 63 of a-z, 0-9 and -, and begins with a letter".into())
}
