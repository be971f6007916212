//! A full-screen terminal view. The terminal is restored on drop.

use std::io::{self, Write as _};

use crate::exit::Failure;
use crate::program::raw_mode::RawMode;
use crate::program::window;

/// Escape sequences that switch to the alternate screen and hide the cursor, and that undo this.
const ENTER_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";
/// The help line at the bottom of the screen.
const HELP: &str = "q quits";

pub(super) struct Screen {
    _raw: RawMode,
}

impl Screen {
    pub(super) fn enter() -> Result<Self, Failure> {
        let screen = Self { _raw: RawMode::enter()? };
        write(ENTER_SCREEN)?;
        Ok(screen)
    }

    /// Draws as many lines as fit, and shows how many were cut off.
    pub(super) fn draw(&self, lines: &[String]) -> Result<(), Failure> {
        let size = window().filter(|size| size.rows > 0 && size.columns > 0);
        let (rows, columns) =
            size.map_or((24, 80), |size| (size.rows as usize, size.columns as usize));
        Ok(write(&frame(lines, rows, columns))?)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = write(LEAVE_SCREEN);
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Builds a frame that overwrites the previous one, clearing the rest of each line and of the
/// screen.
fn frame(lines: &[String], rows: usize, columns: usize) -> String {
    let max_lines = rows.saturating_sub(2);
    let mut frame = String::from("\x1b[H");
    for line in lines.iter().take(max_lines) {
        frame.extend(line.chars().take(columns));
        frame.push_str("\x1b[K\r\n");
    }
    let help = match lines.len().saturating_sub(max_lines) {
        0 => HELP.to_owned(),
        more => format!("{more} more lines; {HELP}"),
    };
    frame.push_str("\x1b[K\r\n");
    frame.extend(help.chars().take(columns));
    frame.push_str("\x1b[J");
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_fits_into_the_terminal() {
        let lines: Vec<String> = (0..9).map(|number| format!("line {number}")).collect();
        let frame = frame(&lines, 5, 4);
        assert_eq!(frame.matches("\r\n").count(), 4, "{frame:?}");
        assert!(
            frame.contains("\x1b[Hline\x1b[K\r\n") && frame.ends_with("6 mo\x1b[J"),
            "{frame:?}"
        );
    }
}
