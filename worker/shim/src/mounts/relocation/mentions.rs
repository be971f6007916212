//! Finds and replaces an absolute path in arguments, variables and scripts.

use std::cmp::Reverse;

const QUOTES: [char; 2] = ['"', '\''];

/// How a program reads a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// As one argument.
    Word,
    /// As paths with colons between them.
    SearchPath,
    /// Possibly with a shell or another interpreter.
    Code,
}

/// A place where a text may mean a path, or something below it.
#[derive(Debug)]
pub(super) struct Mention {
    offset: usize,
    /// False if it may also be a part of something else, as in `host:/data` or `"$HOME"/data`.
    pub(super) is_certain: bool,
}

pub(super) fn find(text: &str, path: &str, syntax: Syntax) -> Vec<Mention> {
    let mut mentions = Vec::new();
    for (offset, _) in text.match_indices(path) {
        let before = &text[..offset];
        let after = &text[offset + path.len()..];
        if after.starts_with(is_name_character) || continues_path(before) {
            continue;
        }

        let rest = after.split(char::is_whitespace).next().unwrap_or_default();
        let may_leave =
            rest.starts_with(['*', '?', '[', '{', '$', '%', '+', '@']) || rest.contains("/..");
        mentions.push(Mention { offset, is_certain: starts_path(before, syntax) && !may_leave });
    }
    mentions
}

/// Replaces the first path of each pair with the second. The longest match wins, and a replacement
/// is not searched again.
pub(super) fn replace(text: &str, paths: &[(&str, &str)], syntax: Syntax) -> String {
    let mut edits = Vec::new();
    for (old, new) in paths {
        let certain = find(text, old, syntax).into_iter().filter(|found| found.is_certain);
        edits.extend(certain.map(|found| (found.offset, Reverse(old.len()), *new)));
    }
    edits.sort_unstable();

    let mut replaced = String::new();
    let mut end = 0;
    for (offset, Reverse(length), new) in edits {
        if offset >= end {
            replaced.push_str(&text[end..offset]);
            replaced.push_str(new);
            end = offset + length;
        }
    }
    replaced + &text[end..]
}

/// Whether a text means the same with and without quotes.
pub(super) fn is_plain(text: &str) -> bool {
    text.chars().all(|c| is_name_character(c) || "/=@".contains(c))
}

fn is_name_character(c: char) -> bool {
    c.is_alphanumeric() || "._-".contains(c)
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "=,;([<>|&".contains(c)
}

/// Whether a slash after this text is inside another path or a URL.
fn continues_path(before: &str) -> bool {
    let stem = before.trim_end_matches(is_name_character);
    let name = &before[stem.len()..];
    // `-I/data` and `${DATA:-/data}` do name the path.
    (!name.is_empty() && !name.starts_with('-'))
        || before.ends_with(['}', ')', '~', '*'])
        || before.ends_with(":/")
}

/// Whether a slash after this text begins an absolute path.
fn starts_path(before: &str, syntax: Syntax) -> bool {
    if syntax == Syntax::SearchPath && before.ends_with(':') {
        return true;
    }
    let before = before.strip_suffix(QUOTES).unwrap_or(before);
    let is_appended = before.trim_end().trim_end_matches('=').ends_with('+');
    before.is_empty() || (before.ends_with(is_separator) && !is_appended)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_paths_are_replaced_and_each_only_once() {
        let paths = [("/data", "/v/0"), ("/data/in", "/data/1")];
        for (text, expected) in [
            ("/data", "/v/0"),
            ("--to=/data/data", "--to=/v/0/data"),
            ("cat /data/in/a '/data/inner' >/data/b", "cat /data/1/a '/v/0/inner' >/v/0/b"),
        ] {
            assert_eq!(replace(text, &paths, Syntax::Code), expected);
        }
        assert_eq!(replace("/lib:/data", &paths, Syntax::SearchPath), "/lib:/v/0");

        let others = "/database /data.txt /my/data ./data ~/data ${HOME}/data s3://data/a";
        assert!(find(others, "/data", Syntax::Code).is_empty());
    }

    #[test]
    fn what_may_be_part_of_something_else_is_uncertain() {
        for text in [
            "host:/data",
            "file:///data",
            "\"$HOME\"/data",
            "home + '/data'",
            "-I/data",
            "${DATA:-/data}",
            "/data$RANK",
            "/data/../etc",
        ] {
            let found = find(text, "/data", Syntax::Code);
            assert!(matches!(found[..], [Mention { is_certain: false, .. }]), "{text}");
        }
    }
}
