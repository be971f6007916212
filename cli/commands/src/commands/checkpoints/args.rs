//! The flags of `muster checkpoints`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::{NamedObject, Output};

/// The subcommands of `muster checkpoints`.
#[derive(Debug, Subcommand)]
pub(crate) enum CheckpointsCommand {
    /// Make a running job save a checkpoint, and wait until it is committed.
    Save(NamedObject),
    /// List the committed checkpoints.
    #[command(visible_alias = "ls")]
    List(NamedObject),
    /// Read the files of checkpoints on this machine, and compare them with what the ranks
    /// acknowledged.
    Verify(CheckpointSelection),
    /// Remove checkpoints, so that the job does not resume from them.
    Rm {
        #[command(flatten)]
        selection: CheckpointSelection,
        /// Remove all checkpoints, so that the job starts from the beginning.
        #[arg(long, conflicts_with = "names", required_unless_present = "names")]
        all: bool,
    },
    /// Exempt a checkpoint from `keep` and `max_bytes`. A pin holds one checkpoint, so it moves
    /// from the one that had it.
    Pin {
        #[command(flatten)]
        pin: NamedPin,
        /// The name or step of the checkpoint.
        checkpoint: String,
    },
    /// Remove a pin, so that `keep` and `max_bytes` apply to its checkpoint again.
    Unpin(NamedPin),
}

/// A pin of a job.
#[derive(Debug, Args)]
pub(crate) struct NamedPin {
    /// NAME or KIND/NAME.
    pub(crate) job: String,
    /// The name of the pin.
    #[arg(long, default_value = "pinned")]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// Checkpoints of a job.
#[derive(Debug, Args)]
pub(crate) struct CheckpointSelection {
    /// NAME or KIND/NAME.
    pub(crate) job: String,
    /// The names or steps of the checkpoints.
    #[arg(value_name = "CHECKPOINT")]
    pub(crate) names: Vec<String>,
    /// The path of the job's checkpoint directory on this machine. [default: the path that the job
    /// uses]
    #[arg(long, value_name = "DIR")]
    pub(crate) folder: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
}
