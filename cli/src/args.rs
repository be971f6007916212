//! The command line.

use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{
    ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum,
};
use muster_agent::agent::{CutOff, RuntimeChoice};

use crate::exit::Failure;
use crate::target::Target;

mod argument_order;
mod checkpoints;
mod duration;
mod gateway;
mod nodes;
mod notebook;
mod objects;
mod pipeline;
mod queue;
mod registries;
mod run;
mod serve;
mod teams;
mod trust;
mod usage;
#[cfg(test)]
mod variables_reference;
mod web;

pub(crate) use checkpoints::{CheckpointSelection, CheckpointsCommand, NamedPin};
pub(crate) use duration::Period;
use duration::{DurationError, seconds};
pub(crate) use nodes::{CheckNodes, Drain, NodeChanges, NodeNames, Nodes, NodesCommand};
pub(crate) use notebook::{CreateNotebook, Notebook, NotebookCommand, OpenNotebook};
pub(crate) use objects::{Cascade, Delete, Get, Retention};
pub(crate) use pipeline::{
    ComparePipelineRuns, Mlflow, PipelineArtifacts, PipelineCommand, PipelineFile, PipelineLogs,
    PipelineRun, RunPipeline, SchedulePipeline,
};
pub(crate) use queue::{CreateQueue, Queue, QueueCommand, ReplayTrace};
pub(crate) use registries::Registries;
pub(crate) use run::{Export, Program, Run, Search};
pub(crate) use serve::Serve;
pub(crate) use teams::{Account, AccountCommand, Team, TeamCommand, TeamMembers, user};
pub(crate) use trust::{Kubeconfig, Login, Token, TokenCommand, TokenCreate};
pub(crate) use usage::{Usage, UsageField, UsageFormat};
pub(crate) use web::Web;

/// Runs distributed training from the manifest that you already have.
#[derive(Debug, Parser)]
#[command(name = "muster", version, propagate_version = true, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Reads the command line and the environment. Prints an error and exits if they are invalid.
    pub(crate) fn read() -> Self {
        let arguments: Vec<_> = std::env::args_os().collect();
        let matches = parse_frequent_command(&arguments)
            .map_or_else(|| Self::command().try_get_matches_from(&arguments), Ok);
        let matches = matches.unwrap_or_else(|error| {
            argument_order::explain_error(&error, &arguments[1..]).unwrap_or(error).exit()
        });
        let mut cli = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let is_explicit = |flag| matches.value_source(flag) == Some(ValueSource::CommandLine);
        if let Command::Usage(usage) = &mut cli.command {
            usage.all_namespaces |= !is_explicit("namespace");
        }
        if let Command::Queue(queue) = &mut cli.command {
            queue.has_namespace = is_explicit("namespace");
        }

        // These commands need both a server and a data directory.
        let needs_both = matches!(
            cli.command,
            Command::Agent(_) | Command::Coordinator(_) | Command::Up(_) | Command::Login(_)
        );

        // --data-dir on the command line takes precedence over a server from the environment, and
        // its token.
        if is_explicit("data_dir")
            && !is_explicit("server")
            && !needs_both
            && cli.global.server.take().is_some()
        {
            cli.global.token_file = cli.global.token_file.filter(|_| is_explicit("token_file"));
        }

        cli
    }
}

/// Parses a command that scripts call in loops without describing all others to clap, which takes
/// longer than the rest of its start. Returns `None` for other commands, for errors and for
/// requests for help.
fn parse_frequent_command(arguments: &[OsString]) -> Option<ArgMatches> {
    let subcommand = match arguments.get(1)?.to_str()? {
        "apply" => Apply::augment_args(clap::Command::new("apply")),
        "delete" => Delete::augment_args(clap::Command::new("delete")),
        "get" => Get::augment_args(clap::Command::new("get")),
        "run" => Run::augment_args(clap::Command::new("run")),
        "version" => Output::augment_args(clap::Command::new("version")),
        "wait" => Wait::augment_args(clap::Command::new("wait")),
        _ => return None,
    };
    let command = Global::augment_args(clap::Command::new("muster")).subcommand(subcommand);
    command.try_get_matches_from(arguments).ok()
}

/// Flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// The coordinator, https://HOST:PORT, or several of its members, separated by commas.
    /// [default: the one from `muster login`, or the one that runs on this data directory]
    /// --data-dir on the command line takes precedence over MUSTER_SERVER.
    #[arg(long, global = true, env = "MUSTER_SERVER", value_name = "URL")]
    pub(crate) server: Option<String>,
    /// A file with a user token. [default: the one from `muster login`, or the one in the data
    /// directory]
    #[arg(long, global = true, env = "MUSTER_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Where the coordinator and agent on this machine store their data.
    /// [default: $XDG_DATA_HOME/muster or ~/.local/share/muster]
    #[arg(long, global = true, env = "MUSTER_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The namespace to use.
    #[arg(long, short, global = true, env = "MUSTER_NAMESPACE", default_value = "default")]
    pub(crate) namespace: String,
    /// The log level of daemons, such as debug or info,muster_coordinator=trace.
    #[arg(long, global = true, env = "MUSTER_LOG", value_name = "FILTER")]
    pub(crate) log: Option<String>,
    /// Log in JSON, one object per line.
    #[arg(long, global = true)]
    pub(crate) log_json: bool,
}

/// The subcommands of `muster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a training program or submit manifests, follow the jobs, and exit with their result.
    Run(Box<Run>),
    /// Serve a model, and print its URL and a curl command that calls it.
    Serve(Serve),
    /// Start a coordinator and an agent on this machine.
    Up(Up),
    /// Stop the coordinator and agent on this machine. Running jobs continue when they are started
    /// again.
    Down,
    /// Create or change jobs and other objects from manifests.
    Apply(Apply),
    /// List jobs, pods, nodes, events and other objects.
    Get(Get),
    /// Show the details of a job or another object.
    Describe(NamedObject),
    /// Plot or export the results of an experiment, or serve Katib's gRPC APIs.
    #[command(subcommand)]
    Experiment(ExperimentCommand),
    /// Run compiled pipelines and inspect their results.
    #[command(subcommand)]
    Pipeline(PipelineCommand),
    /// Print the logs of a job's ranks.
    Logs(Logs),
    /// Show the current CPU, memory and GPU usage of nodes and jobs.
    Top(Top),
    /// List, create or delete the queues of teams, or try a policy on a trace.
    Queue(Queue),
    /// Show the GPU hours of users, teams and queues.
    Usage(Usage),
    /// Open the web page in your browser.
    Web(Web),
    /// Run a program in a running replica.
    Exec(Exec),
    /// Copy files from a job's ranks to this machine.
    Cp(Copy),
    /// Delete jobs and other objects.
    Delete(Delete),
    /// Suspend a job: stop its ranks and free its resources.
    #[command(alias = "stop")]
    Suspend(NamedObject),
    /// Resume a suspended job, or continue a failed one from its checkpoints.
    Resume(NamedObject),
    /// Change the number of Workers of an elastic job.
    Scale(Scale),
    /// Make a running job save a checkpoint, and wait until it is committed.
    Checkpoint(NamedObject),
    /// List, verify or remove the checkpoints of a job.
    #[command(subcommand)]
    Checkpoints(CheckpointsCommand),
    /// Show the Python stack traces of a job's ranks, outliers first.
    Stacks(NamedObject),
    /// Wait until a job or another object meets a condition.
    Wait(Wait),
    /// Explain why a job is waiting, or what an error code means.
    Explain(Explain),
    /// Create, open, stop and start JupyterLab notebooks.
    Notebook(Notebook),
    /// List example manifests, or write them to a directory.
    Examples(Examples),
    /// List, check, cordon, drain, label, taint or remove nodes.
    Nodes(Nodes),
    /// List the members of the coordinator, remove one, or transfer leadership.
    Members(Members),
    /// Create, list and delete teams, and add or remove their members.
    Team(Team),
    /// Map users to Unix accounts, and require isolation between them.
    Account(Account),
    /// Create, list and remove tokens for joining machines and for users.
    Token(Token),
    /// Print a kubeconfig for kubectl and the Kubeflow SDKs.
    Kubeconfig(Kubeconfig),
    /// Save a coordinator's address and a user token for later commands.
    Login(Login),
    /// Delete the credentials that `muster login` saved.
    Logout,
    /// Show your user name and roles.
    Whoami(Output),
    /// Show or set how long finished jobs, experiments and pipeline runs are kept.
    Retention(Retention),
    /// Write the coordinator's state to a file.
    Backup(Backup),
    /// Create the data directory of a new coordinator from a backup.
    Restore(Restore),
    /// List, build and prune the cached environments that images map to.
    Env(Env),
    /// Show the caches on this machine, their sizes and their budgets.
    Disk(Output),
    /// Check this machine's GPUs, networks and limits, and say what to fix.
    Doctor(Output),
    /// Show the coordinator's status.
    Status(Output),
    /// Collect logs and state for a bug report, without secrets.
    Debug(Debug),
    /// Run a coordinator.
    Coordinator(Coordinator),
    /// Run an agent.
    Agent(Agent),
    /// Print the version.
    Version(Output),
    /// Print a completion script.
    Completions {
        /// The shell to generate the script for.
        shell: clap_complete::Shell,
    },
}

