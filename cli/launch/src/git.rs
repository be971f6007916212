//! What git knows about a directory. Without git or a repository, it knows nothing.

use std::path::Path;
use std::process::Command;

use muster_model::{COMMIT_VARIABLE, DIRTY_VARIABLE};

/// Returns the variables that tell a program which commit it runs.
pub(crate) fn commit_variables(directory: &Path) -> Vec<(String, String)> {
    let Some(commit) = output(directory, &["rev-parse", "--verify", "HEAD"]) else {
        return Vec::new();
    };
    let commit = String::from_utf8_lossy(&commit).trim().to_owned();
    // Untracked files do not count, because every run writes some.
    let changes = output(directory, &["status", "--porcelain", "--untracked-files=no"]);
    let is_dirty = changes.is_none_or(|changes| !changes.is_empty());
    vec![(COMMIT_VARIABLE.into(), commit), (DIRTY_VARIABLE.into(), is_dirty.to_string())]
}

/// Returns the commit, followed by `-dirty` if tracked files have been edited.
pub fn commit(directory: &Path) -> Option<String> {
    commit_in(&commit_variables(directory))
}

/// Like [`commit`], from the variables of a program.
pub fn commit_in(variables: &[(String, String)]) -> Option<String> {
    let value = |name| variables.iter().find(|(it, _)| it == name).map(|(_, value)| &**value);
    let suffix = if value(DIRTY_VARIABLE) == Some("true") { "-dirty" } else { "" };
    Some(format!("{}{suffix}", value(COMMIT_VARIABLE)?))
}

fn output(directory: &Path, arguments: &[&str]) -> Option<Vec<u8>> {
    let mut git = Command::new("git");
    git.arg("--no-optional-locks").args(arguments).current_dir(directory);
    git.output().ok().filter(|output| output.status.success()).map(|output| output.stdout)
}
