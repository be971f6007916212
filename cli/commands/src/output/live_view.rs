//! Several lines that are redrawn in place on a terminal.

use indicatif::{ProgressBar, ProgressStyle};

use super::streams::{self, stderr_is_terminal};

/// A block of lines that is redrawn in place. The last content stays on the screen after drop.
#[derive(Debug)]
pub(crate) struct LiveView {
    bar: Option<ProgressBar>,
}

impl LiveView {
    pub(crate) fn new() -> Self {
        let bar = stderr_is_terminal().then(|| {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{msg}") {
                bar.set_style(style);
            }
            bar
        });
        Self { bar }
    }

    /// Shows the lines that `lines` returns for the terminal's height. Returns `false` if there is
    /// no terminal.
    pub(crate) fn show(&self, lines: impl FnOnce(usize) -> Vec<String>) -> bool {
        let Some(bar) = &self.bar else { return false };
        let height = rustix::termios::tcgetwinsize(std::io::stderr());
        let height = height.map_or(24, |size| usize::from(size.ws_row).max(5));
        bar.set_message(lines(height).join("\n"));
        bar.tick();
        true
    }

    /// Prints a message above the lines.
    pub(crate) fn print_message(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| streams::print_message(text)),
            None => streams::print_message(text),
        }
    }
}

impl Drop for LiveView {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.abandon();
        }
    }
}