/// An output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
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
pub(crate) struct Output {
    /// The output format.
    #[arg(long, short, value_enum, default_value_t)]
    pub(crate) output: Format,
}

/// `muster up`
#[derive(Debug, Clone, Args)]
pub(crate) struct Up {
    /// Run in the background; return once everything is ready.
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// Stop after this time without requests and running jobs.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub(crate) exit_when_idle: Option<Duration>,
    /// Set when another muster process starts this one and waits for a message on standard output.
    #[arg(long, hide = true)]
    pub(crate) background: bool,
    #[command(flatten)]
    pub(crate) listeners: Listeners,
    #[command(flatten)]
    pub(crate) node: Node,
}

/// Where a coordinator listens.
#[derive(Debug, Clone, Args)]
pub(crate) struct Listeners {
    /// The address of the gRPC API. Port 0 selects a free port.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7450")]
    pub(crate) listen: SocketAddr,
    /// The address of the HTTP API: Kubernetes API, /healthz, /readyz, /metrics.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7451")]
    pub(crate) http_listen: SocketAddr,
    #[command(flatten)]
    pub(crate) gateway: gateway::Gateway,
    /// Mark a node as unreachable after this time without contact to its agent.
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "10")]
    pub(crate) lease: Duration,
    /// Use TLS on loopback too. It is always used on other addresses.
    #[arg(long)]
    pub(crate) tls: bool,
    /// The address at which other members, agents and clients reach the gRPC API. [default: that of
    /// --listen]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Where to store pipeline artifacts: s3://BUCKET/PREFIX, or a directory that all nodes share.
    /// [default: artifacts in the data directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) pipeline_root: Option<PathBuf>,
    /// The size limit for pipeline artifacts, such as 200GB. The least recently used are deleted
    /// first, and never those of unfinished runs. [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub(crate) artifact_limit: Option<u64>,
}

/// Parses a size in bytes: a Kubernetes quantity such as `200G` or `200Gi`, optionally followed by
/// `B`.
fn disk_budget(text: &str) -> Result<u64, String> {
    // A forgotten or lower-case unit (`m` is a thousandth) would empty every cache.
    match size(text)? {
        bytes @ 1_000_000.. => Ok(bytes),
        _ => Err("it is less than 1MB; write a size with its unit, such as 500MB or 200GB".into()),
    }
}

fn size(text: &str) -> Result<u64, String> {
    let text = text.strip_suffix('B').unwrap_or(text);
    let quantity: muster_model::Quantity =
        text.parse().map_err(|error: muster_model::QuantityError| format!("it {error}"))?;
    quantity.units().ok_or_else(|| "it is not a size".into())
}

