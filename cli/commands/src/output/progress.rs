//! Progress output: an animated line on a terminal, and plain lines otherwise.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::streams::{print_message, stderr_is_terminal};

/// How often the spinner is redrawn.
const TICK_INTERVAL: Duration = Duration::from_millis(120);

/// Shows that an operation is in progress.
#[derive(Debug)]
pub struct Spinner {
    bar: Option<ProgressBar>,
}

/// A status line under the output of ranks.
#[derive(Debug)]
pub(crate) struct StatusBar {
    bar: Option<ProgressBar>,
}

fn new_spinner_bar() -> ProgressBar {
    let bar = ProgressBar::new_spinner();
    let style = ProgressStyle::with_template("{spinner:.cyan} {wide_msg} {elapsed:.dim}");
    if let Ok(style) = style {
        bar.set_style(style);
    }
    bar.enable_steady_tick(TICK_INTERVAL);
    bar
}

/// A spinner is only shown for operations that take longer than this.
pub(crate) const SPINNER_DELAY: Duration = Duration::from_secs(1);

impl Spinner {
    /// Waits for `work`, and shows a spinner with `message` if it takes long.
    pub async fn show_during<T>(message: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        match tokio::time::timeout(SPINNER_DELAY, &mut work).await {
            Ok(output) => output,
            Err(_) => {
                let _spinner = Self::start(message);
                work.await
            }
        }
    }

    /// Starts a spinner with a message.
    pub fn start(message: &str) -> Self {
        if !stderr_is_terminal() {
            print_message(format!("{message} ..."));
            return Self { bar: None };
        }
        let bar = new_spinner_bar();
        bar.set_message(format!("{message} ..."));
        Self { bar: Some(bar) }
    }

    /// Replaces the spinner's message.
    pub fn set_message(&self, message: &str) {
        match &self.bar {
            Some(bar) => bar.set_message(message.to_owned()),
            None => print_message(message),
        }
    }

    /// Prints a message above the spinner.
    pub(crate) fn println(&self, message: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| print_message(message)),
            None => print_message(message),
        }
    }

    /// Stops the spinner and prints a final message.
    pub fn finish(self, message: &str) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        print_message(message);
    }
}

impl Drop for Spinner {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

impl StatusBar {
    /// Creates a status bar. Without a terminal, it prints plain lines.
    pub(crate) fn new() -> Self {
        Self { bar: stderr_is_terminal().then(new_spinner_bar) }
    }

    /// Shows a status. Without a terminal, it is only printed if `is_important` is set, so that a
    /// log file is not filled with percentages.
    pub(crate) fn show(&self, status: &str, is_important: bool) {
        match &self.bar {
            Some(bar) => bar.set_message(status.to_owned()),
            None if is_important => print_message(status),
            None => {}
        }
    }

    /// Writes to stdout above the status line.
    pub(crate) fn print(&self, bytes: &[u8]) {
        let write = || {
            super::write_stdout(bytes);
        };
        match &self.bar {
            Some(bar) => bar.suspend(write),
            None => write(),
        }
    }

    /// Prints a message above the status line.
    pub(crate) fn print_message(&self, text: &str) {
        match &self.bar {
            Some(bar) => bar.suspend(|| print_message(text)),
            None => print_message(text),
        }
    }
}

impl Drop for StatusBar {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
