//! Makes the commands that people guess from other tools work, or names the right one.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use muster_commands::commands::{VOLUME_WORDS, VOLUMES_TIP};
use muster_kinds::Resource;

use crate::help;

/// Words that mean the same in every family of commands.
const SYNONYMS: [&[&str]; 3] =
    [&["delete", "remove", "rm"], &["list", "ls"], &["describe", "show"]];
const STOP_TIP: &str = "to stop a job, run `muster stop NAME`; to remove it, `muster delete NAME`";
const DESCRIBE_TIP: &str = "for the status of a job or another object, run `muster describe NAME`";

/// Adds hidden aliases, except where a family gives two synonyms different meanings.
pub(crate) fn add_synonyms(family: Command) -> Command {
    let names: Vec<String> = family.get_subcommands().map(|it| it.get_name().to_owned()).collect();
    family.mut_subcommands(|mut command| {
        for words in SYNONYMS {
            let used = names.iter().filter(|name| words.contains(&name.as_str()));
            if words.contains(&command.get_name()) && used.count() == 1 {
                let mut aliases = words.to_vec();
                aliases.retain(|word| {
                    *word != command.get_name() && command.get_all_aliases().all(|it| it != *word)
                });
                command = command.aliases(aliases);
            }
        }
        add_synonyms(command)
    })
}

/// What to print for a command line that does not parse.
pub(crate) enum Response {
    /// It names no command.
    Help(String),
    Error(clap::Error),
}

pub(crate) fn respond(
    mut root: Command,
    arguments: &[OsString],
    mut error: clap::Error,
) -> Response {
    let partial = root.clone().ignore_errors(true).try_get_matches_from(arguments).ok();
    let name = partial.as_ref().and_then(|matches| matches.subcommand_name());
    if matches!(
        error.kind(),
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    ) {
        let Some(name) = name else { return Response::Help(help::overview(&root)) };
        root.build();
        if let Some(family) = root.find_subcommand_mut(name) {
            return Response::Help(family.render_help().to_string());
        }
    }

    if let Some(tip) = tip(name, &error) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    Response::Error(error)
}

fn tip(command: Option<&str>, error: &clap::Error) -> Option<String> {
    let word = error.get(ContextKind::InvalidSubcommand).or(error.get(ContextKind::InvalidArg))?;
    let word = word.to_string();
    if word.starts_with('-') {
        return None;
    }

    let tip = match (command, word.as_str()) {
        (Some("cancel"), _) if error.kind() == ErrorKind::MissingRequiredArgument => STOP_TIP,
        (None, "kill" | "abort" | "terminate") => STOP_TIP,
        (Some("status"), _) | (None, "info" | "inspect") => DESCRIBE_TIP,
        (Some("experiment" | "notebook" | "pipeline"), "describe" | "show" | "status") => {
            DESCRIBE_TIP
        }
        (Some("experiment"), "delete" | "remove" | "rm") => "run `muster delete experiment/NAME`",
        (Some("pipeline"), "delete" | "remove" | "rm") => {
            "to delete a run: `muster delete pipelinerun/NAME`"
        }
        (None, "create" | "launch" | "start" | "submit" | "train") => {
            "to start a job, run `muster run -- python train.py` or `muster run job.yaml`"
        }
        (None, "sweep") => "to search for hyperparameters, run `muster search`",
        (None, "restart") => "to continue a stopped or failed job, run `muster resume NAME`",
        (None, kind) if VOLUME_WORDS.contains(&kind) => VOLUMES_TIP,
        (None, "dashboard" | "ui") => "to open the web UI, run `muster web`",
        (None, "services") => "to list served models, run `muster get inferenceservices`",
        (None, kind) if kind == "runs" || !Resource::named(kind).is_empty() => {
            return Some(format!("to list them, run `muster get {kind}`"));
        }
        _ => return None,
    };
    Some(tip.to_owned())
}