/// The settings of a node.
#[derive(Debug, Clone, Args)]
pub(crate) struct Node {
    /// The node's name. [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,
    /// Resources that override or extend the detected ones: cpu=8,nvidia.com/gpu=4.
    #[arg(long, value_name = "NAME=QUANTITY,..")]
    pub(crate) capacity: Option<String>,
    /// A YAML file that maps images to environments. [default: DATA_DIR/images.yaml if it exists]
    #[arg(long, value_name = "FILE", env = "MUSTER_IMAGES")]
    pub(crate) images: Option<PathBuf>,
    /// How to run containers: process (in an environment for the image), container (from the
    /// image), or auto (from the image if there is no environment for it).
    #[arg(long, value_name = "RUNTIME", default_value = "auto", env = "MUSTER_RUNTIME")]
    pub(crate) runtime: RuntimeChoice,
    /// The socket of the Docker or Podman daemon to run images with. [default: the first usual one
    /// that responds]
    #[arg(long, value_name = "SOCKET", env = "MUSTER_ENGINE")]
    pub(crate) engine: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) registries: Registries,
    /// The directory for PersistentVolumeClaims. Use a file system that all nodes mount to share
    /// them between nodes. [default: DATA_DIR/agent/claims]
    #[arg(long, value_name = "DIR", env = "MUSTER_CLAIMS_DIR")]
    pub(crate) claims_dir: Option<PathBuf>,
    /// The limit for cached environments, images, folders and models together, such as 200GB. The
    /// least recently used are deleted first, and never those in use. [default: 70 % of the file
    /// system]
    #[arg(long, value_name = "SIZE", env = "MUSTER_DISK_BUDGET", value_parser = disk_budget)]
    pub(crate) disk_budget: Option<u64>,
    /// The limit for the log of each replica and start, such as 1GB. A longer log keeps its first
    /// MiB and at least half of this size at its end. [default: 128Mi]
    #[arg(long, value_name = "SIZE", env = "MUSTER_LOG_LIMIT", value_parser = disk_budget)]
    pub(crate) log_limit: Option<u64>,
    /// Do not use control groups. Resource limits are then not enforced.
    #[arg(long)]
    pub(crate) no_cgroups: bool,
    /// Stop all ranks this long after the last contact to a leader, unless there is no leader: 60s,
    /// 5m, or never. The coordinator then restarts them on other nodes. Setting it turns off the
    /// faster detection by the other nodes of a gang. [default: 60s; never, if the coordinator is
    /// on this machine]
    #[arg(long, value_parser = cut_off, value_name = "TIME")]
    pub(crate) cut_off_after: Option<CutOff>,
    /// The port on which other agents ask this agent whether it can reach a leader. [default: any]
    #[arg(long, value_name = "PORT")]
    pub(crate) witness_port: Option<u16>,
}

/// Parses the time after which a disconnected agent has stopped all ranks, or `never`.
fn cut_off(text: &str) -> Result<CutOff, DurationError> {
    if text == "never" {
        return Ok(CutOff::Never);
    }
    let after = seconds(text)?;
    if after < CutOff::MIN_TIMEOUT {
        return Err(DurationError::CutOffBelow(CutOff::MIN_TIMEOUT));
    }
    Ok(CutOff::After(after))
}

/// `muster coordinator`
#[derive(Debug, Args)]
pub(crate) struct Coordinator {
    #[command(flatten)]
    pub(crate) listeners: Listeners,
    /// Join the cluster of this member instead of creating a new one. Ignored if the data directory
    /// already belongs to a cluster.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Option<String>,
    /// A file with a join token for the role member, for --join. On loopback without TLS: the other
    /// member's token file.
    #[arg(long, value_name = "FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
}

/// `muster debug`
#[derive(Debug, Args)]
pub(crate) struct Debug {
    #[command(subcommand)]
    pub(crate) command: DebugCommand,
}

/// The subcommands of `muster debug`.
#[derive(Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Collect logs and state in a directory. Values of variables, commands and annotations are
    /// left out.
    Bundle {
        /// The directory, which must not exist yet.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        #[command(flatten)]
        output: Output,
    },
}

/// `muster examples`
#[derive(Debug, Args)]
pub(crate) struct Examples {
    /// The directory to write the examples to, which must not exist yet.
    #[arg(value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster backup`
#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// The file to write. An existing file is replaced when the backup is complete.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
}

/// `muster restore`
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster members`
#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    pub(crate) command: Option<MembersCommand>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The subcommands of `muster members`.
#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Remove a member. Stop its process when it is gone from the list.
    Remove {
        /// The member's id, as shown by `muster members`.
        id: u64,
    },
    /// Transfer leadership to another member.
    Transfer {
        /// The new leader. [default: the most up-to-date member]
        id: Option<u64>,
    },
}

/// `muster agent`
#[derive(Debug, Args)]
pub(crate) struct Agent {
    /// The address at which other nodes reach the ranks on this node. [default: detected]
    #[arg(long, value_name = "IP")]
    pub(crate) address: Option<IpAddr>,
    /// Run the agent and all jobs as this user, if the agent is started by root. Users are then not
    /// isolated.
    #[arg(long, value_name = "USER")]
    pub(crate) run_as: Option<String>,
    /// Run each job as its own account, or refuse to start. [default: for root without --run-as]
    #[arg(long, conflicts_with = "run_as")]
    pub(crate) isolate_users: bool,
    /// A file with a join token for the role agent. Only needed until the agent has a certificate.
    #[arg(long, value_name = "FILE")]
    pub(crate) join_token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) node: Node,
}

/// `muster apply`
#[derive(Debug, Args)]
pub(crate) struct Apply {
    /// Manifest files or directories; - is standard input.
    #[arg(long = "filename", short = 'f', required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Check the manifests without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster scale`
