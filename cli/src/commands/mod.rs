//! The command line, and the commands that run a daemon or work on its data.

mod agent;
mod backup;
mod coordinator;
mod env;
mod up;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args as _, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use muster_commands::args::Global;
use muster_commands::commands::{self, Command as ClientCommand, Daemons};
use muster_commands::exit::{EXIT_USAGE, Failure};
use muster_commands::output;
use muster_commands::runtime::client;
use muster_web::{BrowserGuard, WebProxy};

use self::agent::args::Agent;
use self::backup::{Backup, Recover, Restore};
use self::coordinator::args::Coordinator;
use self::env::Env;
use self::up::Up;
use crate::guesses::{self, Response};
use crate::help;
use crate::startup::node_options::measure_caches;

const DAEMONS: Daemons = Daemons {
    add_agent_flags: Agent::augment_args,
    measure_caches,
    link_to_page: |folder, address, route| Ok(BrowserGuard::open(folder, address)?.link(route)),
    serve_page: |folder, listener, servers, credentials| {
        let guard = BrowserGuard::open(folder, listener.local_addr()?)?;
        Ok(Box::pin(WebProxy::new(guard, servers, credentials).serve(listener)))
    },
};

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

        // These commands need both a server and a data directory.
        let needs_both = match &cli.command {
            Command::Client(command) => command.is_login(),
            other => matches!(other, Command::Agent(_) | Command::Coordinator(_) | Command::Up(_)),
        };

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

        if let Command::Client(command) = &mut cli.command {
            command.select_namespace(&mut cli.global, &matches);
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

        let error = commands::explain_error(&error, &arguments[1..]).unwrap_or(error);
        match guesses::respond(Self::full_command(), arguments, error) {
            Response::Help(page) => output::print_message(page),
            Response::Error(error) => error.exit(),
        }
        EXIT_USAGE.into()
    }
}

/// Parses a command that scripts call in loops without describing all others to clap, which takes
/// longer than the rest of its start. Returns `None` for other commands, for errors and for
/// requests for help.
fn parse_frequent_command(arguments: &[OsString]) -> Option<ArgMatches> {
    let subcommand = ClientCommand::describe_frequent(arguments.get(1)?.to_str()?)?;
    let command = Global::augment_args(clap::Command::new("muster")).subcommand(subcommand);
    command.try_get_matches_from(arguments).ok()
}

/// The subcommands of `muster`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Client(ClientCommand),
    /// Start a coordinator and an agent on this machine.
    Up(Up),
    /// Write the coordinator's state to a file.
    Backup(Backup),
    /// Create the data directory of a new coordinator from a backup.
    Restore(Restore),
    /// Rebuild a cluster that has lost its majority from the data of one stopped member.
    Recover(Recover),
    /// List, build and prune the cached environments that images map to.
    Env(Env),
    /// Run a coordinator.
    Coordinator(Coordinator),
    /// Run an agent.
    Agent(Agent),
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
        Command::Client(command) => commands::run(&global, command, DAEMONS),
        Command::Up(args) => up::run(&global, &args),
        Command::Coordinator(args) => coordinator::run(&global, &args),
        Command::Agent(args) => agent::run(&global, args),
        Command::Env(args) => env::run(&global, args.command),
        Command::Backup(args) => client(backup::backup(&global, &args)),
        Command::Restore(args) => client(backup::restore(&global, &args)),
        Command::Recover(args) => client(backup::recover(&global, &args)),
        Command::Completions { shell } => {
            let mut command = Cli::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "muster", &mut script);
            output::write_stdout(&script);
            Ok(ExitCode::SUCCESS)
        }
    }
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
