//! The flags of `muster run`. Those that torchrun, Slurm or Docker have, too, are named as there.

use std::path::PathBuf;

use clap::Args;

use super::Output;

/// `muster run`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster run [OPTIONS] -- PROGRAM [ARG]...\n       muster run [OPTIONS] -m MODULE [-- ARG...]\n       \
                      muster run [OPTIONS] FILE..."
)]
pub(crate) struct Run {
    /// Manifests; - is standard input.
    #[arg(value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Submit the jobs and exit.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// Do not print the ranks' output.
    #[arg(long, short)]
    pub(crate) quiet: bool,
    /// Delete the jobs when they have ended.
    #[arg(long)]
    pub(crate) rm: bool,
    /// Copy what the ranks wrote to this directory when the jobs have ended, if their folder was sent to the nodes.
    #[arg(long, value_name = "DIR", conflicts_with = "detach")]
    pub(crate) fetch: Option<PathBuf>,
    /// The working directory of ranks. [default: the current one; that of the manifest]
    #[arg(long, value_name = "DIR")]
    pub(crate) workdir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) program: Program,
}

/// What stands above the options that manifests have no use for.
pub(super) const FOR_PROGRAMS: &str = "Options for a program";

/// A program to train with, and how. What has a form of its own is read later, so that all mistakes are told at once.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = FOR_PROGRAMS)]
pub(crate) struct Program {
    /// The program and its arguments, after --, as with torchrun or srun.
    #[arg(last = true, value_name = "PROGRAM")]
    pub(crate) command: Vec<String>,
    /// Run a Python module; its arguments come after --.
    #[arg(long, short)]
    pub(crate) module: Option<String>,
    /// How many nodes to train on. With MIN:MAX, the training shrinks and grows with the nodes that have room.
    #[arg(long, short = 'N', visible_alias = "nnodes", value_name = "N")]
    pub(crate) nodes: Option<String>,
    /// Processes on each node: a number, gpu (one for each GPU), cpu (one for each core), or auto (gpu if there are any,
    /// else cpu). [default: one for each GPU, else one]
    #[arg(long, alias = "nproc_per_node", value_name = "K")]
    pub(crate) nproc_per_node: Option<String>,
    /// GPUs on each node. [default: all; one for each process, if --nproc-per-node is a number]
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<String>,
    /// Cores on each node. [default: those that are free]
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Memory on each node, such as 16G. Processes that use more are killed.
    #[arg(long, visible_alias = "mem", value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// The job's name. [default: that of the script]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// A variable for the program; NAME alone passes on the one of this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// A file with a variable on each line.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// The image to run in. [default: your virtual environment or uv project, or else one with PyTorch and your
    /// requirements.txt]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// A Python version, such as 3.12, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub(crate) python: Option<String>,
    /// Packages to install beside PyTorch or what the image has: "transformers, datasets<4".
    #[arg(long, value_name = "PACKAGES")]
    pub(crate) packages: Vec<String>,
    /// A file with packages to install, as for pip.
    #[arg(long, value_name = "FILE")]
    pub(crate) requirements: Vec<PathBuf>,
    /// End the training after this time: minutes, HOURS:MINUTES:SECONDS or DAYS-HOURS, as for Slurm, or 90s, 30m, 2h.
    #[arg(long, short, value_name = "TIME")]
    pub(crate) time: Option<String>,
    /// Send the program a signal so many seconds before --time is up, 60 if not said, so that it saves its state: USR1@120.
    #[arg(long, value_name = "SIGNAL[@SECONDS]")]
    pub(crate) signal: Option<String>,
    /// Start the program again so many times, whatever has failed. [default: never after an error of its own; without a limit
    /// for ranks that were killed or lost with their node]
    #[arg(long, alias = "max_restarts", value_name = "N")]
    pub(crate) max_restarts: Option<u32>,
    /// Run the program in a terminal, such as a shell on a GPU, and delete the job when it ends.
    #[arg(long, conflicts_with_all = ["detach", "quiet", "output", "dry_run"])]
    pub(crate) pty: bool,
    /// Print the manifest that this stands for, and run nothing. `muster run` and kubectl take it.
    #[arg(long)]
    pub(crate) dry_run: bool,
}