#[derive(Debug, Args)]
pub(crate) struct Scale {
    #[command(flatten)]
    pub(crate) job: NamedObject,
    /// The desired number of Workers. The job grows to it when there is capacity.
    #[arg(long, visible_alias = "nodes", value_name = "N")]
    pub(crate) replicas: u32,
}

/// The arguments of a command that acts on one job or other object.
#[derive(Debug, Args)]
pub(crate) struct NamedObject {
    /// NAME, KIND/NAME or KIND NAME.
    #[arg(value_name = "JOB", required = true, num_args = 1..=2)]
    job: Vec<String>,
    #[command(flatten)]
    pub(crate) output: Output,
}

impl NamedObject {
    /// Returns the named object. Two arguments must be a kind and a name.
    pub(crate) fn target(&self) -> Result<Target, Failure> {
        let mut targets = Target::parse_all(&self.job);
        match (targets.pop(), targets.pop()) {
            (Some(target), None) => Ok(target),
            _ => {
                let message = format!("name one job as KIND/NAME or KIND NAME, not {:?}", self.job);
                Err(Failure::usage(message))
            }
        }
    }
}

/// `muster logs`
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// NAME or KIND/NAME. [default: the last run]
    #[arg(value_name = "JOB")]
    pub(crate) job: Option<String>,
    /// Replicas, such as worker-0. [default: all]
    #[arg(value_name = "REPLICA")]
    pub(crate) replicas: Vec<String>,
    /// Follow the logs, across restarts, until the job ends.
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Only the last lines of each replica's log.
    #[arg(long, value_name = "LINES")]
    pub(crate) tail: Option<u64>,
    /// Print the time of each line.
    #[arg(long)]
    pub(crate) timestamps: bool,
    /// The logs of this generation. [default: the current one]
    #[arg(long, value_name = "N")]
    pub(crate) generation: Option<u32>,
    /// The logs from before the last restart or, if there was none, of the earlier run that `muster
    /// run` replaced.
    #[arg(long, short, conflicts_with = "generation")]
    pub(crate) previous: bool,
}

