//! Finds the symbolic links near the top of a project.

use std::collections::VecDeque;
use std::fs;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};

use tracing::warn;

/// How many entries are examined.
const MAX_ENTRIES: usize = 5000;
/// How many directories and links are visited, each of which takes several system calls.
const MAX_VISITED: usize = 200;

/// Returns the paths of the links below `root`, the shallowest first, without following any.
///
/// The search is bounded, and leaves out hidden entries and the directories that `is_skipped` names.
pub fn shallow_links(root: &Path, is_skipped: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut links = Vec::new();
    let mut pending = VecDeque::from([(root.to_owned(), false)]);
    let mut entries_left = MAX_ENTRIES;
    for _ in 0..MAX_VISITED {
        let Some((path, is_link)) = pending.pop_front() else { break };
        if is_link {
            links.push(path);
            continue;
        }
        if path != root && is_skipped(&path) {
            continue;
        }
        let entries = match fs::read_dir(&path) {
            Ok(entries) => entries,
            // Nobody with these rights can follow the links in such a directory.
            Err(error) if matches!(error.kind(), NotFound | PermissionDenied) => continue,
            Err(error) => {
                warn!(path = %path.display(), %error, "cannot search a folder for links");
                continue;
            }
        };
        for entry in entries.flatten().take(entries_left) {
            entries_left -= 1;
            match entry.file_type() {
                _ if entry.file_name().as_encoded_bytes().starts_with(b".") => {}
                Ok(kind) if kind.is_symlink() => pending.push_front((entry.path(), true)),
                Ok(kind) if kind.is_dir() => pending.push_back((entry.path(), false)),
                _ => {}
            }
        }
    }
    links
}
