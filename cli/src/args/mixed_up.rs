//! `muster run` where `--` is missing, or where options of the program stand before it: says what to type.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command, CommandFactory as _};

use super::{Cli, Run};
use crate::exit::Failure;

/// How the names of manifests end.
const MANIFESTS: [&str; 3] = ["yaml", "yml", "json"];

/// Programs that people start trainings with, apart from scripts.
const PROGRAMS: [&str; 8] =
    ["accelerate", "bash", "deepspeed", "python", "python3", "sh", "torchrun", "uv"];

/// Options of torchrun by which processes find each other.
const TORCHRUN: [&str; 8] = [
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
    /// The manifests; none if a program was named instead.
    ///
    /// # Errors
    /// If both or neither were, or if a program stands where manifests should.
    pub(crate) fn manifests(&self) -> Result<Vec<PathBuf>, Failure> {
        let typed: Vec<String> = std::env::args().skip(1).collect();
        let program = &self.program;
        let Some(first) = self.files.first() else {
            let extension =
                |word: &String| Path::new(word).extension()?.to_str().map(str::to_owned);
            let is_manifest = |word| extension(word).is_some_and(|one| MANIFESTS.contains(&&*one));
            // `muster run -- FILE...`
            let is_all = !program.command.is_empty() && program.command.iter().all(is_manifest);
            let files = program.command.iter().filter(|_| is_all && program.module.is_none());
            if program.command.is_empty() && program.module.is_none() {
                return Err(Failure::usage(
                    "there is nothing to run: name a program, as in `muster run -- python train.py`, or a manifest, as in \
                     `muster run job.yaml`",
                ));
            }
            return Ok(files.map(PathBuf::from).collect());
        };
        if is_program(&first.to_string_lossy()) {
            let message = format!(
                "{} is a program, not a manifest; type: {}",
                first.display(),
                ordered(&typed)
            );
            return Err(Failure::usage(message));
        }
        if !program.command.is_empty() || program.module.is_some() {
            let message = format!(
                "{} is a manifest, which says itself what it runs; leave out one of the two",
                first.display()
            );
            return Err(Failure::usage(message));
        }
        if let Some(option) = own_options(&typed) {
            let message = format!(
                "{option} is for a program after --; the manifest {} says it itself",
                first.display()
            );
            return Err(Failure::usage(message));
        }
        Ok(self.files.clone())
    }
}

/// The error of an option that `muster run` does not have, if it may be the program's.
pub(super) fn explained(error: &clap::Error, typed: &[OsString]) -> Option<clap::Error> {
    let typed: Vec<String> = typed.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let is_run = typed.iter().any(|word| word == "run");
    let has_program = typed.iter().any(|word| word == "--" || is_program(word));
    let option = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(option)) => option,
        _ => return None,
    };
    if error.kind() != ErrorKind::UnknownArgument || !is_run || !has_program {
        return None;
    }
    let plain = option.split('=').next().unwrap_or_default().replace('_', "-");
    if TORCHRUN.contains(&&*plain) {
        let message = format!("{option} is not needed: Muster does that itself; leave it out\n");
        return Some(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }
    if plain == "-i" || plain == "-t" {
        let message = "use --pty for a program in this terminal\n";
        return Some(clap::Error::raw(ErrorKind::UnknownArgument, message));
    }
    let meant = match error.get(ContextKind::SuggestedArg) {
        Some(ContextValue::String(other)) => format!(" (there is {other})"),
        _ => String::new(),
    };
    let message = format!(
        "{option} is no option of `muster run`{meant}; options of your program come after it: {}\n",
        ordered(&typed)
    );
    Some(clap::Error::raw(ErrorKind::UnknownArgument, message))
}

/// Whether a word names a program rather than a manifest.
fn is_program(word: &str) -> bool {
    let path = Path::new(word);
    let is_script =
        path.extension().is_some_and(|extension| extension == "py" || extension == "sh");
    is_script || (PROGRAMS.contains(&word) && !path.exists())
}

fn run_command() -> Command {
    let mut cli = Cli::command();
    // Global options become those of each command.
    cli.build();
    cli.find_subcommand("run").cloned().unwrap_or_default()
}

/// The option of `muster run` that a word is.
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
fn has_value_behind(option: &Arg, word: &str) -> bool {
    let has_value = matches!(option.get_action(), ArgAction::Set | ArgAction::Append);
    let is_whole = if word.starts_with("--") { !word.contains('=') } else { word.len() == 2 };
    has_value && is_whole
}

/// The first option that is for programs only.
fn own_options(typed: &[String]) -> Option<&String> {
    let run = run_command();
    typed.iter().find(|word| {
        option(&run, word)
            .is_some_and(|option| option.get_help_heading() == Some(super::run::FOR_PROGRAMS))
    })
}

/// The command line in the right order: options of `muster`, `--`, the program, and what belongs to it.
fn ordered(typed: &[String]) -> String {
    let run = run_command();
    let (mut own, mut program, mut strays) = (Vec::new(), Vec::new(), Vec::new());
    let mut words = typed.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        if word == "--" || is_program(word) {
            program.extend(Some(word).filter(|word| *word != "--"));
            program.extend(words.by_ref().filter(|word| *word != "--"));
            break;
        }
        let is_option = word.starts_with('-');
        let known = option(&run, word);
        let list = if is_option && known.is_none() { &mut strays } else { &mut own };
        list.push(word);
        let is_next = |next: &&str| match known {
            Some(known) => has_value_behind(known, word),
            None => is_option && !word.contains('=') && !next.starts_with('-') && !is_program(next),
        };
        list.extend(words.next_if(is_next));
    }
    if program.first().is_some_and(|first| first.ends_with(".py")) {
        program.insert(0, "python");
    } else if program.first().is_some_and(|first| first.ends_with(".sh")) {
        program.insert(0, "bash");
    }
    let all = [&["muster"], &own[..], &["--"], &program, &strays].concat();
    crate::output::shell_line(&all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_for_programs_are_known_in_every_form() {
        let own = |typed: &str| {
            let typed: Vec<String> = typed.split(' ').map(str::to_owned).collect();
            own_options(&typed).cloned()
        };
        assert_eq!(own("run -d -o json --quiet job.yaml"), None);
        for option in ["-N2", "-e", "--nnodes=2", "--dry-run", "--mem"] {
            assert_eq!(own(&format!("run -d {option} job.yaml")).as_deref(), Some(option));
        }
    }

    #[test]
    fn the_program_comes_last() {
        for (typed, right) in [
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
            let typed: Vec<String> = typed.split(' ').map(str::to_owned).collect();
            assert_eq!(ordered(&typed), format!("muster {right}"));
        }
    }
}
