//! Checks that `cargo run`, `cargo test` and `verify --all` share one build.
//!
//! Cargo unites the features that the selected packages ask for. If development dependencies, or
//! the packages that are not default members, enabled a further feature of a dependency, it and
//! every crate above it would be compiled twice.

use std::collections::BTreeSet;
use std::path::Path;

use crate::Findings;

/// What `cargo run` selects, and with it a test that builds the binary: the default members.
const RUN: &str = "--edges=normal,build";
/// The larger selections, each with the command that makes it.
const OTHERS: [(&str, &str); 2] = [
    ("cargo test", "--edges=normal,build,dev"),
    ("cargo test --workspace", "--edges=normal,build,dev --workspace"),
];

pub(crate) fn check(root: &Path) -> Findings {
    compare(root).unwrap_or_else(|| vec!["cargo tree has failed".into()])
}

fn compare(root: &Path) -> Option<Findings> {
    let mut findings = Vec::new();
    let mut smaller = crates(root, RUN)?;
    for (command, selection) in OTHERS {
        let larger = crates(root, selection)?;
        for line in smaller.difference(&larger) {
            findings.push(format!(
                "{line}: `{command}` enables more features; enable them in the workspace's \
                 Cargo.toml"
            ));
        }
        smaller = larger;
    }
    Some(findings)
}

/// Returns each crate that a selection reaches, with its features.
fn crates(root: &Path, selection: &str) -> Option<BTreeSet<String>> {
    let mut tree = super::command("cargo");
    tree.args(["tree", "--prefix=none", "--format={p} [{f}]"]).args(selection.split(' '));
    let output = tree.current_dir(root).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
