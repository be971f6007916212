//! Writes to stdout and stderr.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

static HAS_LOST_OUTPUT: AtomicBool = AtomicBool::new(false);

/// Whether stderr is a terminal, so that progress may be drawn.
pub(crate) fn stderr_is_terminal() -> bool {
    // A cell of Jupyter gives its commands a terminal, but cannot move the cursor.
    let is_set = |name: &str| std::env::var_os(name).is_some();
    io::stderr().is_terminal() && !is_set("JPY_SESSION_NAME") && !is_set("JPY_PARENT_PID")
}

/// Writes a line to stdout. See [`write_stdout`].
pub fn line(text: impl AsRef<str>) {
    #[cfg(test)]
    if super::capture::append(text.as_ref()) {
        return;
    }
    write_stdout(format!("{}\n", text.as_ref()).as_bytes());
}

/// Writes to stdout, and returns whether that has worked. After a failure, the command finishes its
/// work, and does not exit with 0.
pub fn write_stdout(bytes: &[u8]) -> bool {
    let mut out = io::stdout().lock();
    check_written(out.write_all(bytes).and_then(|()| out.flush()))
}

/// Reports a failed write to stdout. A closed pipe (`muster get | head`) is not an error.
pub fn check_written(result: io::Result<()>) -> bool {
    let Err(error) = result else { return true };
    if error.kind() != io::ErrorKind::BrokenPipe && !HAS_LOST_OUTPUT.swap(true, Ordering::Relaxed) {
        print_message(format!("error: cannot write to standard output: {error}"));
    }
    false
}

pub fn has_lost_output() -> bool {
    HAS_LOST_OUTPUT.load(Ordering::Relaxed)
}

/// Replaces control characters with blanks, so that text stays on its line of the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Writes a message for the user to stderr.
pub fn print_message(text: impl AsRef<str>) {
    let _ = writeln!(io::stderr().lock(), "{}", text.as_ref());
}
