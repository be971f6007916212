//! Finds the symbolic links near the top of a project.

use std::collections::VecDeque;
use std::fs;
use std::io::ErrorKind::{NotFound, PermissionDenied};
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::is_daemon_data;

const MAX_DIRECTORIES: usize = 200;
/// How many entries the directories may have together before the search ends.
const MAX_ENTRIES: usize = 5000;
/// The first directories are searched even so, because a data set must not hide its siblings.
const MIN_DIRECTORIES: usize = 50;
const MIN_ENTRIES_OF_DIRECTORY: usize = 500;

/// Returns the paths of the links below `root`, the shallowest first, without following any.
///
/// The search is bounded. It leaves out hidden entries, the data of daemons, and the directories
/// that `is_skipped` names.
pub fn shallow_links(root: &Path, is_skipped: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut links = Vec::new();
    let mut pending = VecDeque::from([root.to_owned()]);
    let mut entries_left = MAX_ENTRIES;
    for index in 0..MAX_DIRECTORIES {
        let Some(path) = pending.pop_front() else { break };
        let minimum = if index < MIN_DIRECTORIES { MIN_ENTRIES_OF_DIRECTORY } else { 0 };
        let limit = entries_left.max(minimum);
        if limit == 0 || index > 0 && (is_daemon_data(&path, false) || is_skipped(&path)) {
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
        for entry in entries.flatten().take(limit) {
            entries_left = entries_left.saturating_sub(1);
            match entry.file_type() {
                _ if entry.file_name().as_encoded_bytes().starts_with(b".") => {}
                Ok(kind) if kind.is_symlink() => links.push(entry.path()),
                Ok(kind) if kind.is_dir() => pending.push_back(entry.path()),
                _ => {}
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_directory_does_not_hide_the_links_in_another() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("runs/first")).unwrap();
        fs::create_dir(root.path().join("data")).unwrap();
        for index in 0..MAX_ENTRIES {
            fs::write(root.path().join(format!("data/{index}")), "").unwrap();
        }
        let link = root.path().join("runs/first/out");
        std::os::unix::fs::symlink("/missing", &link).unwrap();

        assert_eq!(shallow_links(root.path(), |_| false), [link]);
        assert!(shallow_links(root.path(), |path| path.ends_with("runs")).is_empty());
    }
}
