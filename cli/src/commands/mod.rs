//! The command line, and its commands: one module each, with its arguments.

mod account;
mod agent;
mod api_resources;
mod apply;
mod backup;
mod cancel;
mod checkpoints;
mod coordinator;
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
mod env;
mod examples;
mod exec;
mod experiment;
mod explain;
mod extend;
mod get;
mod kubeconfig;
mod login;
mod logs;
mod members;
mod model;
mod nodes;
mod notebook;
mod pipeline;
mod queue;
mod retention;
mod role;
mod rsh;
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
mod up;
mod usage;
mod user;
mod version;
mod wait;
mod web;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use self::account::Account;
use self::agent::args::Agent;
use self::apply::Apply;
use self::backup::{Backup, Recover, Restore};
use self::cancel::Cancel;
use self::checkpoints::args::CheckpointsCommand;
use self::coordinator::args::Coordinator;
use self::cp::Copy;
use self::data::DataCommand;
use self::debug::Debug;
use self::delete::args::Delete;
use self::encryption::Encryption;
use self::env::Env;
use self::examples::Examples;
use self::exec::Exec;
use self::experiment::ExperimentCommand;
use self::explain::Explain;
use self::extend::Extend;
use self::get::Get;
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
use self::run::argument_order;
use self::scale::Scale;
use self::serve::args::Serve;
use self::shell_env::ShellEnv;
use self::suspend::Verb;
use self::team::args::Team;
use self::token::Token;
use self::top::Top;
use self::up::Up;
use self::usage::Usage;
use self::user::User;
use self::wait::Wait;
use self::web::Web;
use crate::args::{Global, NamedObject, Output};
use crate::exit::{EXIT_USAGE, Failure};
use crate::guesses::{self, Response};
use crate::help;
use crate::output;
use crate::resolve::suggesting_job;
use crate::runtime::client;

/// Run training jobs, searches, pipelines, model servers and notebooks.
#[derive(Debug, Parser)]
#[command(name = "muster", version, propagate_version = true, max_term_width = 100)]
#[command(after_help = "`muster COMMAND --help` shows the options of a command, and examples.")]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Reads the command line and the environment. Prints an error and exits if they are invalid.
    /// Returns the exit code instead if it has printed a help page or the version.
    pub(crate) fn read() -> Result<Self, ExitCode> {
        let arguments: Vec<_> = std::env::args_os().collect();
        let matches = parse_frequent_command(&arguments)
            .map_or_else(|| Self::full_command().try_get_matches_from(&arguments), Ok);
        let matches = matches.map_err(|error| Self::report(error, &arguments))?;

        let mut cli = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let is_explicit = |flag| matches.value_source(flag) == Some(ValueSource::CommandLine);
        if let Command::Usage(usage) = &mut cli.command {
            usage.all_namespaces |= !is_explicit("namespace");
        }
        if let Command::Queue(queue) = &mut cli.command {
            queue.has_namespace = is_explicit("namespace");
        }

        if let Command::Login(login) = &mut cli.command {
            login.namespace = is_explicit("namespace").then(|| cli.global.namespace.clone());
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
            && cli.global.server.is_some()
        {
            cli.global.server = None;
            if !is_explicit("token_file") {
                cli.global.token_file = None;
            }
        }

        if matches.value_source("namespace") == Some(ValueSource::DefaultValue)
            && cli.command.uses_namespace()
        {
            crate::own_team::select(&mut cli.global);
        }

        Ok(cli)
    }

    fn full_command() -> clap::Command {
        guesses::add_synonyms(help::complete(Self::command()))
    }

    fn report(error: clap::Error, arguments: &[OsString]) -> ExitCode {
        if !error.use_stderr() {
            output::check_written(error.print());
            return ExitCode::SUCCESS;
        }

        let error = argument_order::explain_error(&error, &arguments[1..]).unwrap_or(error);
        match guesses::respond(Self::full_command(), arguments, error) {
            Response::Help(page) => output::print_message(page),
            Response::Error(error) => error.exit(),
        }
        EXIT_USAGE.into()
    }
}

