//! Lints the source tree: overlong files, vague folder names, style, leftover debug code,
//! undocumented dependencies and paths of pages that do not exist.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Findings, style, untyped};

const MAX_FILE_LINES: usize = 800;
const GENERATED: &str = "proto/generated";
/// File and folder names that say nothing about their purpose.
const VAGUE_NAMES: [&str; 5] = ["common", "util", "utils", "helpers", "misc"];
/// Placeholders and debug code that must not be committed.
const FORBIDDEN_SNIPPETS: [&str; 3] = ["todo!(", "unimplemented!(", "dbg!("];
/// The attributes that move a test to a slower tier. `verify` would never run a test that is
/// ignored in any other way.
const TIER_ATTRIBUTES: [&str; 2] = ["#[ignore = \"verify: ", "#[ignore = \"long: "];
/// The start of a skip that is printed instead of recorded.
const PRINTED_SKIP: &str = "println!(\"skipped";

pub(crate) fn check(root: &Path) -> Findings {
    let mut findings = Vec::new();
    let dependencies =
        fs::read_to_string(root.join("docs/development/dependencies.md")).unwrap_or_default();
    findings.extend(undocumented(root, &dependencies));
    let mut sources = Vec::new();
    for path in tracked_files(root) {
        findings.extend(check_name(&path));
        findings.extend(missing_pages(root, &path));
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        // A tracked file that no longer exists is being deleted.
        if is_rust
            && !path.starts_with(GENERATED)
            && let Ok(text) = fs::read_to_string(root.join(&path))
        {
            findings.extend(check_source(&path, &text));
            sources.push((path, text));
        }
    }
    findings.extend(untyped::check(root, &sources));
    findings
}

fn tracked_files(root: &Path) -> Vec<PathBuf> {
    let listed = Command::new("git").args(["ls-files"]).current_dir(root).output();
    let text = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    text.unwrap_or_default().lines().map(PathBuf::from).collect()
}

fn check_name(path: &Path) -> Findings {
    let mut findings = Vec::new();
    for part in path.components().filter_map(|part| part.as_os_str().to_str()) {
        let stem = part.split('.').next().unwrap_or(part);
        if VAGUE_NAMES.contains(&stem) {
            findings.push(format!("{}: {stem:?} says nothing about a purpose", path.display()));
        }
    }
    findings
}

fn check_source(path: &Path, text: &str) -> Findings {
    let mut findings = Vec::new();
    let lines = text.lines().count();
    if lines > MAX_FILE_LINES {
        findings.push(format!(
            "{}: {lines} lines, at most {MAX_FILE_LINES} are allowed",
            path.display()
        ));
    }

    findings.extend(style::check(path, text));
    if path.starts_with("xtask") {
        return findings;
    }

    let may_print_skips = path.starts_with("benches") || path == Path::new("tests/src/skip.rs");
    for (number, line) in text.lines().enumerate() {
        if line.contains(PRINTED_SKIP) && !may_print_skips {
            findings.push(format!("{}:{}: use muster_tests::skip!", path.display(), number + 1));
        }
        if let Some(found) = FORBIDDEN_SNIPPETS.iter().find(|snippet| line.contains(**snippet)) {
            findings.push(format!("{}:{}: left-over {found}", path.display(), number + 1));
        }
        if is_ignored_without_tier(line) {
            findings.push(format!(
                "{}:{}: write #[ignore = \"verify: REASON\"] or #[ignore = \"long: REASON\"]",
                path.display(),
                number + 1
            ));
        }
    }

    findings
}

/// Reports the pages that a file names and that do not exist. The build of the manual checks the
/// links in Markdown.
fn missing_pages(root: &Path, path: &Path) -> Findings {
    let mut findings = Vec::new();
    if path.extension().is_some_and(|extension| extension == "md") {
        return findings;
    }

    let bytes = match fs::read(root.join(path)) {
        Ok(bytes) => bytes,
        // A tracked file that no longer exists is being deleted.
        Err(error) if error.kind() == ErrorKind::NotFound => return findings,
        Err(error) => return vec![format!("{}: cannot be read: {error}", path.display())],
    };
    let is_binary = bytes.contains(&0);
    if is_binary {
        return findings;
    }

    let text = String::from_utf8_lossy(&bytes);
    for (number, line) in text.lines().enumerate() {
        for page in named_pages(line) {
            if !root.join(page).exists() {
                findings.push(format!("{}:{}: {page} does not exist", path.display(), number + 1));
            }
        }
    }
    findings
}

/// Returns the paths below `docs/` in a line, without anchors. URLs of other sites do not count.
fn named_pages(line: &str) -> Vec<&str> {
    if !line.contains("docs/") {
        return Vec::new();
    }
    line.split(|character: char| !character.is_alphanumeric() && !"/._-".contains(character))
        .map(|word| word.trim_start_matches(['.', '/']).trim_end_matches('.'))
        .filter(|word| word.starts_with("docs/"))
        .collect()
}

fn is_ignored_without_tier(line: &str) -> bool {
    let is_conditional = line.contains("#[cfg_attr(") && line.contains(", ignore");
    let has_tier = TIER_ATTRIBUTES.iter().any(|attribute| line.contains(attribute));
    is_conditional || (line.contains("#[ignore") && !has_tier)
}

/// Dependencies of the workspace that `docs/development/dependencies.md` does not give a reason
/// for.
fn undocumented(root: &Path, documented: &str) -> Findings {
    let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap_or_default();
    let table = manifest.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let table = table.split("\n[").next().unwrap_or_default();
    let names =
        table.lines().filter_map(|line| line.split_once(" = ")).map(|(name, _)| name.trim());
    names
        .filter(|name| !name.starts_with("muster-") && !name.starts_with('#'))
        .filter(|name| !documented.contains(&format!("`{name}`")))
        .map(|name| format!("docs/development/dependencies.md does not say why `{name}` is there"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_of_pages_are_found_in_messages_comments_and_includes() {
        for line in [
            "see docs/reference/web.md.",
            "/// (`docs/reference/web.md#charts`)",
            r#"include_str!("../../docs/reference/web.md")"#,
        ] {
            assert_eq!(named_pages(line), ["docs/reference/web.md"], "{line}");
        }
        assert!(named_pages("https://example.org/docs/a.md and vendor/docs/b.md").is_empty());
    }

    #[test]
    fn only_binary_and_deleted_files_are_not_searched_for_pages() {
        let root = std::env::temp_dir().join(format!("xtask-pages-{}", std::process::id()));
        fs::create_dir_all(root.join("unreadable")).unwrap();
        // The path is in two parts, so that the lint does not find it here.
        let page = ["docs", "absent.md"].join("/");
        fs::write(root.join("latin-1"), [b"\xfc ".as_slice(), page.as_bytes()].concat()).unwrap();
        fs::write(root.join("binary"), format!("\0 {page}")).unwrap();

        let counts = ["latin-1", "unreadable", "binary", "deleted"]
            .map(|name| missing_pages(&root, Path::new(name)).len());
        fs::remove_dir_all(&root).unwrap();
        assert_eq!(counts, [1, 1, 0, 0]);
    }

    #[test]
    fn an_ignored_test_must_name_its_tier() {
        assert!(!is_ignored_without_tier(r#"#[ignore = "verify: needs root"]"#));
        assert!(!is_ignored_without_tier(r#"#[ignore = "long: takes minutes"]"#));
        assert!(is_ignored_without_tier("#[ignore]"));
        assert!(is_ignored_without_tier(r#"#[ignore = "flaky"]"#));
        assert!(is_ignored_without_tier("#[cfg_attr(unix, ignore)]"));
    }
}
