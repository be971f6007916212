//! Builds the last release, for the tests of upgrades and for comparisons.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::scripts::{install_once, run};

/// The latest release, from which a running cluster can be upgraded.
pub(crate) const RELEASED_COMMIT: &str = "64f38ae4";
const PROGRAM_TREE: &str = "target/released/program";

/// Returns the unoptimized binary of the release, building it if needed.
pub(crate) fn binary(root: &Path) -> Result<PathBuf, String> {
    let tree = root.join(PROGRAM_TREE);
    build(root, &tree, RELEASED_COMMIT, "dev")?;
    Ok(tree.join("target/debug/muster"))
}

/// Returns the unoptimized operator of the release, building it if needed.
pub(crate) fn operator(root: &Path) -> Result<PathBuf, String> {
    let operator = binary(root)?.with_file_name("muster-operator");
    if !operator.exists() {
        build_package(&root.join(PROGRAM_TREE), "muster-operator", "dev")?;
    }
    Ok(operator)
}

/// Returns the optimized binary of a commit, building it if needed.
pub(crate) fn optimized_binary(root: &Path, commit: &str) -> Result<PathBuf, String> {
    let tree = root.join("target/released/optimized");
    build(root, &tree, commit, "release")?;
    Ok(tree.join("target/release/muster"))
}

fn build(root: &Path, tree: &Path, commit: &str, profile: &str) -> Result<(), String> {
    install_once(tree, commit, || {
        println!("xtask: building {commit}");
        check_out(root, tree, commit)?;
        build_package(tree, "muster", profile)
    })
}

fn build_package(tree: &Path, package: &str, profile: &str) -> Result<(), String> {
    let mut build = crate::command("cargo");
    build.args(["build", "--package", package, "--target-dir=target", "--profile", profile]);
    run(build.current_dir(tree))
}

fn check_out(root: &Path, tree: &Path, commit: &str) -> Result<(), String> {
    let mut clone = Command::new("git");
    run(clone.args(["clone", "--quiet", "--shared", "--no-checkout"]).arg(root).arg(tree))?;

    let mut checkout = Command::new("git");
    checkout.args(["checkout", "--quiet", "--detach", commit]).current_dir(tree);
    run(&mut checkout)
        .map_err(|error| format!("{error}; in a shallow clone, run `git fetch --unshallow` first"))
}
