//! Error messages for `muster run` when `--` is missing or options of the program come before it.
//! They show the corrected command line.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, Args as _, Command};
use muster_launch::options;
use muster_launch::shell::shell_line;

use super::args::Run;
use crate::args::Global;
use crate::exit::Failure;

/// The file extensions of manifests.
const MANIFEST_EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// Programs that commonly start a training, other than scripts.
const KNOWN_PROGRAMS: [&str; 8] =
    ["accelerate", "bash", "deepspeed", "python", "python3", "sh", "torchrun", "uv"];

/// The torchrun options by which processes find each other.
const TORCHRUN_RENDEZVOUS_OPTIONS: [&str; 8] = [
    "--standalone",
    "--rdzv-backend",
    "--rdzv-endpoint",
    "--rdzv-id",
    "--rdzv-conf",
    "--master-addr",
    "--master-port",
    "--node-rank",
];

impl Run {
    /// Returns the manifest files, or an empty list if a program was given instead.
    ///
    /// # Errors
    /// If both or neither were given, or if a program was given in place of a manifest.
    pub(crate) fn manifests(&self) -> Result<Vec<PathBuf>, Failure> {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        let program = &self.program;
        let mut paths = self.files.clone();

        // In `muster run --resume FILE`, the file has been parsed as the name of a run.
        if let Some(Some(word)) = &self.resume
            && program.command.is_empty()
            && program.module.is_none()
        {
            if word != "-" && !Path::new(word).exists() {
                return Err(Failure::usage(format!(
                    "--resume {word}: there is no such manifest; name the program too, as in \
                     `muster run --resume {word} -- python train.py`, or continue the job \
                     unchanged with `muster resume {word}`"
                )));
            }
            paths.insert(0, word.into());
        }

        let Some(first) = paths.first() else {
            let extension =
                |word: &String| Path::new(word).extension()?.to_str().map(str::to_owned);
            let is_manifest = |word| {
                extension(word).is_some_and(|suffix| MANIFEST_EXTENSIONS.contains(&&*suffix))
            };

            // `muster run -- FILE...`
            let all_are_manifests =
                !program.command.is_empty() && program.command.iter().all(is_manifest);

            if program.command.is_empty() && program.module.is_none() {
                return Err(Failure::usage(
                    "there is nothing to run: name a program, as in `muster run -- python \
                     train.py`, or a manifest, as in `muster run job.yaml`",
                ));
            }

            if all_are_manifests && program.module.is_none() {
                return Ok(program.command.iter().map(PathBuf::from).collect());
            }
            return Ok(Vec::new());
        };

        if is_program(&first.to_string_lossy()) {
            let message = format!(
                "{} is a program, not a manifest; type: {}",
                first.display(),
                reorder(&arguments)
            );
            return Err(Failure::usage(message));
        }

        if !program.command.is_empty() || program.module.is_some() {
            let message = format!(
                "{} is a manifest, which already specifies what to run; pass either the manifest \
                 or a program",
                first.display()
            );
            return Err(Failure::usage(message));
        }

        if let Some(option) = first_program_option(&arguments) {
            let message = format!(
                "{option} is for a program after --; set it in the manifest {} instead",
                first.display()
            );
            return Err(Failure::usage(message));
        }

        Ok(paths)
    }
}

/// Returns a more helpful error for an unknown option of `muster run` that may belong to the
/// program.
pub fn explain_error(error: &clap::Error, arguments: &[OsString]) -> Option<clap::Error> {
    let arguments: Vec<String> =
        arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let is_run = arguments.iter().any(|word| word == "run");
    let is_search = arguments.first().is_some_and(|word| word == "search");
    let has_program = arguments.iter().any(|word| word == "--" || is_program(word));
    let option = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(option)) => option,
        _ => return None,
    };
    if error.kind() != ErrorKind::UnknownArgument || !(is_run || is_search) || !has_program {
        return None;
    }

    let normalized = option.split('=').next().unwrap_or_default().replace('_', "-");
    if TORCHRUN_RENDEZVOUS_OPTIONS.contains(&&*normalized) {
        let message = format!("{option} is not needed: Muster does that itself; leave it out\n");
        return Some(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }

    if normalized == "-i" || normalized == "-t" {
        let message = "use --pty for a program in this terminal\n";
        return Some(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }

    let command = if is_search { "search" } else { "run" };
    let advice = match misspelled_option(&arguments, option) {
        Some(meant) => format!("did you mean --{meant}? Options for your program go at the end"),
        None => format!("options of your program come after it: {}", reorder(&arguments)),
    };
    let message = format!("{option} is not an option of `muster {command}`; {advice}\n");

    Some(clap::Error::raw(ErrorKind::UnknownArgument, message))
}

/// Returns the option of Muster that an unknown one before the program closely resembles.
fn misspelled_option(arguments: &[String], unknown: &str) -> Option<String> {
    let unknown = unknown.split('=').next()?;
    let mut before_program = arguments.iter().take_while(|word| !is_program(word));
    before_program.find(|word| word.split('=').next() == Some(unknown))?;

    let run = run_command();
    let known = run.get_arguments().filter_map(Arg::get_long);
    // `muster search` lacks some options of `muster run`.
    let meant = muster_kinds::nearest(unknown, known);
    meant.filter(|meant| unknown.strip_prefix("--") != Some(*meant)).map(str::to_owned)
}

/// Whether a word names a program rather than a manifest.
fn is_program(word: &str) -> bool {
    let path = Path::new(word);
    let is_script =
        path.extension().is_some_and(|extension| extension == "py" || extension == "sh");
    is_script || (KNOWN_PROGRAMS.contains(&word) && !path.exists())
}

fn run_command() -> Command {
    let cli = Command::new("muster").version(env!("CARGO_PKG_VERSION")).propagate_version(true);
    let mut cli = Global::augment_args(cli).subcommand(Run::augment_args(Command::new("run")));
    // Global options become those of each command.
    cli.build();
    cli.find_subcommand("run").cloned().unwrap_or_default()
}

/// Returns the options and manifests of this `muster run`, apart from the global options.
pub(super) fn given_options() -> Vec<String> {
    let run = Run::augment_args(Command::new("run"));
    let cli = Global::augment_args(Command::new("muster")).subcommand(run.clone());
    let matches = cli.try_get_matches().ok();
    let Some((_, matches)) = matches.as_ref().and_then(|it| it.subcommand()) else {
        return vec!["a search".into()];
    };
    let given = run.get_arguments().filter(|argument| {
        let id = argument.get_id().as_str();
        id != "command" && matches.value_source(id) == Some(ValueSource::CommandLine)
    });
    let name = |argument: &Arg| {
        argument.get_long().map_or("a manifest".into(), |long| format!("--{long}"))
    };
    given.map(name).collect()
}

/// Returns the option of `muster run` that `word` names.
fn option<'r>(run: &'r Command, word: &str) -> Option<&'r Arg> {
    let long = word.strip_prefix("--").map(|word| word.split('=').next().unwrap_or(word));
    let short = word.strip_prefix('-').and_then(|word| word.chars().next());
    run.get_arguments().find(|argument| match long {
        Some(long) => {
            let mut names = argument.get_long_and_visible_aliases().into_iter().flatten();
            names.any(|name| name == long.replace('_', "-"))
        }
        None => short.is_some() && argument.get_short() == short,
    })
}

