//! The options for a program. Flags that torchrun, Slurm or Docker also have use the same names.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

/// The variables of the shell that a program gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub enum Export {
    /// The settings of training libraries, such as NCCL_*, TORCH_*, HF_* and WANDB_*.
    #[default]
    Training,
    /// All except the login session's variables.
    All,
    /// Only the variables given with --env and --secret.
    None,
}

/// The help heading of the options that do not apply to manifests.
pub const PROGRAM_OPTIONS_HEADING: &str = "Options for a program";

/// A training program and its options. Values with their own syntax are parsed later, so that all
/// mistakes are reported at once.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = PROGRAM_OPTIONS_HEADING)]
pub struct Program {
    /// The program and its arguments, after --, as with torchrun or srun.
    #[arg(last = true, value_name = "PROGRAM")]
    pub command: Vec<String>,
    /// Run a Python module; its arguments come after --.
    #[arg(long, short)]
    pub module: Option<String>,
    /// How many nodes to train on. With MIN:MAX, the training shrinks and grows with the available
    /// nodes. In a Slurm job, all means its nodes.
    #[arg(long, short = 'N', visible_alias = "nnodes", value_name = "N")]
    pub nodes: Option<String>,
    /// Processes per node: a number, gpu (one per GPU), cpu (one per core), or auto (gpu if there
    /// are any, else cpu). [default: one per GPU if the program is Python, else one]
    #[arg(long, alias = "nproc_per_node", value_name = "K")]
    pub nproc_per_node: Option<String>,
    /// Do not set torchrun's variables, such as RANK and WORLD_SIZE, and start one process. For a
    /// program that would take them as a request for distributed training.
    #[arg(long, conflicts_with_all = ["nodes", "nproc_per_node"])]
    pub no_torchrun_env: bool,
    /// Start a Ray cluster on the nodes, and run the program once, as its driver.
    #[arg(
        long,
        conflicts_with_all = [
            "nproc_per_node", "no_torchrun_env", "array", "pty", "resume", "signal", "parameters",
        ],
    )]
    pub ray: bool,
    /// GPUs per node, or a fraction of a shared GPU, such as 0.5. The default is the first that
    /// applies: (1) one per process if --nproc-per-node is a number; (2) the queue's default; (3)
    /// one per array index or trial; (4) all GPUs of a node, or as many as CUDA_VISIBLE_DEVICES
    /// lists.
    #[arg(long, value_name = "N")]
    pub gpus: Option<String>,
    /// CPU cores per node. [default: all free cores]
    #[arg(long, value_name = "N")]
    pub cpus: Option<String>,
    /// Memory limit per node, such as 16G. Processes that use more are killed.
    #[arg(long, visible_alias = "mem", value_name = "SIZE")]
    pub memory: Option<String>,
    /// Use only nodes with this GPU, such as H100, or with one of several: A100,H100.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    pub gpu_model: Vec<String>,
    /// Use only nodes with this label.
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub node_selector: Vec<String>,
    /// Mount a host path, or a PersistentVolumeClaim, which is created if it is missing:
    /// /mnt/sets:/data:ro, results:/out. An address is mounted read-only, such as the outputs of an
    /// earlier job: job://prep:/in. So is a version of a data set: digits@3:/data.
    #[arg(long, value_name = "SOURCE:TARGET[:ro]")]
    pub volume: Vec<String>,
    /// The job's name. [default: the script's name]
    #[arg(long)]
    pub name: Option<String>,
    /// An environment variable for the program; NAME alone forwards its value from this shell.
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// A file with one environment variable per line.
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Which environment variables to forward to the program. Secrets and machine-specific
    /// variables are not forwarded. Without it, a Slurm job's script passes on all of its own.
    /// [default: training]
    #[arg(long, value_enum, ignore_case = true, value_name = "WHICH")]
    pub export: Option<Export>,
    /// An environment variable, such as HF_TOKEN, to forward in a Secret that is deleted with the
    /// job. A lower-case name is an existing Secret, whose keys become variables.
    #[arg(long, value_name = "VARIABLE|SECRET")]
    pub secret: Vec<String>,
    /// The image to run in. [default: your virtual environment or uv project, or else one with
    /// PyTorch and your requirements.txt]
    #[arg(long)]
    pub image: Option<String>,
    /// A Python version, such as 3.12, or the path of an interpreter or a virtual environment.
    #[arg(long, value_name = "VERSION|PATH")]
    pub python: Option<String>,
    /// Packages to install in addition to PyTorch or the image's packages: "transformers,
    /// datasets<4".
    #[arg(long, value_name = "PACKAGES")]
    pub packages: Vec<String>,
    /// A file with packages to install, as for pip.
    #[arg(long, value_name = "FILE")]
    pub requirements: Vec<PathBuf>,
    /// Install nothing: run the command with the programs that the nodes have.
    #[arg(long, conflicts_with_all = ["image", "python", "packages", "requirements"])]
    pub no_install: bool,
    /// The job's time limit: minutes, HOURS:MINUTES:SECONDS or DAYS-HOURS, as for Slurm, or 90s,
    /// 30m, 2h.
    #[arg(long, short, value_name = "TIME")]
    pub time: Option<String>,
    /// Send the program a signal this long (60 seconds by default) before --time is up or a
    /// preemption stops it, so that it can save its state: USR1@120 or USR1@2m.
    #[arg(long, value_name = "SIGNAL[@TIME]")]
    pub signal: Option<String>,
    /// How long the program may take to save and exit when it is stopped, such as 5m. [default: 30
    /// seconds, or 120 in a Slurm job]
    #[arg(long, value_name = "TIME")]
    pub grace_period: Option<String>,
    /// Restart the program up to this many times, after any failure. [default: restart only after a
    /// rank is killed or a node is lost, as long as the job makes progress]
    #[arg(long, alias = "max_restarts", value_name = "N")]
    pub max_restarts: Option<u32>,
    /// Restart the program once its training has been stuck for this long, such as 5m. That
    /// counts as a failure. [default: only warn]
    #[arg(long, value_name = "TIME", conflicts_with = "pty")]
    pub hang_after: Option<String>,
    /// Fail the job, without a restart, at any of these findings: NotFinite,Deadlock.
    #[arg(long, value_name = "FINDINGS", conflicts_with = "array")]
    pub fail_on: Vec<String>,
    /// Save the training of an unmodified Trainer or Lightning script, and continue it after any
    /// restart.
    #[arg(long, conflicts_with_all = ["array", "pty", "ray"])]
    pub auto_resume: bool,
    /// Arguments to add at every restart, for a program that resumes from its own files only when
    /// told to: '--init_from=resume', or '--ckpt={newest:out/*.pt}' for the last one that it wrote.
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub restart_args: Option<String>,
    /// Disable warm restarts, which keep a standby process with the program's imports in memory.
    #[arg(long)]
    pub no_warm_start: bool,
    /// Run none of Muster's code inside the program, to rule it out as a cause of a problem. The
    /// job then has no findings, warm restarts or record of the files that it reads and writes.
    #[arg(long, conflicts_with_all = ["auto_resume", "fail_on", "hang_after"])]
    pub no_observe: bool,
    /// Run the program once for each index, which it finds in MUSTER_ARRAY_INDEX: 0-99, 1,3,7 or
    /// 0-90:10. With %8 at the end, at most 8 run at a time.
    #[arg(
        long,
        value_name = "INDEXES",
        conflicts_with_all = ["nproc_per_node", "pty", "resume", "topology"],
    )]
    pub array: Option<String>,
    /// Start after this job has succeeded; failure:JOB after it has failed, any:JOB after it has
    /// ended. JOB can also be an experiment or a pipeline run.
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    pub after: Vec<String>,
    /// Call this webhook when the job ends; failure:WEBHOOK only if it fails, finding:WEBHOOK when
    /// its training is stuck, slow or wrong. An admin creates webhooks.
    #[arg(long, value_name = "WEBHOOK", value_delimiter = ',')]
    pub notify: Vec<String>,
    /// The queue to submit to; `muster queue` lists them. [default: the queue named default, if
    /// there is one]
    #[arg(long, value_name = "QUEUE")]
    pub queue: Option<String>,
    /// The name of a priority class.
    #[arg(long, value_name = "CLASS")]
    pub priority: Option<String>,
    /// Run on idle resources, and allow preemption when another job needs them.
    #[arg(long)]
    pub preemptible: bool,
    /// Use nodes that have the same value of this label, such as rack. With preferred:LABEL, use as
    /// few values as possible instead of waiting.
    #[arg(long, value_name = "[preferred:]LABEL")]
    pub topology: Option<String>,
    /// Run the program in a terminal, such as a shell on a GPU, and delete the job when it ends.
    #[arg(long, conflicts_with_all = ["detach", "quiet", "output", "dry_run"])]
    pub pty: bool,
    /// Print the equivalent manifest, and run nothing. Both `muster run` and kubectl accept it.
    /// With a manifest or a compiled pipeline, only check the file.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub search: Search,
}

