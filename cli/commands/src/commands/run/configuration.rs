//! Shows the configuration of a run, and how another one differs from it.

use muster_launch::shell::shell_line;
use muster_model::ObjectMeta;
use muster_model::run_summary::CONTINUES;
use muster_runs::configuration::{ChangedWords, Configuration};
use muster_runs::earlier::EarlierRun;

use crate::output::print_message;

/// Warns if a run, which `name` describes, continues with another configuration.
pub(super) fn warn_of_differences(name: &str, old: &Configuration, new: &Configuration) {
    if !old.is_known() && new.is_known() {
        print_message(format!("warning: {name} has not recorded its command"));
        return;
    }
    if let Some(variables) = old.differing_variables(new) {
        print_message(format!("warning: {name} ran with other values of {variables}"));
    }
    let change = match old.changed_words(new) {
        None => return,
        Some(ChangedWords::Hidden) => "a hidden value differs".to_owned(),
        Some(ChangedWords::Added(words)) => format!("`{}` is new", shell_line(&words)),
        Some(ChangedWords::Removed(words)) => format!("`{}` is left out", shell_line(&words)),
        Some(ChangedWords::Replaced { removed, added }) => {
            format!("`{}` is now `{}`", shell_line(&removed), shell_line(&added))
        }
    };
    print_message(format!(
        "warning: the arguments differ: {name} ran `{}`, and `{}` continues from its checkpoint \
         ({change})",
        command_line(old),
        command_line(new),
    ));
}

/// Returns what a job has run before it continues with a configuration, one part in each line.
pub(super) fn earlier_parts(run: &EarlierRun, new: &Configuration) -> Vec<String> {
    let lines = run.manifest.annotation(CONTINUES).unwrap_or_default().lines();
    let mut parts = Vec::from_iter(lines.map(str::to_owned));
    if run.configuration != *new {
        let variables = shell_line(&run.configuration.variables());
        let part = format!("{variables} {}", command_line(&run.configuration));
        parts.push(part.trim_start().replace('\n', " "));
    }
    parts
}

/// Returns the command without its secrets, quoted for a shell.
pub(super) fn command_line(configuration: &Configuration) -> String {
    if !configuration.is_known() {
        return "an unknown command".into();
    }
    configuration.commands().map(|words| shell_line(&words)).collect::<Vec<_>>().join("; ")
}
