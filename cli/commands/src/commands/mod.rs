//! The client commands: one module each, with its arguments.

mod account;
mod api_resources;
mod apply;
mod cancel;
mod checkpoints;
mod cp;
mod curves;
mod data;
mod debug;
mod delete;
mod describe;
mod diff;
mod disk;
mod doctor;
mod down;
mod encryption;
mod examples;
mod exec;
mod experiment;
mod explain;
mod extend;
mod get;
mod kubeconfig;
mod login;
mod logs;
mod mark;
mod members;
mod model;
mod nodes;
mod notebook;
mod pipeline;
mod queue;
mod retention;
mod role;
mod routing;
mod run;
mod scale;
mod search;
mod serve;
mod shell_env;
mod ssh;
mod stacks;
mod status;
mod suspend;
mod team;
mod tensorboard;
mod token;
mod top;
mod usage;
mod user;
mod version;
mod wait;
mod web;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};
use muster_client::Credentials;
use muster_disk::BudgetUsage;
use tokio::net::TcpListener;

use self::account::Account;
use self::apply::Apply;
use self::cancel::Cancel;
use self::checkpoints::args::CheckpointsCommand;
use self::cp::Copy;
use self::data::DataCommand;
use self::debug::Debug;
use self::delete::args::Delete;
use self::encryption::Encryption;
use self::examples::Examples;
use self::exec::Exec;
use self::experiment::ExperimentCommand;
use self::explain::Explain;
use self::extend::Extend;
use self::get::Get;
pub use self::get::{VOLUME_WORDS, VOLUMES_TIP};
use self::kubeconfig::Kubeconfig;
use self::login::args::Login;
use self::logs::args::Logs;
use self::members::Members;
use self::model::args::ModelCommand;
use self::nodes::args::Nodes;
use self::notebook::args::Notebook;
use self::pipeline::args::PipelineCommand;
use self::queue::args::{Queue, QueueCommand};
use self::retention::Retention;
use self::role::Role;
use self::run::args::Run;
pub use self::run::argument_order::explain_error;
use self::scale::Scale;
use self::serve::args::Serve;
use self::shell_env::ShellEnv;
use self::suspend::Verb;
use self::team::args::Team;
use self::token::Token;
use self::top::Top;
use self::usage::Usage;
use self::user::User;
use self::wait::Wait;
use self::web::Web;
use crate::args::{Global, NamedObject, Output};
use crate::exit::Failure;
use crate::resolve::suggesting_job;
use crate::runtime::client;
use crate::slurm::login::Allocations;

/// What client commands need from the daemons' crates. The binary provides it, so that this crate
/// compiles beside them.
#[derive(Debug, Clone, Copy)]
pub struct Daemons {
    /// Adds the flags of `muster agent` to a command.
    pub add_agent_flags: fn(clap::Command) -> clap::Command,
    /// Measures the caches of the agent and the coordinator in a data directory.
    pub measure_caches: fn(&Path) -> Result<Vec<BudgetUsage>, Failure>,
    /// Returns a link that signs in at a route of the page, which is served at an address with the
    /// key in a folder.
    pub link_to_page: fn(&Path, SocketAddr, &str) -> io::Result<String>,
    /// Serves the page with the key in a folder, and passes its calls on to these members.
    pub serve_page: fn(&Path, TcpListener, &str, Credentials) -> io::Result<PageProxy>,
}

/// Serves the page until it is dropped.
pub type PageProxy = Pin<Box<dyn Future<Output = io::Result<()>>>>;

impl Command {
    /// Describes one of the commands that scripts call in loops, without all others.
    pub fn describe_frequent(name: &str) -> Option<clap::Command> {
        Some(match name {
            "apply" => Apply::augment_args(clap::Command::new("apply")),
            "delete" => Delete::augment_args(clap::Command::new("delete")),
            "get" => Get::augment_args(clap::Command::new("get")),
            "run" => Run::augment_args(clap::Command::new("run")),
            "version" => Output::augment_args(clap::Command::new("version")),
            "wait" => Wait::augment_args(clap::Command::new("wait")),
            _ => return None,
        })
    }

    pub fn is_login(&self) -> bool {
        matches!(self, Self::Login(_))
    }

