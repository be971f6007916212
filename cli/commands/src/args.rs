//! The arguments that several commands share. Those of one command are beside that command.

pub mod duration;
pub mod registries;
pub mod size;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use clap::{Args, ValueEnum};

use crate::exit::Failure;
use crate::target::Target;

/// Flags that every command accepts.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The coordinator, https://HOST:PORT, or several of its members, separated by commas.
    /// [default: the one from `muster login`, or the one that runs on this data directory]
    /// --data-dir on the command line takes precedence over MUSTER_SERVER.
    #[arg(long, global = true, env = "MUSTER_SERVER", value_name = "URL")]
    pub server: Option<String>,
    /// A file with a user token. [default: the one from `muster login`, or the one in the data
    /// directory]
    #[arg(long, global = true, env = "MUSTER_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Where the coordinator and agent on this machine store their data. MUSTER_ENVIRONMENTS moves
    /// environments and images, which are kept apart.
    /// [default: $XDG_DATA_HOME/muster or ~/.local/share/muster]
    #[arg(long, global = true, env = "MUSTER_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The namespace to use. For a member of only one team, the default is that team.
    #[arg(long, short, global = true, env = "MUSTER_NAMESPACE", default_value = "default")]
    pub namespace: String,
    /// The log level of daemons, such as debug or info,muster_coordinator=trace.
    #[arg(long, global = true, env = "MUSTER_LOG", value_name = "FILTER")]
    pub log: Option<String>,
    /// Log in JSON, one object per line.
    #[arg(long, global = true)]
    pub log_json: bool,
    /// Whether the coordinator has accepted the user's credentials during this command.
    #[arg(skip)]
    pub(crate) has_checked_credentials: bool,
    /// Whether `server` may belong to the login's cluster. Finding out can take a request.
    #[arg(skip)]
    pub(crate) is_login_cluster: Arc<OnceLock<bool>>,
    /// Whether any command starts the data directory's daemon, and not only one that submits work.
    #[arg(skip)]
    pub(crate) starts_daemon: bool,
    /// The Slurm job whose daemons this command uses, and starts if necessary.
    #[arg(skip)]
    pub(crate) slurm: Option<Arc<crate::slurm::session::Session>>,
}

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Format {
    /// A table.
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// JSON, for scripts.
    Json,
    /// YAML, for scripts.
    Yaml,
    /// Kind and name only.
    Name,
}

/// The output format of a command.
#[derive(Debug, Clone, Copy, Args)]
pub struct Output {
    /// The output format.
    #[arg(long, short, value_enum, default_value_t)]
    pub output: Format,
}

/// The arguments of a command that acts on one job or other object.
#[derive(Debug, Args)]
pub(crate) struct NamedObject {
    /// NAME, KIND/NAME or KIND NAME.
    #[arg(value_name = "NAME", required = true, num_args = 1..=2)]
    pub(crate) job: Vec<String>,
    #[command(flatten)]
    pub output: Output,
}

impl NamedObject {
    /// Returns the named object. Two arguments must be a kind and a name.
    pub(crate) fn target(&self) -> Result<Target, Failure> {
        let mut targets = Target::parse_all(&self.job);
        match (targets.pop(), targets.pop()) {
            (Some(target), None) => Ok(target),
            _ => {
                let message =
                    format!("name one object as KIND/NAME or KIND NAME, not {:?}", self.job);
                Err(Failure::usage(message))
            }
        }
    }
}

/// Returns a user's name as it is stored. Unlike [`user`], it accepts every name that a manifest
/// can contain.
pub(crate) fn stored_name(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(muster_model::canonical_user_name(text))
}

/// Parses a name that a person can have, and returns it as it is stored.
pub(crate) fn user(text: &str) -> Result<String, String> {
    muster_model::PersonName::new(&muster_model::canonical_user_name(text))
        .map(|name| name.to_string())
        .map_err(|rule| rule.to_string())
}
