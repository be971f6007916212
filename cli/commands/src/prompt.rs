//! Asks the user.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcgetpgrp, tcsetattr};

const MAX_LINE_BYTES: u64 = 1 << 16;

/// Returns the next line of standard input without surrounding spaces, or `None` at its end.
pub(crate) async fn read_line(prompt: &str) -> io::Result<Option<String>> {
    write!(io::stderr(), "{prompt}")?;

    // A runtime waits for its blocking tasks, so one of those would outlast a timeout.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = io::stdin().lock().take(MAX_LINE_BYTES).read_line(&mut line);
        let _ = sender.send(read.map(|length| (length > 0).then(|| line.trim().to_owned())));
    });
    let line = receiver.await.map_err(io::Error::other)?;

    if !io::stdin().is_terminal() {
        writeln!(io::stderr())?;
    }
    line
}

/// Like [`read_line`], but a terminal does not show what is typed.
pub(crate) async fn read_secret(prompt: &str) -> io::Result<Option<String>> {
    let Ok(before) = tcgetattr(io::stdin()) else { return read_line(prompt).await };
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;

    let line = read_line(prompt).await;
    tcsetattr(io::stdin(), OptionalActions::Now, &before)?;
    line
}

/// Whether a person can answer: nothing is redirected, and the command runs in the foreground.
pub(crate) fn is_attended() -> bool {
    io::stdout().is_terminal()
        && crate::output::stderr_is_terminal()
        && tcgetpgrp(io::stdin()).is_ok_and(|group| group == rustix::process::getpgrp())
}

/// Asks a question to which the answer is no by default.
pub(crate) async fn confirm(question: &str) -> io::Result<bool> {
    let answer = read_line(&format!("{question} [y/N] ")).await?.unwrap_or_default();
    Ok(["y", "yes"].contains(&answer.to_lowercase().as_str()))
}
