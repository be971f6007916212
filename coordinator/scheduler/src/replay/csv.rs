//! Reads delimited text as programs and spreadsheets write it.

use std::borrow::Cow;

pub(super) const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];

/// A row, with the number of the line on which it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) line: usize,
    /// Without quotes and surrounding spaces.
    pub(super) cells: Vec<String>,
    /// Whether the text ends inside quotes.
    pub(super) is_unterminated: bool,
}

/// Decodes UTF-8 and UTF-16, and takes anything else for Latin-1.
pub(super) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => u16::from_be_bytes,
        _ => {
            let latin_1 = |_| bytes.iter().copied().map(char::from).collect();
            return std::str::from_utf8(bytes).map_or_else(latin_1, Cow::Borrowed);
        }
    };
    let units = bytes.as_chunks::<2>().0.iter().copied().map(unit);
    char::decode_utf16(units).map(|unit| unit.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

/// Splits text into rows. Empty rows and lines that start with `#` are left out.
pub(super) fn rows(text: &str, delimiter: char) -> impl Iterator<Item = Row> {
    let mut characters = text.chars().peekable();
    let mut line = 1;
    let next_row = move || {
        let is_comment = *characters.peek()? == '#';
        let mut row = Row { line, cells: Vec::new(), is_unterminated: false };
        let mut cell = String::new();
        let mut is_quoted = false;
        while let Some(character) = characters.next() {
            match character {
                '\r' | '\n' => {
                    characters.next_if(|next| character == '\r' && *next == '\n');
                    line += 1;
                    if !is_quoted {
                        break;
                    }
                    cell.push('\n');
                }
                _ if is_comment => {}
                '"' if is_quoted && characters.next_if_eq(&'"').is_some() => cell.push('"'),
                '"' if is_quoted || trim(&cell).is_empty() => is_quoted = !is_quoted,
                _ if character == delimiter && !is_quoted => {
                    row.cells.push(trim(&cell).to_owned());
                    cell.clear();
                }
                _ => cell.push(character),
            }
        }

        row.cells.push(trim(&cell).to_owned());
        row.is_unterminated = is_quoted;
        Some(row)
    };

    std::iter::from_fn(next_row).filter(|row| row.cells.iter().any(|cell| !cell.is_empty()))
}

/// Also removes byte order marks, zero-width spaces and the end-of-file mark of DOS.
fn trim(cell: &str) -> &str {
    cell.trim_matches(|c: char| {
        c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}' | '\u{1a}')
    })
}

/// The decimal mark that a number proves. `1,234` and `1.234` prove none.
pub(super) fn proven_decimal_mark(number: &str) -> Option<char> {
    let position = number.rfind([',', '.'])?;
    let whole = &number[..position];
    let mark = &number[position..=position];
    let rest = &number[position + 1..];
    let (mark, other) = if mark == "," { (',', '.') } else { ('.', ',') };
    let is_group = rest.len() == 3 && rest.bytes().all(|byte| byte.is_ascii_digit());
    if whole.contains(mark) {
        Some(other)
    } else {
        (!is_group || !(1..=3).contains(&whole.len()) || whole.starts_with('0')).then_some(mark)
    }
}

/// Parses a number whose digits may be grouped in threes.
pub(super) fn number(text: &str, decimal_mark: char) -> Option<f64> {
    let (whole, fraction) = text.split_once(decimal_mark).unwrap_or((text, ""));
    let mut groups =
        whole.split(|c: char| matches!(c, ',' | '.' | '\'' | '’') || c.is_whitespace());
    let first = groups.next()?;
    let mut digits = first.to_owned();
    for group in groups {
        if group.len() != 3 || !(1..=3).contains(&first.len()) {
            return None;
        }
        digits.push_str(group);
    }
    if !fraction.is_empty() {
        digits.extend([".", fraction]);
    }
    digits.parse().ok().filter(|number: &f64| number.is_finite())
}
