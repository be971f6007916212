//! The flags of `muster run`. Flags that torchrun, Slurm or Docker also have use the same names.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::Output;

/// `muster run`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster run [OPTIONS] -- PROGRAM [ARG]...\n       muster run [OPTIONS] -m \
                      MODULE [-- ARG...]\n       muster run [OPTIONS] FILE..."
)]
pub(crate) struct Run {
    /// Manifest files or directories; - is standard input.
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
    /// If a program fails, exit with its exit code instead of 1; 128 + N after signal N.
    #[arg(long, conflicts_with = "detach")]
    pub(crate) exit_code: bool,
    /// When the jobs have ended, copy the files that the ranks wrote into this directory. Applies
    /// if the jobs' folder was sent to the nodes.
    #[arg(long, value_name = "DIR", conflicts_with = "detach")]
    pub(crate) fetch: Option<PathBuf>,
    /// Continue an earlier run from its latest checkpoint, with the present files and options.
    /// [default: the run of this program with the newest checkpoint; the jobs of the manifests]
    #[arg(long, value_name = "RUN", conflicts_with_all = ["pty", "dry_run"])]
    pub(crate) resume: Option<Option<String>>,
    /// The working directory of ranks. [default: the current one; that of the manifest]
    #[arg(long, value_name = "DIR")]
    pub(crate) workdir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) program: Program,
}

/// The variables of the shell that a program gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Export {
    /// The settings of training libraries, such as NCCL_*, TORCH_*, HF_* and WANDB_*.
    #[default]
    Training,
    /// All but those of the login session.
    All,
    /// Only those that --env and --secret name.
    None,
}

/// The help heading of the options that do not apply to manifests.
pub(super) const PROGRAM_OPTIONS_HEADING: &str = "Options for a program";

/// A training program and its options. Values with their own syntax are parsed later, so that all
/// mistakes are reported at once.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = PROGRAM_OPTIONS_HEADING)]
pub(crate) struct Program {
    /// The program and its arguments, after --, as with torchrun or srun.
    #[arg(last = true, value_name = "PROGRAM")]
    pub(crate) command: Vec<String>,
    /// Run a Python module; its arguments come after --.
    #[arg(long, short)]
    pub(crate) module: Option<String>,
    /// How many nodes to train on. With MIN:MAX, the training shrinks and grows with the available
    /// nodes.
    #[arg(long, short = 'N', visible_alias = "nnodes", value_name = "N")]
    pub(crate) nodes: Option<String>,
    /// Processes on each node: a number, gpu (one for each GPU), cpu (one for each core), or auto
    /// (gpu if there are any, else cpu). [default: one for each GPU, else one]
    #[arg(long, alias = "nproc_per_node", value_name = "K")]
    pub(crate) nproc_per_node: Option<String>,
    /// GPUs on each node, or a fraction of a shared one, such as 0.5. [default: that of the queue,
    /// else all; one for each process, if --nproc-per-node is a number; one with --array]
    #[arg(long, value_name = "N")]
    pub(crate) gpus: Option<String>,
    /// Cores on each node. [default: those that are free]
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Memory on each node, such as 16G. Processes that use more are killed.
    #[arg(long, visible_alias = "mem", value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Use only nodes with this GPU, such as H100, or with one of several: A100,H100.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    pub(crate) gpu_model: Vec<String>,
    /// Use only nodes with this label.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub(crate) node_selector: Vec<String>,
    /// Mount a path of the nodes, or a claim, which is created if it is missing:
    /// /mnt/sets:/data:ro, results:/out.
    #[arg(long, value_name = "SOURCE:TARGET[:ro]")]
    pub(crate) volume: Vec<String>,
    /// The job's name. [default: that of the script]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// An environment variable for the program; NAME alone passes on its value from this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub(crate) env: Vec<String>,
    /// A file with one environment variable per line.
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Which variables of this shell the program gets. Secrets, and variables that describe this
    /// machine, stay behind.
    #[arg(long, value_enum, default_value_t, ignore_case = true, value_name = "WHICH")]
    pub(crate) export: Export,
    /// A variable of this shell, such as HF_TOKEN, to pass on in a Secret that is deleted with the
    /// job. A lower-case name is an existing Secret, whose keys become variables.
    #[arg(long, value_name = "VARIABLE|SECRET")]
    pub(crate) secret: Vec<String>,
    /// The image to run in. [default: your virtual environment or uv project, or else one with
    /// PyTorch and your requirements.txt]
    #[arg(long)]
    pub(crate) image: Option<String>,
    /// A Python version, such as 3.12, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub(crate) python: Option<String>,
    /// Packages to install in addition to PyTorch or those of the image: "transformers,
    /// datasets<4".
    #[arg(long, value_name = "PACKAGES")]
    pub(crate) packages: Vec<String>,
    /// A file with packages to install, as for pip.
    #[arg(long, value_name = "FILE")]
    pub(crate) requirements: Vec<PathBuf>,
    /// End the training after it has run for this time: minutes, HOURS:MINUTES:SECONDS or
    /// DAYS-HOURS, as for Slurm, or 90s, 30m, 2h.
    #[arg(long, short, value_name = "TIME")]
    pub(crate) time: Option<String>,
    /// Send the program a signal this many seconds (60 by default) before --time is up or a
    /// preemption stops it, so that it can save its state: USR1@120.
    #[arg(long, value_name = "SIGNAL[@SECONDS]")]
    pub(crate) signal: Option<String>,
    /// Restart the program up to this many times, after any failure. [default: never after an error
    /// of its own; without a limit for ranks that were killed or lost with their node]
    #[arg(long, alias = "max_restarts", value_name = "N")]
    pub(crate) max_restarts: Option<u32>,
    /// Run the program once for each index, which it finds in MUSTER_ARRAY_INDEX: 0-99, 1,3,7 or
    /// 0-90:10. With %8 at the end, at most 8 run at a time.
    #[arg(
        long,
        value_name = "INDEXES",
        conflicts_with_all = ["nodes", "nproc_per_node", "pty", "resume", "topology"],
    )]
    pub(crate) array: Option<String>,
    /// Start after this job has succeeded; failure:JOB after it has failed, any:JOB after it has
    /// ended.
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    pub(crate) after: Vec<String>,
    /// The queue to wait in; `muster queue` lists them. [default: the queue named default, if there
    /// is one]
    #[arg(long, value_name = "QUEUE")]
    pub(crate) queue: Option<String>,
    /// The name of a priority class.
    #[arg(long, value_name = "CLASS")]
    pub(crate) priority: Option<String>,
    /// Use any idle resources, and give way when another job needs them.
    #[arg(long)]
    pub(crate) preemptible: bool,
    /// Use nodes that have the same value of this label, such as rack. With preferred:LABEL, use as
    /// few values as possible instead of waiting.
    #[arg(long, value_name = "[preferred:]LABEL")]
    pub(crate) topology: Option<String>,
    /// Run the program in a terminal, such as a shell on a GPU, and delete the job when it ends.
    #[arg(long, conflicts_with_all = ["detach", "quiet", "output", "dry_run"])]
    pub(crate) pty: bool,
    /// Print the equivalent manifest, and run nothing. Both `muster run` and kubectl accept it.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) search: Search,
}

