//! `muster search`: another way to write `muster run --search`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, Args};

use super::run::args::Run;
use crate::args::Global;
use crate::exit::Failure;

/// The options of `muster run` that do not apply to a search.
const HIDDEN_OPTIONS: [&str; 10] = [
    "requeue",
    "files",
    "from",
    "no_record",
    "array",
    "pty",
    "ray",
    "resume",
    "exit_code",
    "verbose",
];

/// `muster search`
#[derive(Debug, Args)]
#[command(
    override_usage = "muster search [OPTIONS] NAME=VALUES... -- PROGRAM [ARG]...\n       muster \
                      search [OPTIONS] FILE...",
    mut_args = adapt,
    // This also moves the program behind the values, as clap requires.
    mut_arg("command", |argument| argument.help_heading(None)),
)]
pub(crate) struct SearchCommand {
    #[command(flatten)]
    run: Run,
}

/// Turns an argument of `muster run` into that of `muster search`.
fn adapt(argument: Arg) -> Arg {
    let is_hidden = HIDDEN_OPTIONS.contains(&argument.get_id().as_str());
    let argument = if is_hidden { argument.hide(true) } else { argument };
    // The short help of `muster run` leaves the options of a search to this command.
    let argument = argument.hide_short_help(false);
    match argument.get_id().as_str() {
        "files" => argument.long("filename").short('f'),
        "parameters" => argument.long(None).help_heading(None).help(
            "The values to try for an option: lr=1e-4..0.1:log, layers=2..8, dropout=0.0..0.5:0.1 \
             or optimizer=sgd,adam. Each trial gets --NAME=VALUE, or the value in place of {NAME} \
             in the command or in --env. Or a file with a Katib experiment",
        ),
        "detach" => argument.help("Submit the search and exit"),
        "quiet" => argument.help("Print fewer messages"),
        "rm" => argument.help("Delete the search and its trials when it has ended"),
        "fetch" => argument.help("At the end, copy the best trial's files into this directory"),
        "name" => argument.help("The name of the search. [default: SCRIPT-search]"),
        "workspace" => argument.help(
            "private: each trial runs in its own copy of the working directory. shared: all \
             trials run in the directory itself. [default: private]",
        ),
        _ => argument,
    }
}

pub(super) async fn run(global: &Global, command: SearchCommand) -> Result<ExitCode, Failure> {
    let mut args = command.run;
    let search = &mut args.program.search;

    let is_file = |word: &mut String| !word.contains('=') || Path::new(word).exists();
    args.files.extend(search.parameters.extract_if(.., is_file).map(PathBuf::from));

    let has_program = !args.program.command.is_empty() || args.program.module.is_some();
    let is_complete = if search.parameters.is_empty() {
        !has_program && !args.files.is_empty()
    } else {
        has_program && args.files.is_empty()
    };
    if !is_complete {
        return Err(Failure::usage(
            "give values as NAME=VALUES and a program after --, as in `muster search \
             lr=1e-4..0.1:log --minimize loss -- python train.py`, or only a Katib experiment, as \
             in `muster search experiment.yaml`",
        ));
    }

    args.needs_experiment = true;
    Box::pin(super::run::run(global, &mut args)).await
}