    /// Settles the namespace, whose meaning depends on the command and on where it was given.
    pub fn select_namespace(&mut self, global: &mut Global, matches: &ArgMatches) {
        let source = matches.value_source("namespace");
        let is_explicit = source == Some(ValueSource::CommandLine);
        match self {
            Self::Usage(usage) => usage.all_namespaces |= !is_explicit,
            Self::Queue(queue) => queue.has_namespace = is_explicit,
            Self::Login(login) => login.namespace = is_explicit.then(|| global.namespace.clone()),
            _ => {}
        }
        if source == Some(ValueSource::DefaultValue) && self.uses_namespace() {
            crate::own_team::select(global);
        }
    }

    /// Whether the command may act on the objects of the current namespace.
    fn uses_namespace(&self) -> bool {
        match self {
            Self::Queue(queue) => matches!(queue.command, None | Some(QueueCommand::List)),
            Self::Explain(args) => explain::page(&args.what).is_none(),
            Self::Kubeconfig(args) => !args.credential,
            Self::Down(_)
            | Self::Examples(_)
            | Self::ApiResources(_)
            | Self::Version(_)
            | Self::Nodes(_)
            | Self::Members(_)
            | Self::Team(_)
            | Self::User(_)
            | Self::Role(_)
            | Self::Account(_)
            | Self::Token(_)
            | Self::Login(_)
            | Self::Logout
            | Self::Whoami(_)
            | Self::Usage(_)
            | Self::Encryption(_)
            | Self::Status(_) => false,
            _ => true,
        }
    }
}

