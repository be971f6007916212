//! Splits a line into the words that may be names, and reads what surrounds each.

use muster_model::curves::vocabulary;

use crate::metrics::split_number;

/// More words in a row than in `best val loss` are a sentence.
const MAX_NAME_WORDS: usize = 3;
const MIN_SECRET_DIGITS: usize = 4;
const QUOTES: [char; 2] = ['"', '\''];
/// Whether each ASCII character can be part of a name. Every byte of the output is looked up.
const ASCII_IN_NAME: [bool; 128] = {
    let mut table = [false; 128];
    let mut byte: u8 = 0;
    while byte.is_ascii() {
        table[byte as usize] =
            byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'/' | b'.' | b'-' | b'@');
        byte += 1;
    }
    table
};

#[derive(Debug, Clone, Copy)]
pub(super) struct Word<'l> {
    line: &'l str,
    start: usize,
    end: usize,
    text: &'l str,
}

/// What stands between a word and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Separator {
    Equals,
    Colon,
    Blank,
}

/// A number, and how it is written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Number {
    pub(super) value: f64,
    /// A further number that follows in parentheses.
    pub(super) in_parentheses: Option<f64>,
    pub(super) separator: Separator,
    pub(super) is_integer: bool,
    /// Whether it has enough digits to be a password.
    pub(super) is_long_integer: bool,
    /// Whether it is part of `3/10`, or the percentage of a progress bar.
    pub(super) is_progress: bool,
    pub(super) is_percentage: bool,
}

/// Leaves out options such as `--lr`, paths, and the queries of URLs.
pub(super) fn of(line: &str) -> impl Iterator<Item = Word<'_>> {
    let mut end = 0;
    let all = std::iter::from_fn(move || {
        let start = end_of_run(line, end, false);
        end = end_of_run(line, start, true);
        (start < end).then(|| Word::new(line, start, end))
    });
    all.filter(|word| {
        word.text().starts_with(char::is_alphabetic)
            && !matches!(word.line.as_bytes()[..word.start], [.., b'?' | b'&' | b'$' | b'%'])
    })
}

/// Returns the end of the characters from `start` on that are all in a name, or all outside one.
fn end_of_run(line: &str, start: usize, in_name: bool) -> usize {
    let mut end = start;
    while let Some(byte) = line.as_bytes().get(end) {
        match ASCII_IN_NAME.get(usize::from(*byte)) {
            Some(found) if *found == in_name => end += 1,
            Some(_) => break,
            None => {
                let rest = line[end..].trim_start_matches(|next| is_in_name(next) == in_name);
                return line.len() - rest.len();
            }
        }
    }
    end
}

fn is_in_name(character: char) -> bool {
    ASCII_IN_NAME.get(character as usize).copied().unwrap_or_else(|| character.is_alphanumeric())
}

impl<'l> Word<'l> {
    fn new(line: &'l str, start: usize, end: usize) -> Self {
        Self { line, start, end, text: &line[start..end] }
    }

    pub(super) fn text(self) -> &'l str {
        self.text
    }

    /// Returns the word with a qualifier directly before it, as in `val loss`.
    pub(super) fn with_qualifier(self) -> &'l str {
        if let Some(previous) = self.previous()
            && vocabulary::is_qualifier(previous.text())
            && !vocabulary::is_position(self.text())
        {
            return &self.line[previous.start..self.end];
        }
        self.text()
    }

    /// Returns the word with all those that describe it, so that `policy loss` and `value loss`
    /// stay apart. Returns `None` at the end of a sentence.
    pub(super) fn phrase(self) -> Option<&'l str> {
        let mut first = self;
        for _ in 0..MAX_NAME_WORDS {
            match first.previous() {
                Some(previous) if vocabulary::may_describe(previous.text()) => first = previous,
                _ => return Some(&self.line[first.start..self.end]),
            }
        }
        None
    }

    /// Returns the word that is one blank before this one, unless it is assigned to another.
    fn previous(self) -> Option<Self> {
        let with_word = self.line[..self.start].strip_suffix(' ')?;
        let before = with_word.trim_end_matches(is_in_name);
        let word = Self::new(self.line, before.len(), with_word.len());
        (word.start < word.end && !before.ends_with('=')).then_some(word)
    }

    /// Returns the number after the word.
    pub(super) fn number(self) -> Option<Number> {
        let after = &self.line[self.end..];
        if let Some(text) = after.trim_ascii_start().strip_prefix('=') {
            return Number::at_start(text.trim_ascii_start(), Separator::Equals);
        }

        let unquoted = after.strip_prefix(QUOTES).unwrap_or(after);
        let (separator, text) = match unquoted.trim_ascii_start().strip_prefix(':') {
            Some(text) => (Separator::Colon, text.trim_ascii_start().trim_start_matches(QUOTES)),
            None => (Separator::Blank, after.strip_prefix([' ', '\t'])?.trim_ascii_start()),
        };
        match text.strip_prefix('[') {
            // As in `Epoch [3/10]`. After any other word, this is a list.
            Some(count) if vocabulary::is_position(self.text()) => {
                Number::at_start(count.trim_ascii_start(), separator)
            }
            _ => {
                let number = Number::at_start(text, separator)?;
                if number.is_progress
                    && vocabulary::is_metric(self.text())
                    && let Some(value) = percentage(text)
                {
                    return Some(Number { value, is_integer: false, is_progress: false, ..number });
                }
                Some(number)
            }
        }
    }
}

/// Reads a share such as `9841/10000 (98%)`, more exactly than it is printed.
fn percentage(text: &str) -> Option<f64> {
    let (counts, rest) = text.split_once(' ')?;
    let (count, total) = counts.split_once('/')?;
    let (_, unit) = split_number(rest.strip_prefix('(')?)?;
    let share = 100.0 * count.parse::<f64>().ok()? / total.parse::<f64>().ok()?;
    unit.starts_with("%)").then_some(share)
}

fn in_parentheses(text: &str) -> Option<f64> {
    let (number, rest) = split_number(text.strip_prefix(" (")?.trim_ascii_start())?;
    rest.starts_with(')').then(|| number.parse().ok())?
}

impl Number {
    fn at_start(text: &str, separator: Separator) -> Option<Self> {
        let (number, rest) = split_number(text)?;
        // Versions, addresses, times, hashes and values with a unit only begin like numbers.
        let is_continued = match rest.as_bytes() {
            [b'.' | b':' | b'-', next, ..] => next.is_ascii_alphanumeric(),
            _ => rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'),
        };
        if is_continued {
            return None;
        }

        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        // A full stop without a digit after it only ends a sentence.
        let has_fraction = matches!(&text.as_bytes()[digits..], [b'.', b'0'..=b'9', ..]);
        let is_in_integer = |byte: u8| matches!(byte, b'0'..=b'9' | b',' | b'+' | b'-');
        Some(Self {
            value: number.parse().or_else(|_| number.replace(',', "").parse()).ok()?,
            in_parentheses: in_parentheses(rest),
            separator,
            is_integer: number.trim_end_matches('.').bytes().all(is_in_integer),
            is_long_integer: digits >= MIN_SECRET_DIGITS && !has_fraction,
            is_progress: rest.starts_with('/') || rest.starts_with("%|"),
            is_percentage: rest.starts_with('%'),
        })
    }
}
