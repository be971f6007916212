//! Generates `docs/reference/cli.md` from the definitions of the commands.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Arg, ArgAction, Command, CommandFactory as _};
use muster_commands::exit;

use crate::commands::Cli;
use crate::{generated_pages, help};

const INTRODUCTION: &str = "This page lists every command of `muster` with its options. \
    `muster COMMAND --help` prints the same in a terminal.\n\
    An option that several commands share is described once, with the first of them.\n\
    The [quick start](../getting-started/quick-start.md) shows the main commands in use.\n";
const EXIT_CODES: [(u8, &str); 8] = [
    (0, "Success. For `run` and `wait`, the job has succeeded or the condition is met"),
    (exit::EXIT_JOB_FAILED, "The job or a check has failed"),
    (exit::EXIT_USAGE, "The command line is invalid"),
    (
        exit::EXIT_REFUSED,
        "The request was refused: invalid input, a missing object or a conflict. Or the output \
         cannot be written",
    ),
    (exit::EXIT_UNREACHABLE, "The coordinator cannot be reached or started, or it has no leader"),
    (exit::EXIT_TIMED_OUT, "A wait has timed out"),
    (exit::EXIT_EXCLUDED, "The cluster excludes this member, so a restart does not help"),
    (exit::EXIT_INTERRUPTED, "The command was interrupted"),
];
/// A word with one of these characters is set as code, so that Markdown does not interpret it.
const MARKUP: [char; 12] = ['_', '*', '<', '>', '[', ']', '$', '~', '&', '\\', '|', '='];

/// Maps the list item of each option to the first command that has it, such as `muster run`.
type Described = BTreeMap<String, String>;

fn render() -> String {
    let root = Cli::command();
    let groups = help::groups(&root);
    let mut page = generated_pages::header("Commands");
    page.push_str(INTRODUCTION);

    page.push_str("\n| group | commands |\n|---|---|\n");
    for (title, commands) in &groups {
        let links: Vec<String> = commands.iter().map(|command| link("muster", command)).collect();
        let _ = writeln!(page, "| {title} | {} |", links.join(", "));
    }

    page.push_str("\n## Global options\n\nEvery command accepts these options.\n\n");
    let mut built = root.clone();
    built.build();
    for argument in built.get_arguments() {
        write_argument(&mut page, argument);
    }

    page.push_str("\n## Exit codes\n\n| code | meaning |\n|---|---|\n");
    for (code, meaning) in EXIT_CODES {
        let _ = writeln!(page, "| {code} | {meaning} |");
    }

    let mut described = Described::new();
    for (title, commands) in groups {
        let _ = writeln!(page, "\n## {title}");
        for command in commands {
            write_command(&mut page, "muster", command, &mut described);
        }
    }
    page
}

/// Returns a link to the section of a command. `parent` is the command line before its name.
fn link(parent: &str, command: &Command) -> String {
    let name = command.get_name();
    format!("[`{name}`](#{}-{name})", parent.replace(' ', "-"))
}

/// Writes the sections of a command and its subcommands.
fn write_command(page: &mut String, parent: &str, command: &Command, described: &mut Described) {
    let path = format!("{parent} {}", command.get_name());
    let level = if parent == "muster" { "###" } else { "####" };
    let _ = writeln!(page, "\n{level} {path}");
    if let Some(about) = command.get_long_about().or(command.get_about()) {
        let _ = writeln!(page, "\n{}", prose(&about.to_string()));
    }
    for alias in command.get_visible_aliases() {
        let _ = writeln!(page, "\nAlias: `{parent} {alias}`.");
    }

    // Rendering builds the copy. Unlike a command of a built tree, it inherits no global options.
    let mut built = command.clone().bin_name(&path);
    let usage = built.render_usage().to_string();
    let lines: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let _ = writeln!(page, "\n```text\n{}\n```", lines.join("\n"));

    let subcommands: Vec<&Command> =
        command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).collect();
    if !subcommands.is_empty() {
        let links: Vec<String> = subcommands.iter().map(|child| link(&path, child)).collect();
        let _ = writeln!(page, "\nSubcommands: {}.", links.join(", "));
    }

    write_arguments(page, &path, &built, described);
    let examples = help::sections().find(|(name, _)| path == format!("muster {name}"));
    if let Some((_, examples)) = examples {
        let _ = writeln!(page, "\n**Examples**\n\n```sh\n{}\n```", examples.trim());
    }
    if let Some(note) = command.get_after_help() {
        let _ = writeln!(page, "\n{}", prose(&note.to_string()));
    }

    for subcommand in subcommands {
        write_command(page, &path, subcommand, described);
    }
}

/// Writes the visible arguments of a built command under their headings, positional ones first.
fn write_arguments(page: &mut String, path: &str, command: &Command, described: &mut Described) {
    let mut lists = vec![("Arguments", Vec::new()), ("Options", Vec::new())];
    for argument in command.get_arguments() {
        let is_built_in = matches!(argument.get_action(), ArgAction::Help | ArgAction::Version);
        if is_built_in || argument.is_hide_set() {
            continue;
        }

        let heading = if argument.is_positional() {
            "Arguments"
        } else if argument.is_global_set() {
            "Options, also for the subcommands"
        } else {
            argument.get_help_heading().unwrap_or("Options")
        };
        let index = lists.iter().position(|(known, _)| *known == heading).unwrap_or(lists.len());
        if index == lists.len() {
            lists.push((heading, Vec::new()));
        }
        lists[index].1.push(argument);
    }

    for (heading, arguments) in lists {
        if !arguments.is_empty() {
            let _ = write!(page, "\n**{heading}**\n\n");
            write_list(page, path, &arguments, described);
        }
    }
}