/// `muster top`
#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Show jobs in all namespaces.
    #[arg(long, short = 'A')]
    pub(crate) all_namespaces: bool,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster exec`
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// NAME or KIND/NAME.
    #[arg(value_name = "JOB")]
    pub(crate) job: String,
    /// The replica, such as worker-0. [default: the first one]
    #[arg(value_name = "REPLICA")]
    pub(crate) replica: Option<String>,
    /// The container. [default: the main one]
    #[arg(long, short, default_value = "", hide_default_value = true)]
    pub(crate) container: String,
    /// Pass standard input to the program.
    #[arg(long, short = 'i')]
    pub(crate) stdin: bool,
    /// Give the program a terminal.
    #[arg(long, short = 't')]
    pub(crate) tty: bool,
    /// The program and its arguments, after --.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// `muster experiment`
#[derive(Debug, Subcommand)]
pub(crate) enum ExperimentCommand {
    /// Write an HTML page with an experiment's plots: history, parallel coordinates, slices and
    /// importance.
    Plot(Plot),
    /// Print the parameters and metrics of all trials of an experiment.
    Export(ExportExperiment),
    /// Serve Katib's gRPC APIs: suggestions from Muster's algorithms, and the metrics of trials.
    Serve(ServeExperiments),
}

/// `muster experiment export`
#[derive(Debug, Args)]
pub(crate) struct ExportExperiment {
    /// The name of the experiment.
    #[arg(value_name = "EXPERIMENT")]
    pub(crate) experiment: String,
    /// The output format.
    #[arg(long, short, value_enum, default_value = "csv")]
    pub(crate) output: ExportFormat,
}

/// An output format of `muster experiment export`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ExportFormat {
    /// CSV, for spreadsheets.
    Csv,
    /// JSON, for scripts.
    Json,
}

/// `muster experiment serve`
#[derive(Debug, Args)]
pub(crate) struct ServeExperiments {
    /// The address to listen on. The APIs have no authentication, so only suggestions are served on
    /// addresses other than loopback.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6789")]
    pub(crate) listen: std::net::SocketAddr,
}

/// `muster experiment plot`
#[derive(Debug, Args)]
pub(crate) struct Plot {
    /// The name of the experiment.
    #[arg(value_name = "EXPERIMENT")]
    pub(crate) experiment: String,
    /// The file to write. [default: EXPERIMENT.html]
    #[arg(long, short, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,
}

/// `muster cp`
#[derive(Debug, Args)]
pub(crate) struct Copy {
    /// JOB:PATH or JOB/RANK:PATH. The path is relative to the job's working directory, or is the
    /// checkpoint folder of a trial of pbt.
    #[arg(value_name = "JOB[/RANK]:PATH")]
    pub(crate) from: String,
    /// The destination: an existing directory, or the name of the copy.
    #[arg(value_name = "TO", default_value = ".")]
    pub(crate) to: PathBuf,
}

/// `muster wait`
#[derive(Debug, Args)]
pub(crate) struct Wait {
    /// NAME..., TYPE/NAME... or TYPE NAME...; the default type is a job.
    #[arg(value_name = "JOB", required = true)]
    pub(crate) jobs: Vec<String>,
    /// condition=NAME[=VALUE], phase=PHASE or delete.
    #[arg(long = "for", value_name = "WHAT", default_value = "condition=Succeeded")]
    pub(crate) what: String,
    /// How long to wait.
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "600")]
    pub(crate) timeout: Duration,
}

/// `muster explain`
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// A job, or an error code such as M1001.
    #[arg(value_name = "JOB|CODE")]
    pub(crate) what: String,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// `muster env`
#[derive(Debug, Args)]
pub(crate) struct Env {
    #[command(subcommand)]
    pub(crate) command: EnvCommand,
}

/// The subcommands of `muster env`.
#[derive(Debug, Subcommand)]
pub(crate) enum EnvCommand {
    /// List the environments.
    List(Output),
    /// List the cached images, from which containers run without Docker or Podman.
    Images(Output),
    /// Fetch an image before a job needs it.
    Pull {
        /// The image to fetch.
        image: String,
        #[command(flatten)]
        registries: Registries,
    },
    /// Delete unused environments and images.
    Prune {
        /// Only delete those that have not been used for this many days.
        #[arg(long, value_name = "DAYS")]
        older_than: Option<u64>,
        /// Only show what would be deleted.
        #[arg(long)]
        dry_run: bool,
    },
    /// Build the environment of an image before a job needs it.
    Build {
        /// The image whose environment to build.
        image: String,
        /// Additional packages, separated by commas.
        #[arg(long, default_value = "", hide_default_value = true)]
        packages: String,
        /// A YAML file that maps images to environments.
        #[arg(long, value_name = "FILE", env = "MUSTER_IMAGES")]
        images: Option<PathBuf>,
    },
    /// Delete an environment.
    Remove {
        /// The environment's name or key.
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn frequent_commands_mean_the_same_without_the_others() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for line in [
            "muster apply -f a.yaml -n team",
            "muster delete --older-than 1d",
            "muster get pods -o json",
            "muster run --rm -- python train.py --help",
            "muster version",
            "muster wait a",
        ] {
            let matches = parse_frequent_command(&words(line)).expect(line);
            let parsed = Cli::from_arg_matches(&matches).unwrap();
            assert_eq!(format!("{parsed:?}"), format!("{:?}", Cli::parse_from(words(line))));
        }
        for line in ["muster", "muster get --help", "muster get -V", "muster status"] {
            assert!(parse_frequent_command(&words(line)).is_none(), "{line}");
        }
    }

    #[test]
    fn a_disk_budget_needs_a_plausible_unit() {
        assert_eq!(disk_budget("500MB"), Ok(500_000_000));
        assert!(disk_budget("500m").is_err() && disk_budget("200").is_err());
    }
}
