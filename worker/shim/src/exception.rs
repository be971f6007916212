//! The exception that a Python program has ended with, from the end of its standard error.

use std::collections::VecDeque;

/// How much of a stream is kept.
const KEPT: usize = 32 << 10;
/// How many characters of an exception are told.
const LONGEST: usize = 300;
/// A program that has printed more lines since has survived the exception.
const LINES_AFTER: usize = 20;
const TRACEBACK: &str = "Traceback (most recent call last):";
/// What torchrun and accelerate raise when a process of theirs has failed.
const OF_LAUNCHERS: [&str; 2] = ["ChildFailedError", "subprocess.CalledProcessError"];

/// The end of a stream.
#[derive(Debug, Default)]
pub(crate) struct Tail(VecDeque<u8>);

impl Tail {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes);
        self.0.drain(..self.0.len().saturating_sub(KEPT));
    }

    /// The line that names the last exception.
    pub(crate) fn exception(&mut self) -> Option<String> {
        let text = String::from_utf8_lossy(self.0.make_contiguous());
        let (mut found, mut since, mut in_frames) = (None, 0, false);
        for line in text.lines().map(without_rank) {
            // A syntax error has a place and no heading.
            if line.ends_with(TRACEBACK) || line.starts_with("  File \"") {
                in_frames = true;
            } else if in_frames && !line.starts_with(' ') {
                in_frames = false;
                let Some(name) = class(line) else { continue };
                let follows = OF_LAUNCHERS.iter().any(|one| name.ends_with(one));
                found = found.filter(|_| follows).or(Some(line));
                since = 0;
                // torchrun goes on with a report of any length.
                if name.ends_with(OF_LAUNCHERS[0]) {
                    break;
                }
            } else {
                since += 1;
            }
        }
        let line = found.filter(|_| since <= LINES_AFTER)?;
        Some(line.trim_end_matches([':', ' ']).chars().take(LONGEST).collect())
    }
}

/// torch puts `[rank3]: ` before the lines of a traceback.
fn without_rank(line: &str) -> &str {
    let rest = line.strip_prefix("[rank").and_then(|rest| rest.split_once("]: "));
    rest.map_or(line, |(_, rest)| rest)
}

/// The class in `module.Class: text`.
fn class(line: &str) -> Option<&str> {
    let name = line.split(':').next()?;
    let is_name = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || "_.".contains(c));
    is_name.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raised(exception: &str) -> String {
        format!("{TRACEBACK}\n  File \"a.py\", line 1, in <module>\n    main()\n{exception}\n")
    }

    fn found(text: &str, piece: usize) -> Option<String> {
        let mut tail = Tail::default();
        text.as_bytes().chunks(piece).for_each(|piece| tail.push(piece));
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
    fn it_is_found_behind_any_output_in_any_pieces() {
        let words = [TRACEBACK, "\n", "  File \"", "[rank", "]: ", "ä", ":", "Error", "\r", " "];
        for seed in 0..50_usize {
            let numbers = std::iter::successors(Some(seed), |last| Some((last * 75 + 74) % 65_537));
            let noise: String = numbers.take(seed * 200).map(|n| words[n % words.len()]).collect();
            let text = noise + "\n" + &raised("Last");
            assert_eq!(found(&text, seed * 31 + 1).as_deref(), Some("Last"), "seed {seed}");
        }
    }
}
