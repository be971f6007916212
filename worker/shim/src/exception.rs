//! Extracts the exception that terminated a Python program from the end of its standard error.

use std::collections::VecDeque;

/// How much of the end of the stream is kept.
const TAIL_BYTES: usize = 32 << 10;
const MAX_MESSAGE_BYTES: usize = 2048;
const MAX_MESSAGE_LINES: usize = 20;
const MAX_EXCEPTION_CHARS: usize = 300;
/// A program that prints more lines than this after a traceback has handled the exception.
const MAX_TRAILING_LINES: usize = 20;
const TRACEBACK_HEADER: &str = "Traceback (most recent call last):";
/// How the runtime of C++ introduces the message of an exception with which it aborts the process.
const NATIVE_MESSAGE_PREFIX: &str = "  what():  ";
/// The exceptions that torchrun and accelerate raise when one of their child processes has failed.
const LAUNCHER_EXCEPTIONS: [&str; 2] = ["ChildFailedError", "subprocess.CalledProcessError"];

/// The end of a stream.
#[derive(Debug, Default)]
pub(crate) struct Tail(VecDeque<u8>);

impl Tail {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        self.0.drain(..self.0.len().saturating_sub(TAIL_BYTES));
    }

    /// Returns the last lines, as a termination message has them.
    pub(crate) fn last_lines(&mut self) -> Option<String> {
        let bytes = self.0.make_contiguous().trim_ascii_end();
        let text = String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(MAX_MESSAGE_BYTES)..]);
        let lines: Vec<&str> = text.lines().collect();
        let lines = &lines[lines.len().saturating_sub(MAX_MESSAGE_LINES)..];
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Returns the line with the class and message of the last exception.
    pub(crate) fn exception(&mut self) -> Option<String> {
        let text = String::from_utf8_lossy(self.0.make_contiguous());
        let mut found = None;
        let mut trailing_lines = 0;
        let mut in_frames = false;
        for line in text.lines().map(without_rank) {
            // Such an exception is never handled. Its stack or a launcher's report follows.
            if let Some(message) = line.strip_prefix(NATIVE_MESSAGE_PREFIX) {
                if found.is_none() || trailing_lines > MAX_TRAILING_LINES {
                    found = Some(message);
                }
                trailing_lines = 0;
                break;
            }
            // A syntax error has a location but no traceback header.
            if line.ends_with(TRACEBACK_HEADER) || line.starts_with("  File \"") {
                in_frames = true;
            } else if in_frames && !line.starts_with(' ') {
                in_frames = false;
                let Some(name) = exception_class(line) else { continue };
                let is_from_launcher =
                    LAUNCHER_EXCEPTIONS.iter().any(|launcher| name.ends_with(launcher));
                if found.is_none() || !is_from_launcher {
                    found = Some(line);
                }
                trailing_lines = 0;
                // torchrun follows this with a report of arbitrary length.
                if name.ends_with(LAUNCHER_EXCEPTIONS[0]) {
                    break;
                }
            } else {
                trailing_lines += 1;
            }
        }
        if trailing_lines > MAX_TRAILING_LINES {
            return None;
        }
        let line = found?;
        Some(line.trim_end_matches([':', ' ']).chars().take(MAX_EXCEPTION_CHARS).collect())
    }
}

/// Strips the `[rank3]: ` prefix that torch adds to the lines of a traceback.
fn without_rank(line: &str) -> &str {
    let rest = line.strip_prefix("[rank").and_then(|rest| rest.split_once("]: "));
    rest.map_or(line, |(_, rest)| rest)
}

/// Returns the class name of a line of the form `module.Class: text`.
fn exception_class(line: &str) -> Option<&str> {
    let name = line.split(':').next()?;
    let is_name = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || "_.".contains(c));
    is_name.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised(exception: &str) -> String {
        format!(
            "{TRACEBACK_HEADER}\n  File \"a.py\", line 1, in <module>\n    main()\n{exception}\n"
        )
    }

    fn found(text: &str, chunk: usize) -> Option<String> {
        let mut tail = Tail::default();
        text.as_bytes().chunks(chunk).for_each(|chunk| tail.push(chunk));
        tail.exception()
    }

    #[test]
    fn the_exception_that_ended_a_program_is_found() {
        let own = raised("KeyError: 'ä'");
        let more = "and so on\n".repeat(30);
        for text in [
            own.clone(),
            format!(" 50%|##  |\r{own}"),
            raised("OSError: first") + "\nDuring handling of the above:\n\n" + &own,
            own.lines().flat_map(|line| ["[rank1]: ", line, "\n"]).collect(),
            own.clone() + &raised("errors.ChildFailedError: ") + &more,
            own.clone() + &raised("subprocess.CalledProcessError: Command"),
        ] {
            assert_eq!(found(&text, 7).as_deref(), Some("KeyError: 'ä'"), "{text}");
        }
        let syntax = "  File \"a.py\", line 1\n    (\n    ^\nSyntaxError: invalid syntax";
        assert_eq!(found(syntax, 7).as_deref(), Some("SyntaxError: invalid syntax"));
        for text in ["", "Error: not of Python\n", &(own + &more)] {
            assert_eq!(found(text, 7), None, "{text}");
        }
    }

    #[test]
    fn the_exception_with_which_native_code_aborts_is_found() {
        let abort = "terminate called after throwing an instance of 'c10::AcceleratorError'\n  \
                     what():  CUDA error: device-side assert triggered\n"
            .to_owned()
            + &"frame #0: c10::Error::Error\n".repeat(30);
        let cuda_error = Some("CUDA error: device-side assert triggered");
        assert_eq!(found(&abort, 7).as_deref(), cuda_error);
        assert_eq!(found(&(abort.clone() + &raised("ChildFailedError")), 7).as_deref(), cuda_error);
        assert_eq!(found(&(raised("IndexError") + &abort), 7).as_deref(), Some("IndexError"));
    }

    #[test]
    fn it_is_found_behind_any_output_in_any_pieces() {
        let words =
            [TRACEBACK_HEADER, "\n", "  File \"", "[rank", "]: ", "ä", ":", "Error", "\r", " "];
        for seed in 0..50_usize {
            let numbers = std::iter::successors(Some(seed), |last| Some((last * 75 + 74) % 65_537));
            let noise: String = numbers.take(seed * 200).map(|n| words[n % words.len()]).collect();
            let text = noise + "\n" + &raised("Last");
            assert_eq!(found(&text, seed * 31 + 1).as_deref(), Some("Last"), "seed {seed}");
        }
    }
}
