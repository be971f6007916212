//! Checks that development dependencies enable no further features of the binaries' dependencies.
//! Otherwise those, and every crate above them, would be compiled once for the binaries and once
//! for the tests.

use std::collections::BTreeSet;
use std::path::Path;

use crate::Findings;

pub(crate) fn check(root: &Path) -> Findings {
    let [Some(binaries), Some(tests)] =
        ["normal,build", "normal,build,dev"].map(|kinds| crates(root, kinds))
    else {
        return vec!["cargo tree has failed".into()];
    };
    let describe = |line: &String| {
        format!("{line}: tests enable more features; enable them in the workspace's Cargo.toml")
    };
    binaries.difference(&tests).map(describe).collect()
}

/// Returns each crate that these kinds of dependencies reach, with its features.
fn crates(root: &Path, kinds: &str) -> Option<BTreeSet<String>> {
    let mut tree = super::command("cargo");
    tree.args(["tree", "--workspace", "--prefix=none", "--format={p} [{f}]", "--edges", kinds]);
    let output = tree.current_dir(root).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8_lossy(&output.stdout);
    Some(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}
