//! `--env` and `--env-file`.

use std::path::{Path, PathBuf};

/// Reads the variables: those of the files first, so that `--env` wins. All mistakes go to `wrong`.
pub(super) fn read(
    named: &[String],
    files: &[PathBuf],
    wrong: &mut Vec<String>,
) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for file in files {
        match std::fs::read(file).and_then(muster_environments::decode_text) {
            Ok(text) => lines(&text, file, &mut all, wrong),
            Err(error) => wrong.push(format!("--env-file {}: {error}", file.display())),
        }
    }
    for text in named {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (&**text, std::env::var(text).ok()),
        };
        match value {
            _ if !is_name(name) => wrong.push(format!(
                "--env {text}: {name:?} is no name of a variable; write --env NAME=VALUE"
            )),
            Some(value) => set(&mut all, name, value),
            None => wrong.push(format!(
                "--env {name}: this shell has no such variable; write --env {name}=VALUE"
            )),
        }
    }
    all
}

/// The lines of a file: NAME=VALUE, also with `export` and quotes as in a shell; empty ones and comments are passed over.
fn lines(text: &str, file: &Path, all: &mut Vec<(String, String)>, wrong: &mut Vec<String>) {
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        if is_name(line) {
            // As in Docker, it comes from this shell, if it is there.
            if let Ok(value) = std::env::var(line) {
                set(all, line, value);
            }
            continue;
        }
        let pair = line.split_once('=');
        let place = format!("--env-file {}, line {}", file.display(), index + 1);
        match pair.map(|(name, value)| (name.trim(), unquoted(value.trim()))) {
            Some((name, Some(value))) if is_name(name) => set(all, name, value.to_owned()),
            Some((name, None)) if is_name(name) => {
                wrong.push(format!("{place}: a quotation mark is missing at the end"));
            }
            // The line itself may hold a secret.
            _ => wrong.push(format!("{place}: this is no NAME=VALUE; comments begin with #")),
        }
    }
}

/// A value without the quotation marks around it and the comment behind it; `None` if only one is there.
fn unquoted(value: &str) -> Option<&str> {
    let Some(mark) = value.chars().next().filter(|mark| ['"', '\''].contains(mark)) else {
        return Some(value.split_once(" #").map_or(value, |(value, _)| value.trim_end()));
    };
    let commented = value[1..]
        .split_once(mark)
        .filter(|(_, rest)| rest.starts_with(' ') && rest.trim_start().starts_with('#'));
    commented.map(|(value, _)| value).or_else(|| value[1..].strip_suffix(mark))
}

fn is_name(name: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !name.is_empty() && !name.as_bytes()[0].is_ascii_digit() && name.bytes().all(fits)
}

fn set(all: &mut Vec<(String, String)>, name: &str, value: String) {
    all.retain(|(known, _)| known != name);
    all.push((name.to_owned(), value));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_broken_line_is_told_and_none_is_shown() {
        let (mut all, mut wrong) = (Vec::new(), Vec::new());
        let text = "# a comment\nexport A=1\n\nB = \"two words\"\na secret\nC='x\nD=\nA=3\n4E=1\n";
        lines(text, Path::new("x.env"), &mut all, &mut wrong);
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(all, [pair("B", "two words"), pair("D", ""), pair("A", "3")]);
        assert_eq!(
            wrong,
            [
                "--env-file x.env, line 5: this is no NAME=VALUE; comments begin with #",
                "--env-file x.env, line 6: a quotation mark is missing at the end",
                "--env-file x.env, line 9: this is no NAME=VALUE; comments begin with #",
            ]
        );
    }

    #[test]
    fn a_comment_is_no_part_of_a_value() {
        for (written, value) in [("1  # checked", "1"), ("a#b", "a#b"), ("'a # b' # c", "a # b")] {
            assert_eq!(unquoted(written), Some(value));
        }
    }
}
