//! Manifests as the upstream projects ship them.

use std::fs;
use std::path::{Path, PathBuf};

use muster_tests::{Instance, Role, skip};

/// Returns the files in a folder, sorted by name.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the folder is there");
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.expect("it can be read").path()).collect();
    files.sort();
    files
}

#[test]
#[ignore = "long: needs MUSTER_CORPUS"]
fn upstream_manifests_are_accepted() {
    let Some(corpus) = std::env::var_os("MUSTER_CORPUS").map(PathBuf::from) else {
        skip!(Machine, "MUSTER_CORPUS names no folder with upstream manifests");
        return;
    };
    let mut instance = Instance::new();
    instance.start(Role::Up);
    instance.wait_until_ready();
    let mut refused = Vec::new();
    let all = ["runtimes", "training", "serving"].iter().flat_map(|kind| files(&corpus.join(kind)));
    for file in all.filter(|file| !file.ends_with("README.md")) {
        let answer = instance.muster(&["apply", "--dry-run", "-f", &file.to_string_lossy()]);
        if answer.code != 0 {
            refused.push(format!("{}: {}", file.display(), answer.stderr));
        }
    }
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}
