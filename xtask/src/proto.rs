//! Runs the generator of the wire types, which is not a member of the workspace.

use std::path::Path;

use crate::Findings;

pub(crate) fn generate(root: &Path) -> Findings {
    run_generator(root, &[])
}

/// Checks that the committed code matches the `.proto` files.
pub(crate) fn check(root: &Path) -> Findings {
    run_generator(root, &["--check"])
}

fn run_generator(root: &Path, arguments: &[&str]) -> Findings {
    let mut cargo = super::command("cargo");
    cargo.args(["run", "--quiet", "--locked", "--manifest-path", "proto/generator/Cargo.toml"]);
    cargo.args(["--target-dir", "target/proto-generator", "--"]).args(arguments);
    if cargo.current_dir(root).status().is_ok_and(|status| status.success()) {
        return Vec::new();
    }
    vec!["the generator of the wire types has failed".to_owned()]
}
