//! Runs git.

use std::path::Path;

/// Runs git in `root`, and returns what it has printed.
pub(crate) fn git(root: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = crate::command("git").args(arguments).current_dir(root).output();
    let output = output.map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(format!("git {}: {}", arguments.join(" "), reason.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