/// The subcommands of `muster` that need no code of a daemon.
#[derive(Debug, Subcommand)]
#[allow(private_interfaces, reason = "only this crate reads the arguments")]
pub enum Command {
    /// Run a training program or submit manifests, and follow the jobs.
    ///
    /// The exit code is their result.
    Run(Box<Run>),
    /// Search for the best hyperparameters of a program.
    ///
    /// Each trial runs in its own copy of the working directory, and keeps its files, log and
    /// curves.
    Search(Box<search::SearchCommand>),
    /// Serve a model, and print its URL and a curl command that calls it.
    Serve(Box<Serve>),
    /// Manage model versions and aliases in the model registry.
    #[command(subcommand)]
    Model(ModelCommand),
    /// Store numbered versions of data sets, which jobs mount with --volume.
    #[command(subcommand)]
    Data(DataCommand),
    /// Stop the coordinator and agent on this machine.
    ///
    /// Running jobs continue when they are started again.
    Down(down::Down),
    /// Create or update jobs and other objects from manifests.
    Apply(Apply),
    /// List jobs, pods, nodes, events and other objects.
    #[command(aliases = ["jobs", "list", "ls", "ps"])]
    Get(Get),
    /// Show the details of a job or another object.
    Describe(NamedObject),
    /// List and control hyperparameter searches, and export their results.
    #[command(subcommand)]
    Experiment(ExperimentCommand),
    /// Run Kubeflow pipelines and inspect their results.
    #[command(subcommand)]
    Pipeline(PipelineCommand),
    /// Print the logs of a job, notebook, service or pipeline run.
    Logs(Logs),
    /// Show the current CPU, memory and GPU usage of nodes and jobs.
    Top(Top),
    /// Manage team queues and quotas, or simulate a policy on a trace.
    Queue(Queue),
    /// Show the GPU hours of users, teams and queues.
    Usage(Usage),
    /// Open the web UI in your browser.
    Web(Web),
    /// Run a program in a running replica.
    Exec(Exec),
    /// Copy files to or from a notebook or a job's rank.
    Cp(Copy),
    /// Delete jobs and other objects.
    Delete(Delete),
    /// Suspend a job, experiment, notebook, service or schedule, and free its resources.
    Suspend(NamedObject),
    /// Resume a suspended object, or continue a failed job from its checkpoints.
    Resume(NamedObject),
    /// Stop a job, experiment or pipeline run, and keep its results.
    ///
    /// For a job, notebook, service or schedule, this is the same as `muster suspend`.
    Stop(NamedObject),
    /// Resize an elastic job, or set how many indexes of an array run at once.
    Scale(Scale),
    /// Cancel individual indexes of a job array.
    Cancel(Cancel),
    /// Extend the time limit of a job, or of each index of an array.
    Extend(Extend),
    /// Save, list, verify, pin or remove the checkpoints of a job.
    #[command(subcommand)]
    Checkpoints(CheckpointsCommand),
    /// Show a job's metric curves, such as its loss, or export them as CSV.
    Curves(curves::CurvesArgs),
    /// Compare two runs: options, code, data, packages and results.
    Diff(diff::Diff),
    /// Mark a run, so that it is not deleted in bulk.
    ///
    /// Retention, `muster disk prune`, and `muster delete` with --all or a filter skip it.
    Mark(mark::Mark),
    /// Give a run a note, which its description and the lists of runs show.
    Note(mark::Note),
    /// Show the Python stack traces of a job's ranks, outliers first.
    Stacks(NamedObject),
    /// Wait until a job or another object meets a condition.
    Wait(Wait),
    /// Explain why a job is waiting, or what an error code means.
    Explain(Explain),
    /// Create, open, stop and start JupyterLab notebooks.
    Notebook(Notebook),
    /// Open TensorBoard for the event files of a job.
    Tensorboard(tensorboard::Tensorboard),
    /// Open a shell in a notebook or a rank, with ssh.
    Ssh(ssh::Ssh),
    /// Print the ~/.ssh/config section that lets ssh and editors connect to NAME.muster.
    SshConfig(ssh::SshConfig),
    /// Connect ssh with a notebook or a rank. This is the ProxyCommand of `muster ssh-config`.
    #[command(hide = true)]
    SshProxy(ssh::SshProxy),
    /// List the kinds of objects that Muster supports.
    ApiResources(Output),
    /// List the examples, or write all of them to a directory.
    Examples(Examples),
    /// Add, list, check, cordon, drain, label, taint or remove nodes.
    Nodes(Nodes),
    /// List the members of the coordinator, remove one, or transfer leadership.
    Members(Members),
    /// Create, list and delete teams, and add or remove their members.
    Team(Team),
    /// Add, invite, list and remove users, and set their groups.
    User(User),
    /// Grant cluster-wide roles to users and groups.
    Role(Role),
    /// Map users to Unix accounts, and require isolation between them.
    Account(Account),
    /// Create, list and remove tokens for joining machines and for users.
    Token(Token),
    /// Print a kubeconfig for kubectl and the Kubeflow SDKs.
    Kubeconfig(Kubeconfig),
    /// Print environment variables for kubectl, the SDKs and HTTP clients.
    ///
    /// Set them with: eval "$(muster shell-env)"
    ShellEnv(ShellEnv),
    /// Log in to a cluster with single sign-on, a token or an invitation.
    Login(Login),
    /// Log out, and delete the credentials from this machine.
    Logout,
    /// Show your user name and roles.
    Whoami(Output),
    /// Show or set how long finished jobs, experiments and pipeline runs are kept.
    Retention(Retention),
    /// Show how Secrets are encrypted, turn their encryption on, or rotate its key.
    Encryption(Encryption),
    /// Show, move and delete the data on the nodes, by node and team.
    ///
    /// On a machine with an agent or a coordinator, show its caches, their sizes and their budgets.
    Disk(disk::args::Disk),
    /// Check this machine's GPUs, networks and limits, and say what to fix.
    Doctor(doctor::args::Doctor),
    /// Show the coordinator's status.
    Status(Output),
    /// Collect logs and state for a bug report, without secrets.
    Debug(Debug),
    /// Print the version.
    Version(Output),
}

/// Runs a command.
pub fn run(global: &Global, command: Command, daemons: Daemons) -> Result<ExitCode, Failure> {
    let follows_runs = matches!(command, Command::Run(_) | Command::Wait(_));
    let run = |global: &Global, command| run_with(global, command, daemons);
    let result = match Allocations::find(global) {
        Some(allocations) => routing::dispatch(&allocations, global, command, run),
        None => run(global, command),
    };
    if follows_runs && muster_slurm::current_job().is_some() {
        routing::wait_for_summaries(global);
    }
    result
}

