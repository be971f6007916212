//! `muster data`. Names, aliases and listings are those of `muster model`.

mod add;
mod bucket;
mod download;
pub(super) mod only_copies;
mod source;
mod upload;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use muster_folders::sets;
use muster_kinds::models::Catalog::DataSets;
use muster_model::ErrorCode;

pub(super) use self::download::download;
use super::model::args::{RemoveVersions, SetAlias};
use super::model::{alias, remove, show};
use crate::args::{Global, Output};
use crate::exit::Failure;

/// The subcommands of `muster data`.
#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Store a directory, a bucket's prefix or a job's outputs as the next version of a data set.
    Add(AddData),
    /// List the versions of all data sets, or of one.
    List {
        /// The data set.
        name: Option<String>,
        /// List those of all namespaces.
        #[arg(long, short = 'A', conflicts_with = "name")]
        all_namespaces: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show a version, its source, and the nodes that keep it.
    Show {
        /// NAME@NUMBER or NAME@ALIAS. NAME alone is the newest version.
        #[arg(value_name = "NAME[@VERSION]")]
        version: String,
        #[command(flatten)]
        output: Output,
    },
    /// Point an alias to a version. Work that has been submitted keeps its version.
    Alias(SetAlias),
    /// Remove versions that no unfinished work uses, and delete their files from all nodes.
    Rm(RemoveVersions),
}

/// `muster data add`
#[derive(Debug, Args)]
pub(crate) struct AddData {
    /// The data set. Its first version creates it.
    name: String,
    /// A directory or file, s3://BUCKET/PREFIX, JOB:PATH for what a job has written there, or
    /// job://JOB for all its outputs.
    pub(super) source: String,
    /// Point this alias to the new version. Can be repeated.
    #[arg(long = "alias", value_name = "ALIAS")]
    aliases: Vec<String>,
    /// A note that is kept with the version.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    #[command(flatten)]
    output: Output,
}

pub(super) async fn run(global: &Global, command: DataCommand) -> Result<ExitCode, Failure> {
    match command {
        DataCommand::Add(args) => Box::pin(add::run(global, &args)).await?,
        DataCommand::List { name, all_namespaces, output } => {
            show::list(global, DataSets, name.as_deref(), all_namespaces, output.output).await?;
        }
        DataCommand::Show { version, output } => {
            show::show(global, DataSets, &version, output.output).await?;
        }
        DataCommand::Alias(args) => alias(global, DataSets, &args).await?,
        DataCommand::Rm(args) => remove(global, DataSets, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

fn refused(reason: impl ToString) -> Failure {
    Failure::refused(ErrorCode::MODEL_REFUSED, reason.to_string())
}

impl From<sets::Error> for Failure {
    fn from(error: sets::Error) -> Self {
        refused(error)
    }
}
