//! Adds groups of commands and examples to the help pages.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::builder::StyledStr;
use clap::{Arg, Command};

/// The examples. `[pipeline run]` starts those of a command, and each has a comment above it.
const EXAMPLES: &str = include_str!("help/examples.txt");
/// The title of the commands that [`GROUPS`] lacks.
const UNGROUPED_TITLE: &str = "Other commands";

/// The titles of the groups on the first page, with the names of their commands.
const GROUPS: [(&str, &str); 9] = [
    ("Start work", "run search notebook pipeline experiment serve model data apply examples"),
    ("Inspect", "get describe logs curves diff explain wait top web tensorboard api-resources"),
    ("Control", "suspend resume stop delete scale extend cancel checkpoints mark note"),
    ("Access running jobs", "exec cp ssh ssh-config stacks"),
    ("Connect to a cluster", "login logout whoami kubeconfig shell-env"),
    ("Share a cluster", "queue usage team user role account token"),
    ("Operate a cluster", "up down status nodes members disk env coordinator agent"),
    ("Protect and repair", "doctor debug retention encryption backup restore recover"),
    ("About this program", "version completions"),
];

const SEARCH_OPTIONS_HEADING: &str = "Options for a search";
/// The headings of the options of `run` and `search`. Those that most users need come first, and
/// the options of a search keep their own heading.
const RUN_SECTIONS: [(Option<&str>, &str); 6] = [
    (None, "name nodes gpus nproc_per_node auto_resume resume time env module detach"),
    (
        Some("Resources and scheduling"),
        "cpus memory gpu_model node_selector topology queue priority preemptible after array",
    ),
    (
        Some("Environment"),
        "packages requirements python image no_install secret env_file export no_torchrun_env \
         no_observe ray pty",
    ),
    (Some("Files"), "workspace fetch volume share workdir from no_record"),
    (
        Some("Restarts"),
        "max_restarts restart_args hang_after fail_on signal grace_period no_warm_start",
    ),
    (Some("Output"), "quiet verbose output exit_code notify rm dry_run"),
];

/// Clap shows headings in the order of their first arguments, and `mut_arg` moves one to the end.
fn arrange_run_options(mut command: Command) -> Command {
    let is_of_search =
        |it: &&Arg| it.get_help_heading() == Some(SEARCH_OPTIONS_HEADING) && !it.is_positional();
    let of_search = command.get_arguments().filter(is_of_search).map(|it| it.get_id().to_string());
    let of_search = Vec::from_iter(of_search).join(" ");
    let mut sections = Vec::from(RUN_SECTIONS);
    let position = if command.get_name() == "search" { 0 } else { sections.len() };
    sections.insert(position, (Some(SEARCH_OPTIONS_HEADING), &of_search));
    for (heading, ids) in sections {
        for (order, id) in ids.split(' ').enumerate() {
            command = command.mut_arg(id, |it| it.help_heading(heading).display_order(order));
        }
    }
    command.mut_arg("command", |it| it.help_heading(None))
}

/// Returns the command line with its complete help.
pub(crate) fn complete(root: Command) -> Command {
    let root = root.mut_subcommands(|command| match command.get_name() {
        "run" | "search" => arrange_run_options(command),
        _ => command,
    });
    let template = first_page(&root);
    add_examples(root, "", &sections().collect()).help_template(template)
}

