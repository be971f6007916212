//! The flags of `muster model`.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::args::Output;

/// The subcommands of `muster model`.
#[derive(Debug, Subcommand)]
pub(crate) enum ModelCommand {
    /// Store a copy of a file, directory, checkpoint or artifact as the next version of a model.
    Add(AddVersion),
    /// List the versions of all models, or of one.
    List {
        /// The model.
        name: Option<String>,
        /// List those of all namespaces.
        #[arg(long, short = 'A', conflicts_with = "name")]
        all_namespaces: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show a version and its lineage.
    Show {
        /// NAME@NUMBER or NAME@ALIAS. NAME alone is the newest version.
        #[arg(value_name = "NAME[@VERSION]")]
        version: String,
        #[command(flatten)]
        output: Output,
    },
    /// Point an alias to a version. Services that name the alias roll out that version.
    Alias(SetAlias),
    /// Remove versions that no service uses.
    Rm(RemoveVersions),
}

/// `muster model add`
#[derive(Debug, Args)]
pub(crate) struct AddVersion {
    /// The model. Its first version creates it.
    pub(crate) name: String,
    /// A file or directory, JOB for its latest checkpoint, JOB:PATH for what it has written,
    /// checkpoint://JOB:PIN_OR_STEP[/PATH], or run://RUN/TASK/OUTPUT.
    pub(crate) source: String,
    /// Point this alias to the new version. Can be repeated.
    #[arg(long = "alias", value_name = "ALIAS")]
    pub(crate) aliases: Vec<String>,
    /// A note that is kept with the version.
    #[arg(long, value_name = "TEXT")]
    pub(crate) description: Option<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster model alias`
#[derive(Debug, Args)]
pub(crate) struct SetAlias {
    /// The model or data set.
    pub(crate) name: String,
    /// The alias, such as production.
    pub(crate) alias: String,
    /// The number of a version, or another alias.
    #[arg(required_unless_present = "remove", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) version: Option<String>,
    /// Remove the alias.
    #[arg(long, conflicts_with = "version")]
    pub(crate) remove: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster model rm`
#[derive(Debug, Args)]
pub(crate) struct RemoveVersions {
    /// Versions of one model or data set, or with --all its name.
    #[arg(value_name = "NAME@NUMBER", required = true)]
    pub(crate) versions: Vec<String>,
    /// Remove all versions and aliases. Their numbers are not reused.
    #[arg(long)]
    pub(crate) all: bool,
    /// Also remove the record of the name, so that its numbers start at 1 again.
    #[arg(long, requires = "all")]
    pub(crate) forget: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}