impl Command {
    /// Whether the command may act on the objects of the current namespace.
    fn uses_namespace(&self) -> bool {
        match self {
            Self::Queue(queue) => matches!(queue.command, None | Some(QueueCommand::List)),
            Self::Explain(args) => explain::page(&args.what).is_none(),
            Self::Kubeconfig(args) => !args.credential,
            Self::Up(_)
            | Self::Down(_)
            | Self::Coordinator(_)
            | Self::Agent(_)
            | Self::Env(_)
            | Self::Examples(_)
            | Self::ApiResources(_)
            | Self::Version(_)
            | Self::Completions { .. }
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
            | Self::Backup(_)
            | Self::Encryption(_)
            | Self::Restore(_)
            | Self::Recover(_)
            | Self::Status(_) => false,
            _ => true,
        }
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

/// The subcommands of `muster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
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
    /// Start a coordinator and an agent on this machine.
    Up(Up),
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
    /// The same as `muster checkpoints save`.
    #[command(hide = true)]
    Checkpoint(NamedObject),
    /// Save, list, verify, pin or remove the checkpoints of a job.
    #[command(subcommand)]
    Checkpoints(CheckpointsCommand),
    /// Show a job's metric curves, such as its loss, or export them as CSV.
    Curves(curves::CurvesArgs),
    /// Compare two runs: options, code, data, packages and results.
    Diff(diff::Diff),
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
    /// Write the coordinator's state to a file.
    Backup(Backup),
    /// Create the data directory of a new coordinator from a backup.
    Restore(Restore),
    /// Rebuild a cluster that has lost its majority from the data of one stopped member.
    Recover(Recover),
    /// List, build and prune the cached environments that images map to.
    Env(Env),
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

/// Runs a command.
pub(crate) fn run(cli: Cli) -> Result<ExitCode, Failure> {
    let global = cli.global;
    match cli.command {
        Command::Up(args) => up::run(&global, &args),
        Command::Down(args) => down::run(&global, &args),
        Command::Coordinator(args) => coordinator::run(&global, &args),
        Command::Agent(args) => agent::run(&global, args),
        Command::Env(args) => env::run(&global, args.command),
        Command::Disk(args) => client(disk::run(&global, &args)),
        Command::Doctor(args) => doctor::run(&global, &args),
        Command::Examples(args) => examples::run(&args),
        Command::ApiResources(output) => api_resources::run(output.output),
        Command::Version(output) => version::run(output.output),
        Command::Completions { shell } => {
            let mut command = Cli::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "muster", &mut script);
            output::write_stdout(&script);
            Ok(ExitCode::SUCCESS)
        }
        Command::Run(args) => client(run::run(&global, &args)),
        Command::Search(args) => client(search::run(&global, *args)),
        Command::Serve(args) => client(serve::run(&global, &args)),
        Command::Data(command) => client(data::run(&global, command)),
        Command::Model(command) => client(model::run(&global, command)),
        Command::Apply(args) => client(apply::run(&global, &args)),
        Command::Get(args) => client(get::run(&global, &args)),
        Command::Describe(args) => {
            let name = args.target()?.name;
            client(suggesting_job(&global, Some(&name), describe::run(&global, &args)))
        }
        Command::Experiment(command) => client(experiment::run(&global, command)),
        Command::Pipeline(command) => client(pipeline::run(&global, command)),
        Command::Exec(args) => client(exec::run(&global, &args)),
        Command::Cp(args) => client(cp::run(&global, &args)),
        Command::Logs(args) => {
            client(suggesting_job(&global, args.job.as_deref(), logs::run(&global, &args)))
        }
        Command::Top(args) => client(top::run(&global, &args)),
        Command::Queue(args) => queue::run(&global, &args),
        Command::Usage(args) => client(usage::run(&global, &args)),
        Command::Web(args) => client(web::run(&global, &args)),
        Command::Delete(args) => client(delete::run(&global, &args)),
        Command::Suspend(args) => client(suspend::run(&global, &args, Verb::Suspend)),
        Command::Resume(args) => client(suspend::run(&global, &args, Verb::Resume)),
        Command::Stop(args) => client(suspend::run(&global, &args, Verb::Stop)),
        Command::Scale(args) => client(scale::run(&global, &args)),
        Command::Cancel(args) => client(cancel::run(&global, &args)),
        Command::Extend(args) => client(extend::run(&global, &args)),
        Command::Checkpoint(args) => client(checkpoints::save(&global, &args)),
        Command::Checkpoints(command) => client(checkpoints::run(&global, command)),
        Command::Curves(args) => client(curves::run(&global, &args)),
        Command::Diff(args) => client(diff::run(&global, &args)),
        Command::Stacks(args) => client(stacks::run(&global, &args)),
        Command::Wait(args) => client(wait::run(&global, &args)),
        Command::Explain(args) => match explain::page(&args.what) {
            Some(page) => {
                crate::output::line(page.trim_end());
                Ok(ExitCode::SUCCESS)
            }
            None => client(explain::run(&global, &args)),
        },
        Command::Retention(args) => client(retention::run(&global, &args)),
        Command::Encryption(args) => client(encryption::run(&global, &args)),
        Command::Backup(args) => client(backup::backup(&global, &args)),
        Command::Restore(args) => client(backup::restore(&global, &args)),
        Command::Recover(args) => client(backup::recover(&global, &args)),
        Command::Tensorboard(args) => client(tensorboard::run(&global, &args)),
        Command::Ssh(args) => ssh::run(&global, &args),
        Command::SshConfig(args) => ssh::config(&global, &args),
        Command::SshProxy(args) => client(ssh::proxy(&global, &args)),
        Command::Notebook(args) => client(notebook::run(&global, &args)),
        Command::Team(args) => client(team::run(&global, &args)),
        Command::User(args) => client(user::run(&global, &args)),
        Command::Role(args) => client(role::run(&global, &args)),
        Command::Account(args) => client(account::run(&global, &args)),
        Command::Token(args) => client(token::run(&global, &args)),
        Command::Kubeconfig(args) => client(kubeconfig::run(&global, &args)),
        Command::ShellEnv(args) => client(shell_env::run(&global, &args)),
        Command::Login(args) => client(login::login(&global, &args)),
        Command::Logout => client(login::logout()),
        Command::Whoami(output) => client(login::who_am_i(&global, output.output)),
        Command::Members(args) => client(members::run(&global, &args)),
        Command::Nodes(args) => client(nodes::run(&global, &args)),
        Command::Debug(args) => client(debug::run(&global, &args)),
        Command::Status(output) => client(status::run(&global, output.output)),
    }
}

/// Runs `muster rsh` with its arguments.
pub(crate) fn rsh(words: Vec<String>) -> Result<ExitCode, Failure> {
    client(rsh::run(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::full_command().debug_assert();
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
}
