//! Searches folders for event files, with a limited effort: they may hold whole data sets.

use std::collections::{BTreeSet, BinaryHeap};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use muster_disk::is_data_directory;

const MAX_DEPTH: usize = 8;
const MAX_FOLDERS: usize = 500;
const MAX_ENTRIES_PER_FOLDER: usize = 5000;
/// A folder with this many other files holds data.
const MAX_FILES_PER_FOLDER: usize = 1000;
/// This many entries are listed even after the time is up, as it can be at once on a busy machine.
const MIN_ENTRIES: usize = 500;
const SKIPPED_NAMES: [&str; 3] = ["__pycache__", "node_modules", "site-packages"];
/// These folders of a data directory change constantly, so they would use up the budget first. Its
/// other folders are searched, because one such as `runs` may also be the program's.
const DAEMON_FOLDERS: [&str; 2] = ["agent", "coordinator"];
const SYSTEM_FOLDERS: [&str; 8] =
    ["/bin", "/dev", "/etc", "/lib", "/proc", "/sbin", "/sys", "/usr"];

/// A folder that is still to be listed. The one that has changed last comes first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PendingFolder {
    modified: SystemTime,
    path: PathBuf,
    depth: usize,
}

/// The effort that a search may spend.
struct Budget {
    until: Instant,
    listed_entries: usize,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.listed_entries >= MIN_ENTRIES && Instant::now() >= self.until
    }
}

pub(super) fn is_event_file(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.contains("tfevents"))
}

pub(super) fn is_same_file(a: &Path, b: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    a == b || identity(a).is_some_and(|known| Some(known) == identity(b))
}

/// Returns the event files below the folders, as far as they are found within `duration`.
pub(super) fn event_files<'p>(
    roots: impl IntoIterator<Item = &'p PathBuf>,
    duration: Duration,
) -> BTreeSet<PathBuf> {
    let modified = SystemTime::now();
    let roots =
        roots.into_iter().map(|path| PendingFolder { modified, path: path.clone(), depth: 0 });
    let mut pending: BinaryHeap<PendingFolder> = roots.collect();

    let mut budget = Budget { until: Instant::now() + duration, listed_entries: 0 };
    let mut listed = BTreeSet::new();
    let mut files = BTreeSet::new();
    while let Some(folder) = pending.pop()
        && listed.len() < MAX_FOLDERS
        && !budget.is_spent()
    {
        if let Ok(metadata) = fs::metadata(&folder.path)
            && listed.insert((metadata.dev(), metadata.ino()))
        {
            list(&folder, &mut budget, &mut pending, &mut files);
        }
    }
    files
}

fn list(
    folder: &PendingFolder,
    budget: &mut Budget,
    pending: &mut BinaryHeap<PendingFolder>,
    files: &mut BTreeSet<PathBuf>,
) {
    let mut other_files = 0;
    let entries = fs::read_dir(&folder.path).into_iter().flatten().flatten();
    for entry in entries.take(MAX_ENTRIES_PER_FOLDER) {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_file()) {
            if is_event_file(&path) {
                files.insert(path);
            } else {
                other_files += 1;
            }
        } else if folder.depth < MAX_DEPTH
            && !is_skipped(&path)
            // A link is followed, because `runs` often points to a larger disk.
            && let Ok(metadata) = fs::metadata(&path)
            && metadata.is_dir()
            && let Ok(modified) = metadata.modified()
        {
            pending.push(PendingFolder { modified, path, depth: folder.depth + 1 });
        }
        budget.listed_entries += 1;
        if other_files == MAX_FILES_PER_FOLDER || budget.is_spent() {
            return;
        }
    }
}

fn is_skipped(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with('.')
        || SKIPPED_NAMES.contains(&&*name)
        || DAEMON_FOLDERS.contains(&&*name) && path.parent().is_some_and(is_data_directory)
        || SYSTEM_FOLDERS.iter().any(|system| path == Path::new(system))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_without_time_stops_in_the_middle_of_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        for index in 0..MIN_ENTRIES + 10 {
            fs::write(folder.path().join(format!("tfevents.{index}")), "").unwrap();
        }
        let roots = [folder.path().to_owned()];
        assert_eq!(event_files(&roots, Duration::ZERO).len(), MIN_ENTRIES);
        assert_eq!(event_files(&roots, Duration::from_secs(600)).len(), MIN_ENTRIES + 10);
    }

    #[test]
    fn a_data_directory_does_not_use_up_the_budget() {
        let project = tempfile::tempdir().unwrap();
        let data = project.path().join("data");
        let files = [data.join("runs/tfevents.1"), project.path().join("agent/tfevents.2")];
        for file in &files {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
            let folder = fs::File::open(file.parent().unwrap()).unwrap();
            folder.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        for index in 0..MAX_FOLDERS {
            fs::create_dir_all(data.join(format!("agent/logs/{index}"))).unwrap();
        }
        fs::write(data.join(muster_disk::DATA_MARKER), "").unwrap();

        let roots = [project.path().to_owned()];
        assert_eq!(event_files(&roots, Duration::from_secs(600)), files.into());
    }
}
