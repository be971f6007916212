//! The arguments of `muster team`.

use clap::{Args, Subcommand};

use super::subjects::Subjects;
use crate::args::{Output, user};
use crate::commands::queue::options::QueueOptions;

/// `muster team`
#[derive(Debug, Args)]
pub(crate) struct Team {
    #[command(subcommand)]
    pub(crate) command: TeamCommand,
}

/// The subcommands of `muster team`.
#[derive(Debug, Subcommand)]
pub(crate) enum TeamCommand {
    /// Create a team: a Profile, which makes a namespace with its roles. With --gpus it also gets a
    /// queue, in which jobs beyond its quota wait.
    Create {
        /// The name of the team and of its namespace.
        team: String,
        /// The user who administers the namespace and its members.
        #[arg(long, value_name = "USER", value_parser = user)]
        owner: String,
        #[command(flatten)]
        output: Output,
        #[command(flatten, next_help_heading = "Queue")]
        queue: Box<QueueOptions>,
    },
    /// Change the owner of a team, or the given options of its queue.
    Update {
        /// The name of the team.
        team: String,
        /// The new owner.
        #[arg(long, value_name = "USER", value_parser = user)]
        owner: Option<String>,
        #[command(flatten)]
        output: Output,
        #[command(flatten, next_help_heading = "Queue")]
        queue: Box<QueueOptions>,
    },
    /// List the teams.
    List(Output),
    /// Delete a team, and its namespace with all jobs, outputs, volumes, data sets and models,
    /// unless the namespace is older than the team. In a terminal, it asks first.
    Delete(DeleteTeam),
    /// List the members of a team.
    Members {
        /// The name of the team.
        team: String,
        #[command(flatten)]
        output: Output,
    },
    /// Add users or groups to a team, or change their role.
    Add {
        #[command(flatten)]
        members: TeamMembers,
        /// Their role in the team's namespace.
        #[arg(long, value_parser = ["viewer", "editor", "admin"], default_value = "editor")]
        role: String,
    },
    /// Remove users or groups from a team. Their connections and schedules stop; their jobs keep
    /// running.
    Remove(TeamMembers),
}

/// `muster team delete`
#[derive(Debug, Args)]
pub(crate) struct DeleteTeam {
    /// The name of the team.
    pub(crate) team: String,
    /// Only list what would be destroyed.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask.
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The users and groups to add to a team or to remove from it.
#[derive(Debug, Args)]
pub(crate) struct TeamMembers {
    /// The name of the team.
    pub(crate) team: String,
    #[command(flatten)]
    pub(crate) subjects: Subjects,
    #[command(flatten)]
    pub(crate) output: Output,
}
