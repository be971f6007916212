//! Limits how often product code does what a type or an error would do better.

use std::path::{Path, PathBuf};
use std::process::Command;

use regex::Regex;

use crate::Findings;

struct Habit {
    name: &'static str,
    /// Lower it when the count falls, and never raise it.
    limit: usize,
    pattern: &'static str,
    advice: &'static str,
}

const HABITS: [Habit; 3] = [
    Habit {
        name: "JSON look-ups",
        limit: 2278,
        pattern: r#"(?x) [[:word:])\]?] \[" | \.pointer(_mut)?\("
            | \.get(_mut)?\("[^"]*"\) [?[:space:]]* \.(as_|and_then\(Value::)"#,
        advice: "deserialize the fields into a struct",
    },
    Habit {
        name: "string errors",
        limit: 48,
        pattern: "Result<([^<>;]|<([^<>;]|<[^<>;]*>)*>)*, String>",
        advice: "return an error enum",
    },
    Habit {
        name: "failed reads taken as empty",
        limit: 70,
        pattern: r"(?x) (read|read_dir|read_to_string|from_str|from_slice|from_value) (::<[^(]*>)?
            \( ([^();] | \( ([^();] | \([^();]*\))* \))* \)
            ([[:space:])] | \.await | \.ok\(\))*
            \.(unwrap_or_default | unwrap_or\(Value::Null | into_iter\(\)[[:space:]]*\.flatten)",
        advice: "return the error, and treat only a missing file or field as empty",
    },
];
/// A count may be this many percent below its limit, so that not every commit changes a limit.
const SLACK_PERCENT: usize = 1;

/// Checks the tracked Rust files, each of which is given with its text.
pub(crate) fn check(root: &Path, sources: &[(PathBuf, String)]) -> Findings {
    let mut findings = Vec::new();
    for Habit { name, limit, pattern, advice } in HABITS {
        let pattern = Regex::new(pattern).expect("the patterns are valid");
        let total: usize = sources.iter().map(|(path, text)| count(&pattern, path, text)).sum();
        if total > limit {
            let risen = sources.iter().filter(|(path, text)| {
                let now = count(&pattern, path, text);
                now > 0 && now > count(&pattern, path, &before_last_commit(root, path))
            });
            let risen: Vec<_> = risen.map(|(path, _)| path).collect();
            findings.push(format!(
                "{total} {name}, at most {limit} are allowed; {advice}. Files that have more than \
                 before the last commit: {risen:?}"
            ));
        } else if total + limit * SLACK_PERCENT / 100 < limit {
            findings.push(format!("{}: lower the limit of {name} to {total}", file!()));
        }
    }
    findings
}

/// Counts the matches outside tests, tools and comments. Inline tests are at the end of a file.
fn count(pattern: &Regex, path: &Path, text: &str) -> usize {
    let is_for_development = path.with_extension("").iter().any(|part| {
        let part = part.to_string_lossy();
        part.ends_with("tests") || ["testing", "benches", "examples", "xtask"].contains(&&*part)
    });
    if is_for_development {
        return 0;
    }
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    pattern.find_iter(&code.join("\n")).count()
}

/// Returns the earlier text of a file, which is empty if the file is new.
fn before_last_commit(root: &Path, path: &Path) -> String {
    let revision = format!("HEAD~:{}", path.display());
    let shown = Command::new("git").args(["show", &revision]).current_dir(root).output();
    String::from_utf8_lossy(&shown.expect("git has listed the files").stdout).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_product_code_is_counted() {
        for (path, text, expected) in [
            ("a.rs", r#"a["b"]["c"].pointer("/d")?.get("e")?.as_str()"#, [4, 0, 0]),
            ("a.rs", r#"headers.get("a"); ["b"]; Result<Map<A, String>, E>"#, [0, 0, 0]),
            ("a.rs", "Result<Vec<(A, B)>, String>", [0, 1, 0]),
            ("a.rs", "from_str::<A>(&b(c))\n.ok().unwrap_or_default(); read(d)?", [0, 0, 1]),
            ("a.rs", "// a[\"b\"]\nmod tests {\na[\"b\"]", [0, 0, 0]),
            ("a/tests.rs", r#"a["b"]"#, [0, 0, 0]),
        ] {
            let counts =
                HABITS.map(|it| count(&Regex::new(it.pattern).unwrap(), path.as_ref(), text));
            assert_eq!(counts, expected, "{text}");
        }
    }
}
