//! Output for users and scripts. Data goes to stdout, and messages go to stderr.

mod age;
#[cfg(test)]
mod capture;
mod live_view;
mod log_lines;
mod number;
mod objects;
mod pod_list;
mod progress;
pub(crate) mod routine;
pub(crate) mod secrets;
mod streams;
mod tables;

pub(crate) use age::age;
pub use age::elapsed;
#[cfg(test)]
pub(crate) use capture::capture;
pub(crate) use live_view::LiveView;
pub(crate) use log_lines::LogFormatter;
pub(crate) use muster_model::csv_line;
pub(crate) use number::rounded;
pub use objects::print_value;
pub(crate) use objects::{print_list, print_one};
pub(crate) use pod_list::PodListPrinter;
pub use progress::Spinner;
pub(crate) use progress::{SPINNER_DELAY, StatusBar};
pub use streams::{check_written, has_lost_output, line, print_message, write_stdout};
pub(crate) use streams::{printable, stderr_is_terminal};
pub(crate) use tables::{TableOptions, print_table, table_lines, table_of, text as cell_text};
pub use tables::{TextTable, print_rows};

/// Returns a number with its noun, such as `1 file` or `2 files`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(crate) fn print_field(name: &str, value: &str) {
    line(format!("{name:<13}{value}"));
}
