//! Output for users and scripts. Data goes to stdout, and messages go to stderr.

mod age;
mod csv;
mod live_view;
mod log_lines;
mod objects;
mod progress;
mod shell;
mod tables;

pub(crate) use age::{age, elapsed};
pub(crate) use csv::csv_line;
pub(crate) use live_view::LiveView;
pub(crate) use log_lines::LogFormatter;
pub(crate) use objects::{print_list, print_one, print_value};
pub(crate) use progress::{SPINNER_DELAY, Spinner, StatusBar};
pub(crate) use shell::shell_line;
pub(crate) use tables::{TableOptions, TextTable, print_rows, print_table, table_lines, table_of};

use std::io::{self, IsTerminal, Write};

/// Returns a number with its noun, such as `1 file` or `2 files`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Whether stderr is a terminal, so that progress may be drawn.
pub(crate) fn stderr_is_terminal() -> bool {
    // A cell of Jupyter gives its commands a terminal, but cannot move the cursor.
    let is_set = |name: &str| std::env::var_os(name).is_some();
    io::stderr().is_terminal() && !is_set("JPY_SESSION_NAME") && !is_set("JPY_PARENT_PID")
}

/// Writes a line to stdout. A closed pipe (`muster get | head`) is not an error.
pub(crate) fn line(text: impl AsRef<str>) {
    let _ = writeln!(io::stdout().lock(), "{}", text.as_ref());
}

/// Writes a message for the user to stderr.
pub(crate) fn print_message(text: impl AsRef<str>) {
    let _ = writeln!(io::stderr().lock(), "{}", text.as_ref());
}