/// Returns the template of `muster --help`. Clap itself cannot group commands.
fn first_page(root: &Command) -> StyledStr {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);

    let mut page = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (title, commands) in groups(root) {
        let _ = writeln!(page, "\n{header}{title}:{header:#}");
        for command in commands {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(page, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }

    let _ = write!(page, "\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    page.into()
}

/// Returns the short help that `muster` prints without a command.
pub(crate) fn overview(root: &Command) -> String {
    let about = root.get_about().map(ToString::to_string).unwrap_or_default();
    let width = GROUPS.iter().map(|(title, _)| title.len()).max().unwrap_or(0);
    let mut page = format!("{about}\n\nUsage: muster [OPTIONS] <COMMAND>\n\n");
    for (title, names) in GROUPS {
        let _ = writeln!(page, "{title:width$}  {names}");
    }

    let examples = root.get_after_help().map(ToString::to_string).unwrap_or_default();
    format!("{page}\n{examples}\n`muster --help` describes all commands.")
}

/// Returns the visible commands by group.
pub(crate) fn groups(root: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut ungrouped: Vec<&Command> =
        root.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    let mut groups = Vec::new();
    for (title, names) in GROUPS {
        let mut commands = Vec::new();
        for name in names.split(' ') {
            commands.extend(ungrouped.extract_if(.., |command| command.get_name() == name));
        }
        groups.push((title, commands));
    }

    if !ungrouped.is_empty() {
        groups.push((UNGROUPED_TITLE, ungrouped));
    }
    groups
}

/// Adds the examples to a command and its subcommands. `path` is what follows `muster`.
fn add_examples(command: Command, path: &str, by_path: &BTreeMap<&str, &str>) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let path = format!("{path} {}", subcommand.get_name());
        add_examples(subcommand, path.trim_start(), by_path)
    });
    let Some(examples) = by_path.get(path) else { return command };

    let header = command.get_styles().get_header();
    let mut text = format!("{header}Examples:{header:#}");
    for line in examples.trim().lines() {
        let indentation = if line.is_empty() { "" } else { "  " };
        let _ = write!(text, "\n{indentation}{line}");
    }
    if let Some(rest) = command.get_after_help() {
        let _ = write!(text, "\n\n{rest}");
    }
    command.after_help(text)
}

/// Returns the path of each command that has examples, and their text.
pub(crate) fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    let sections = EXAMPLES.strip_prefix('[').unwrap_or_default().split("\n[");
    sections.filter_map(|section| section.split_once("]\n"))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn each_command_is_in_a_group_with_a_summary_of_one_line() {
        let root = Cli::command();
        let groups = groups(&root);
        assert!(groups.iter().all(|(title, _)| *title != UNGROUPED_TITLE), "add it to GROUPS");
        for name in GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(root.find_subcommand(name).is_some(), "there is no command {name}");
        }

        let page = first_page(&root).to_string();
        let too_long: Vec<&str> = page.lines().filter(|line| line.len() > 100).collect();
        assert!(too_long.is_empty(), "start a second paragraph in {too_long:#?}");
    }

    #[test]
    fn each_example_parses_and_is_on_the_page_of_its_command() {
        let root = complete(Cli::command());
        for (path, examples) in sections() {
            let mut command = &root;
            for name in path.split_whitespace() {
                command = command.find_subcommand(name).expect(path);
            }
            let page = command.clone().term_width(100).render_long_help().to_string();

            let lines = examples.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
            for line in lines {
                assert!(page.contains(line), "`{line}` is missing or wrapped in:\n{page}");
                let words = shlex::split(line).expect(line);
                let words = words.iter().take_while(|word| !matches!(word.as_str(), ">" | "|"));
                if let Err(error) = Cli::try_parse_from(words) {
                    panic!("`{line}` does not parse: {error}");
                }
            }
        }
    }

    #[test]
    fn the_main_commands_have_examples() {
        let main =
            "run search notebook pipeline experiment serve apply get describe logs exec cp delete";
        for name in main.split(' ') {
            assert!(sections().any(|(path, _)| path == name), "{name}");
        }
    }

    #[test]
    fn each_family_of_commands_can_list_its_objects() {
        let without_objects = ["debug", "encryption"];
        for family in Cli::command().get_subcommands() {
            let name = family.get_name();
            if family.has_subcommands() && !without_objects.contains(&name) {
                assert!(family.find_subcommand("list").is_some(), "muster {name} list");
            }
        }
    }
}