/// Describes the new arguments, and links to the commands that describe the other options.
fn write_list(page: &mut String, path: &str, arguments: &[&Arg], described: &mut Described) {
    let mut shared: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for argument in arguments {
        let mut item = String::new();
        write_argument(&mut item, argument);
        let first = described.entry(item.clone()).or_insert_with(|| path.to_owned());
        match argument.get_long() {
            Some(long) if first != path => {
                shared.entry(first.clone()).or_default().push(format!("`--{long}`"));
            }
            _ => page.push_str(&item),
        }
    }
    for (first, names) in shared {
        let anchor = first.replace(' ', "-");
        let _ = writeln!(page, "- {}: as for [`{first}`](#{anchor}).", names.join(", "));
    }
}

/// Writes the list item of an argument of a built command.
fn write_argument(list: &mut String, argument: &Arg) {
    list.push_str("- ");
    if let (Some(short), Some(_)) = (argument.get_short(), argument.get_long()) {
        let _ = write!(list, "`-{short}`, ");
    }
    let _ = write!(list, "`{argument}`");
    if let Some(help) = argument.get_long_help().or(argument.get_help()) {
        let _ = write!(list, ": {}", prose(&help.to_string()));
    }

    let has_default = argument.get_action().takes_values() && !argument.is_hide_default_value_set();
    for value in argument.get_default_values() {
        if has_default && !value.is_empty() {
            let _ = write!(list, " Default: `{}`.", value.to_string_lossy());
        }
    }
    for alias in argument.get_visible_aliases().unwrap_or_default() {
        let _ = write!(list, " Alias: `--{alias}`.");
    }
    // Only the name: the value depends on the machine, and may be a secret.
    if let Some(name) = argument.get_env() {
        let _ = write!(list, " Environment variable: `{}`.", name.to_string_lossy());
    }

    let mut values = argument.get_possible_values();
    values.retain(|value| !value.is_hide_set() && !argument.is_hide_possible_values_set());
    let mut descriptions = Vec::new();
    for value in &values {
        let name = value.get_name();
        descriptions.push(match value.get_help() {
            Some(help) => format!("`{name}` ({})", prose(&help.to_string()).trim_end_matches('.')),
            None => format!("`{name}`"),
        });
    }
    if !descriptions.is_empty() {
        let _ = write!(list, " Values: {}.", descriptions.join(", "));
    }
    list.push('\n');
}

/// Converts a help text into one line of Markdown that ends with a period.
fn prose(help: &str) -> String {
    let mut text = help.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Some((before, rest)) = text.split_once("[default: ")
        && let Some((default, after)) = rest.rsplit_once(']')
    {
        text = format!("{before}Default: {default}.{after}");
    }

    let mut parts = Vec::new();
    for (index, part) in text.split('`').enumerate() {
        let is_code = !index.is_multiple_of(2);
        if is_code {
            parts.push(part.to_owned());
        } else {
            parts.push(part.split(' ').map(quote_literal).collect::<Vec<_>>().join(" "));
        }
    }

    let mut markdown = parts.join("`");
    if !markdown.ends_with('.') {
        markdown.push('.');
    }
    markdown
}

/// Sets a word as code if it is a flag or an address, or if it has markup.
fn quote_literal(word: &str) -> String {
    let literal = word
        .trim_start_matches(['(', '"', '\''])
        .trim_end_matches([')', '"', '\'', '.', ',', ';', ':']);
    if literal.starts_with("--") || literal.contains("://") || literal.contains(MARKUP) {
        return word.replacen(literal, &format!("`{literal}`"), 1);
    }
    word.to_owned()
}

#[test]
fn the_page_is_up_to_date() {
    generated_pages::assert_up_to_date("docs/reference/cli.md", &render());
}

#[test]
fn help_becomes_markdown_that_shows_the_same_text() {
    assert_eq!(
        prose("Pass NCCL_*, HF_* and \"datasets<4\"\n\nto `a_b --c`, as --env does"),
        "Pass `NCCL_*`, `HF_*` and \"`datasets<4`\" to `a_b --c`, as `--env` does."
    );
    assert_eq!(prose("A folder. [default: ~/a[/b]]"), "A folder. Default: `~/a[/b]`.");
}

#[test]
fn a_section_has_the_names_of_variables_and_nothing_hidden() {
    let command = Command::new("show")
        .arg(Arg::new("path").long("path").short('p').env("PATH").help("Where to look"))
        .arg(Arg::new("all").long("all").action(ArgAction::SetTrue).help("Show all"))
        .arg(Arg::new("internal").long("internal").hide(true))
        .subcommand(Command::new("private").hide(true));
    let mut page = String::new();
    write_command(&mut page, "muster", &command, &mut Described::new());

    let options = "- `-p`, `--path <path>`: Where to look. Environment variable: `PATH`.\n\
                   - `--all`: Show all.\n";
    assert!(page.starts_with("\n### muster show\n") && page.ends_with(options), "{page}");
}

#[test]
fn an_option_is_described_again_only_if_it_differs() {
    let command = |name, help| {
        Command::new(name)
            .arg(Arg::new("path").long("path").help("Where to look"))
            .arg(Arg::new("limit").long("limit").help(help))
    };
    let mut described = Described::new();
    write_command(&mut String::new(), "muster", &command("show", "Lines"), &mut described);
    let mut page = String::new();
    write_command(&mut page, "muster", &command("find", "Files"), &mut described);

    let options = "- `--limit <limit>`: Files.\n\
                   - `--path`: as for [`muster show`](#muster-show).\n";
    assert!(page.ends_with(options), "{page}");
}
