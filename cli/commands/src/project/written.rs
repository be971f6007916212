//! Finds files that work has written in the user's own folder.

use std::collections::VecDeque;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The result is only an example for a warning, so a folder full of data is not searched to its
/// end.
const TIME_LIMIT: Duration = Duration::from_secs(1);

/// Returns the relative path of a file that was modified after `since`, as near to `root` as
/// possible. Hidden files, Python's caches and this program's own output do not count.
pub(crate) fn any_since(root: &Path, since: SystemTime) -> Option<PathBuf> {
    let deadline = Instant::now() + TIME_LIMIT;
    let own_output = ["/proc/self/fd/1", "/proc/self/fd/2"].map(|link| fs::read_link(link).ok());
    let mut directories = VecDeque::from([root.to_owned()]);
    while let Some(directory) = directories.pop_front() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if Instant::now() > deadline {
                return None;
            }
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".") || name == "__pycache__" {
                continue;
            }

            let Ok(metadata) = entry.metadata() else { continue };
            let path = entry.path();
            if metadata.is_dir() {
                directories.push_back(path);
            } else if metadata.modified().is_ok_and(|modified| modified > since)
                && !own_output.iter().flatten().any(|own| *own == path)
            {
                return path.strip_prefix(root).ok().map(Path::to_owned);
            }
        }
    }
    None
}
