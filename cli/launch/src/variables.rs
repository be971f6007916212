//! `--env` and `--env-file`.

use std::path::{Path, PathBuf};

/// Reads the variables, those of the files first so that `--env` takes precedence. Mistakes are
/// added to `problems`.
pub(crate) fn read(
    assignments: &[String],
    files: &[PathBuf],
    problems: &mut Vec<String>,
) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for file in files {
        match std::fs::read(file).and_then(muster_environments::decode_text) {
            Ok(text) => parse_file(&text, file, &mut variables, problems),
            Err(error) => problems.push(format!("--env-file {}: {error}", file.display())),
        }
    }
    for text in assignments {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (&**text, std::env::var(text).ok()),
        };
        match value {
            _ if !is_name(name) => problems.push(format!(
                "--env {text}: {name:?} is not a valid variable name; write --env NAME=VALUE"
            )),
            Some(value) => set(&mut variables, name, value),
            None => problems.push(format!(
                "--env {name}: this shell has no such variable; write --env {name}=VALUE"
            )),
        }
    }
    variables
}

/// Parses a file of NAME=VALUE lines, with optional `export` and quotes as in a shell. Empty lines
/// and comments are skipped.
fn parse_file(
    text: &str,
    file: &Path,
    variables: &mut Vec<(String, String)>,
    problems: &mut Vec<String>,
) {
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let line = line.strip_prefix("export ").unwrap_or(line);
        if is_name(line) {
            // As in Docker, a bare name takes its value from this shell, if it is set.
            if let Ok(value) = std::env::var(line) {
                set(variables, line, value);
            }
            continue;
        }

        let pair = line.split_once('=');
        let location = format!("--env-file {}, line {}", file.display(), index + 1);
        match pair.map(|(name, value)| (name.trim(), unquote(value.trim()))) {
            Some((name, Some(value))) if is_name(name) => set(variables, name, value.to_owned()),
            Some((name, None)) if is_name(name) => {
                problems.push(format!("{location}: a quotation mark is missing at the end"));
            }
            // Do not quote the line, because it may contain a secret.
            _ => problems.push(format!("{location}: expected NAME=VALUE; comments begin with #")),
        }
    }
}

/// Strips the surrounding quotes and a trailing comment from a value. Returns `None` if the closing
/// quote is missing.
fn unquote(value: &str) -> Option<&str> {
    let Some(mark) = value.chars().next().filter(|mark| ['"', '\''].contains(mark)) else {
        return Some(value.split_once(" #").map_or(value, |(value, _)| value.trim_end()));
    };
    let commented = value[1..]
        .split_once(mark)
        .filter(|(_, rest)| rest.starts_with(' ') && rest.trim_start().starts_with('#'));
    commented.map(|(value, _)| value).or_else(|| value[1..].strip_suffix(mark))
}

pub(crate) fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.is_empty() && !name.as_bytes()[0].is_ascii_digit() && name.bytes().all(is_allowed)
}

fn set(variables: &mut Vec<(String, String)>, name: &str, value: String) {
    variables.retain(|(known, _)| known != name);
    variables.push((name.to_owned(), value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_broken_line_is_reported_without_its_content() {
        let mut variables = Vec::new();
        let mut problems = Vec::new();
        let text = "# a comment\nexport A=1\n\nB = \"two words\"\na secret\nC='x\nD=\nA=3\n4E=1\n";
        parse_file(text, Path::new("x.env"), &mut variables, &mut problems);
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(variables, [pair("B", "two words"), pair("D", ""), pair("A", "3")]);
        assert_eq!(
            problems,
            [
                "--env-file x.env, line 5: expected NAME=VALUE; comments begin with #",
                "--env-file x.env, line 6: a quotation mark is missing at the end",
                "--env-file x.env, line 9: expected NAME=VALUE; comments begin with #",
            ]
        );
    }

    #[test]
    fn a_comment_is_not_part_of_a_value() {
        for (written, value) in [("1  # checked", "1"), ("a#b", "a#b"), ("'a # b' # c", "a # b")] {
            assert_eq!(unquote(written), Some(value));
        }
    }
}