/// Runs a command with the coordinator that `global` selects.
fn run_with(global: &Global, command: Command, daemons: Daemons) -> Result<ExitCode, Failure> {
    match command {
        Command::Down(args) => down::run(global, &args),
        Command::Disk(args) => client(disk::run(global, &args, daemons)),
        Command::Doctor(args) => doctor::run(global, &args),
        Command::Examples(args) => examples::run(&args),
        Command::ApiResources(output) => api_resources::run(output.output),
        Command::Version(output) => version::run(output.output),
        Command::Run(mut args) => client(run::run(global, &mut args)),
        Command::Search(args) => client(search::run(global, *args)),
        Command::Serve(args) => client(serve::run(global, &args)),
        Command::Data(command) => client(data::run(global, command)),
        Command::Model(command) => client(model::run(global, command)),
        Command::Apply(args) => client(apply::run(global, &args)),
        Command::Get(args) => client(get::run(global, &args)),
        Command::Describe(args) => {
            let name = args.target()?.name;
            client(suggesting_job(global, Some(&name), describe::run(global, &args)))
        }
        Command::Experiment(command) => client(experiment::run(global, command)),
        Command::Pipeline(command) => client(pipeline::run(global, command)),
        Command::Exec(args) => client(exec::run(global, &args)),
        Command::Cp(args) => client(cp::run(global, &args)),
        Command::Logs(args) => {
            client(suggesting_job(global, args.job.as_deref(), logs::run(global, &args)))
        }
        Command::Top(args) => client(top::run(global, &args)),
        Command::Queue(args) => queue::run(global, &args),
        Command::Usage(args) => client(usage::run(global, &args)),
        Command::Web(args) => client(web::run(global, &args, daemons)),
        Command::Delete(args) => client(delete::run(global, &args)),
        Command::Suspend(args) => client(suspend::run(global, &args, Verb::Suspend)),
        Command::Resume(args) => client(suspend::run(global, &args, Verb::Resume)),
        Command::Stop(args) => client(suspend::run(global, &args, Verb::Stop)),
        Command::Scale(args) => client(scale::run(global, &args)),
        Command::Cancel(args) => client(cancel::run(global, &args)),
        Command::Mark(args) => client(mark::mark(global, &args)),
        Command::Note(args) => client(mark::note(global, &args)),
        Command::Extend(args) => client(extend::run(global, &args)),
        Command::Checkpoints(command) => client(checkpoints::run(global, command)),
        Command::Curves(args) => client(curves::run(global, &args)),
        Command::Diff(args) => client(diff::run(global, &args)),
        Command::Stacks(args) => client(stacks::run(global, &args)),
        Command::Wait(args) => client(wait::run(global, &args)),
        Command::Explain(args) => match explain::page(&args.what) {
            Some(page) => {
                crate::output::line(page.trim_end());
                Ok(ExitCode::SUCCESS)
            }
            None => client(explain::run(global, &args)),
        },
        Command::Retention(args) => client(retention::run(global, &args)),
        Command::Encryption(args) => client(encryption::run(global, &args)),
        Command::Tensorboard(args) => client(tensorboard::run(global, &args)),
        Command::Ssh(args) => ssh::run(global, &args),
        Command::SshConfig(args) => ssh::config(global, &args),
        Command::SshProxy(args) => client(ssh::proxy(global, &args)),
        Command::Notebook(args) => client(notebook::run(global, &args)),
        Command::Team(args) => client(team::run(global, &args)),
        Command::User(args) => client(user::run(global, &args)),
        Command::Role(args) => client(role::run(global, &args)),
        Command::Account(args) => client(account::run(global, &args)),
        Command::Token(args) => client(token::run(global, &args)),
        Command::Kubeconfig(args) => client(kubeconfig::run(global, &args)),
        Command::ShellEnv(args) => client(shell_env::run(global, &args)),
        Command::Login(args) => client(login::login(global, &args)),
        Command::Logout => client(login::logout()),
        Command::Whoami(output) => client(login::who_am_i(global, output.output)),
        Command::Members(args) => client(members::run(global, &args)),
        Command::Nodes(args) => client(nodes::run(global, args, daemons)),
        Command::Debug(args) => client(debug::run(global, &args)),
        Command::Status(output) => client(status::run(global, output.output)),
    }
}
