//! Rewrites the list of the package versions that built-in environments get.

use std::path::Path;

use crate::Findings;

/// Lists the newest versions or, with `--add`, keeps the listed ones and adds the missing ones.
///
/// The test that checks the list also writes it, so that both resolve the same environments.
pub(crate) fn update(root: &Path, arguments: &[String]) -> Findings {
    let mode = match arguments {
        [] => "replace",
        [option] if option == "--add" => "add",
        _ => return vec!["the only option of `versions` is --add".to_owned()],
    };
    let mut cargo = super::command("cargo");
    cargo.args(["test", "--test", "cluster", "--", "--ignored", "--nocapture"]);
    cargo.arg("environments::resolution::").env("MUSTER_TEST_UPDATE_VERSIONS", mode);
    if cargo.current_dir(root).status().is_ok_and(|status| status.success()) {
        return Vec::new();
    }
    vec!["some environments cannot be resolved".to_owned()]
}