pub(super) const SEARCH_OPTIONS_HEADING: &str = "Options for a search";

/// A search for the best options of a program.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = SEARCH_OPTIONS_HEADING)]
pub(crate) struct Search {
    /// Try values for an option: lr=1e-4..0.1:log, layers=2..8, dropout=0.0..0.5:0.1 or
    /// optimizer=sgd,adam. Each trial gets --NAME=VALUE, or the value in place of {NAME} in the
    /// command or in --env.
    #[arg(
        long = "search",
        value_name = "NAME=VALUES",
        conflicts_with_all = ["array", "pty", "resume", "exit_code"],
    )]
    pub(crate) parameters: Vec<String>,
    /// The metric to minimize. The program prints METRIC=NUMBER or gives it to muster.step, and its
    /// last value counts.
    #[arg(long, value_name = "METRIC", requires = "parameters")]
    pub(crate) minimize: Vec<String>,
    /// The metric to maximize.
    #[arg(long, value_name = "METRIC", requires = "parameters")]
    pub(crate) maximize: Vec<String>,
    /// A further metric to record.
    #[arg(long, value_name = "METRIC", requires = "parameters")]
    pub(crate) metric: Vec<String>,
    /// How many trials to run. [default: 30]
    #[arg(
        long,
        value_name = "N",
        requires = "parameters",
        value_parser = clap::value_parser!(u32).range(1..=1_000_000),
    )]
    pub(crate) trials: Option<u32>,
    /// How many trials run at a time. [default: 3]
    #[arg(
        long,
        value_name = "N",
        requires = "parameters",
        value_parser = clap::value_parser!(u32).range(1..),
    )]
    pub(crate) parallel: Option<u32>,
    /// The search algorithm, such as random, grid or bayesianoptimization. [default: grid if the
    /// trials suffice for all combinations, else multivariate-tpe]
    #[arg(long, value_name = "NAME", requires = "parameters")]
    pub(crate) algorithm: Option<String>,
    /// Stop trials that are worse than the median of the finished ones.
    #[arg(long, requires = "parameters")]
    pub(crate) stop_early: bool,
}