/// Whether the value of an option is the next word.
fn takes_next_word(option: &Arg, word: &str) -> bool {
    let has_value = matches!(option.get_action(), ArgAction::Set | ArgAction::Append);
    let is_bare = if word.starts_with("--") { !word.contains('=') } else { word.len() == 2 };
    has_value && is_bare
}

/// Returns the first option that only applies to programs, and not to manifests.
fn first_program_option(arguments: &[String]) -> Option<&String> {
    let run = run_command();
    arguments.iter().find(|word| {
        option(&run, word).is_some_and(|option| {
            let headings = [options::PROGRAM_OPTIONS_HEADING, options::SEARCH_OPTIONS_HEADING];
            option.get_id() != "dry_run"
                && option.get_help_heading().is_some_and(|heading| headings.contains(&heading))
        })
    })
}

/// Returns the command line in the right order: options of `muster`, `--`, the program, and its
/// arguments.
fn reorder(arguments: &[String]) -> String {
    let run = run_command();
    let mut muster_words = Vec::new();
    let mut program = Vec::new();
    let mut misplaced = Vec::new();

    let mut words = arguments.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        if word == "--" || is_program(word) {
            program.extend(Some(word).filter(|word| *word != "--"));
            program.extend(words.by_ref().filter(|word| *word != "--"));
            break;
        }
        let is_option = word.starts_with('-');
        let known = option(&run, word);
        let list = if is_option && known.is_none() { &mut misplaced } else { &mut muster_words };
        list.push(word);
        let is_value = |next: &&str| match known {
            Some(known) => takes_next_word(known, word),
            None => is_option && !word.contains('=') && !next.starts_with('-') && !is_program(next),
        };
        list.extend(words.next_if(is_value));
    }

    if program.first().is_some_and(|first| first.ends_with(".py")) {
        program.insert(0, "python");
    } else if program.first().is_some_and(|first| first.ends_with(".sh")) {
        program.insert(0, "bash");
    }

    let reordered = [&["muster"], &muster_words[..], &["--"], &program, &misplaced].concat();
    shell_line(&reordered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_for_programs_are_known_in_every_form() {
        let first_option = |arguments: &str| {
            let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
            first_program_option(&arguments).cloned()
        };
        assert_eq!(first_option("run -d -o json --quiet --dry-run job.yaml"), None);
        for option in ["-N2", "-e", "--nnodes=2", "--pty", "--mem"] {
            assert_eq!(first_option(&format!("run -d {option} job.yaml")).as_deref(), Some(option));
        }
    }

    #[test]
    fn the_program_comes_last() {
        for (arguments, expected) in [
            ("run train.py", "run -- python train.py"),
            ("run train.py --lr 0.1", "run -- python train.py --lr 0.1"),
            ("run python train.py", "run -- python train.py"),
            ("run --lr 0.1 -- python train.py", "run -- python train.py --lr 0.1"),
            (
                "run --nodes 2 --lr=1 -N 3 -- python a.py -x",
                "run --nodes 2 -N 3 -- python a.py -x --lr=1",
            ),
            ("run --detach --fp16 a.py", "run --detach -- python a.py --fp16"),
            ("run --image python --x=$a a.py", "run --image python -- python a.py '--x=$a'"),
            ("run -N2 -o json --x 1 a.sh", "run -N2 -o json -- bash a.sh --x 1"),
        ] {
            let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
            assert_eq!(reorder(&arguments), format!("muster {expected}"));
        }
    }
}
