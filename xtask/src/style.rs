//! Lints the rules of style that neither rustfmt nor clippy checks.
//!
//! The sources are read as text, in the layout that rustfmt gives them.

use std::path::Path;

use crate::Findings;

const MAX_COMMENT_COLUMNS: usize = 100;
/// A filter that ignores its item, and is therefore an `if` in disguise.
const CONSTANT_FILTER: &str = concat!(".filter(", "|_|");

pub(crate) fn check(path: &Path, text: &str) -> Findings {
    let mut findings = Vec::new();
    let mut offset = 0;
    for (index, line) in text.split_inclusive('\n').enumerate() {
        if let Some(problem) = problem(line.trim_end(), &text[offset..]) {
            findings.push(format!("{}:{}: {problem}", path.display(), index + 1));
        }
        offset += line.len();
    }
    findings
}

/// Returns what is wrong with a line. `source` is the file from the start of that line.
fn problem(line: &str, source: &str) -> Option<String> {
    if let Some(comment) = line.trim_start().strip_prefix("//") {
        let is_too_wide = line.chars().count() > MAX_COMMENT_COLUMNS && can_be_wrapped(comment);
        return is_too_wide.then(|| format!("wrap the comment at {MAX_COMMENT_COLUMNS} columns"));
    }
    if line.contains(CONSTANT_FILTER) {
        return Some("the filter ignores its item; write an `if`".into());
    }
    if binds_tuple_literal(source.trim_start_matches(' ')) {
        return Some("write one `let` for each value".into());
    }
    None
}

fn can_be_wrapped(comment: &str) -> bool {
    let is_table_row = comment.trim_start_matches(['/', '!', ' ']).starts_with('|');
    !is_table_row && !comment.contains("://")
}

/// Returns whether the source starts with a statement such as `let (a, b) = (1, 2);`.
fn binds_tuple_literal(source: &str) -> bool {
    let Some(rest) = source.strip_prefix("let ").and_then(after_tuple) else { return false };
    let Some((annotation, value)) = rest.split_once('=') else { return false };
    // Without a value, the `=` belongs to a later statement.
    if annotation.contains(";\n") {
        return false;
    }
    after_tuple(value.trim_start()).is_some_and(|rest| rest.starts_with(';'))
}

/// Returns what follows the tuple that the source starts with, if it starts with one.
fn after_tuple(source: &str) -> Option<&str> {
    let mut rest = source.strip_prefix('(')?;
    let mut depth = 0;
    let mut has_comma = false;
    loop {
        let (token, after) = split_token(rest)?;
        match token {
            "(" | "[" | "{" => depth += 1,
            ")" if depth == 0 => return has_comma.then_some(after),
            ")" | "]" | "}" => depth -= 1,
            "," if depth == 0 => has_comma = true,
            _ => {}
        }
        rest = after;
    }
}

/// Splits off a string, a character literal or a comment, or else one character.
fn split_token(source: &str) -> Option<(&str, &str)> {
    let length = match source.as_bytes() {
        [b'"', ..] => string_length(source)?,
        [b'r', b'#', b'"', ..] => source.find("\"#")? + 2,
        [b'/', b'/', ..] => source.find('\n')?,
        [b'\'', b'\\', _, b'\'', ..] => 4,
        [b'\'', _, b'\'', ..] => 3,
        _ => source.chars().next()?.len_utf8(),
    };
    Some(source.split_at(length))
}

fn string_length(source: &str) -> Option<usize> {
    let mut is_escaped = false;
    for (index, character) in source.char_indices().skip(1) {
        if character == '"' && !is_escaped {
            return Some(index + 1);
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(text: &str) -> bool {
        !check(Path::new("a.rs"), text).is_empty()
    }

    #[test]
    fn a_let_that_binds_a_tuple_literal_is_refused() {
        for source in [
            "let (a, b) = (1, 2);",
            "    let (mut a, b) =\n        (f(1, 2), [3, 4]);",
            "let (a, b): (u8, [u8; 1]) = (\n    1, // 1)\n    [2],\n);",
            r#"let (a, b, c) = (")\"", '(', '"');"#,
        ] {
            assert!(is_refused(source), "{source}");
        }
    }

    #[test]
    fn other_uses_of_tuples_are_accepted() {
        for source in [
            "if let (Some(a), Some(b)) = (c, d) {}",
            "let (Some(a), Some(b)) = (c, d) else { return };",
            "let (Some(a), Some(b)) = (c, d)\nelse { return };",
            "let (a, b) = (0..9).partition(is_even);",
            "let (a, b) = (c, d).min(e);",
            "let (a, b) = split(c, d);",
            "let pair = (1, 2);",
            "let (a, b);\npair = (1, 2);",
            "// let (a, b) = (1, 2);",
        ] {
            assert!(!is_refused(source), "{source}");
        }
    }

    #[test]
    fn a_filter_that_ignores_its_item_is_reported_with_its_line() {
        let text = format!("a.filter(|a| a.is_ready());\nb{CONSTANT_FILTER} is_ready);\n");
        let findings = check(Path::new("a.rs"), &text);
        assert_eq!(findings, ["a.rs:2: the filter ignores its item; write an `if`"]);
    }

    #[test]
    fn a_wide_comment_is_refused_unless_it_has_a_url_or_is_a_table() {
        let text = "é".repeat(MAX_COMMENT_COLUMNS - "/// ".len());
        assert!(!is_refused(&format!("/// {text}\n")));
        assert!(is_refused(&format!(" /// {text}\n")));
        assert!(!is_refused(&format!("/// {text} https://example.com\n")));
        assert!(!is_refused(&format!("//! | {text} |\n")));
    }
}