impl Program {
    /// Returns the valid variables of `--env` and `--env-file`.
    pub fn given_variables(&self) -> Vec<(String, String)> {
        crate::variables::read(&self.env, &self.env_file, &mut Vec::new())
    }
}

pub const SEARCH_OPTIONS_HEADING: &str = "Options for a search";

/// A search for the best options of a program.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = SEARCH_OPTIONS_HEADING)]
pub struct Search {
    /// Try values for an option: lr=1e-4..0.1:log, layers=2..8, dropout=0.0..0.5:0.1 or
    /// optimizer=sgd,adam. Each trial gets --NAME=VALUE, or the value in place of {NAME} in the
    /// command or in --env. This is the same as `muster search`.
    #[arg(
        hide_short_help = true,
        long = "search",
        value_name = "NAME=VALUES",
        conflicts_with_all = ["array", "pty", "resume", "exit_code"],
    )]
    pub parameters: Vec<String>,
    /// The metric to minimize. It can be any name that `muster curves` shows, and its last value
    /// counts.
    #[arg(hide_short_help = true, long, value_name = "METRIC", requires = "parameters")]
    pub minimize: Vec<String>,
    /// The metric to maximize.
    #[arg(hide_short_help = true, long, value_name = "METRIC", requires = "parameters")]
    pub maximize: Vec<String>,
    /// An additional metric to record.
    #[arg(hide_short_help = true, long, value_name = "METRIC", requires = "parameters")]
    pub metric: Vec<String>,
    /// The maximum number of trials. [default: 30]
    #[arg(
        hide_short_help = true,
        long,
        value_name = "N",
        requires = "parameters",
        value_parser = clap::value_parser!(u32).range(1..=1_000_000),
    )]
    pub trials: Option<u32>,
    /// The number of parallel trials. [default: 3]
    #[arg(
        hide_short_help = true,
        long,
        value_name = "N",
        requires = "parameters",
        value_parser = clap::value_parser!(u32).range(1..),
    )]
    pub parallel: Option<u32>,
    /// The search algorithm, such as random, grid or bayesianoptimization. [default: grid if the
    /// trials suffice for all combinations, else multivariate-tpe]
    #[arg(hide_short_help = true, long, value_name = "NAME", requires = "parameters")]
    pub algorithm: Option<String>,
    /// The seed from which the algorithm chooses values. [default: a new one for each search]
    #[arg(hide_short_help = true, long, value_name = "N", requires = "parameters")]
    pub search_seed: Option<u32>,
    /// Stop trials that are worse than the median of the finished ones at the same step.
    #[arg(hide_short_help = true, long, requires = "parameters")]
    pub stop_early: bool,
}
