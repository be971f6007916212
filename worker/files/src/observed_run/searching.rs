//! Finds the files that may have been modified during a run.
//!
//! Everything here blocks, and runs with the job's rights.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_disk::is_data_directory;
use muster_folders::is_project;
use muster_folders::outputs::modification_time;
use muster_outputs::in_place::Journal;

use super::Shared;
use super::places::{Places, are_nested, is_hidden, resolve};
use crate::search::{DATA_SET_ENTRIES, Found, HiddenDirectories, Search, is_modified_since};

/// The limit for the entries of the run's folder. A search delays the end of the run.
pub(super) const MAX_SEARCHED: usize = 200_000;
/// The limit for the entries of any other directory.
const MAX_SEARCHED_ELSEWHERE: usize = 20_000;
/// How many of the directories that the journal names are searched.
const MAX_DIRECTORIES: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Absolute paths without links.
    pub(super) files: BTreeSet<PathBuf>,
    /// The symbolic links that are new. Their directories are absolute paths without links.
    pub(super) links: BTreeSet<PathBuf>,
    /// The names of the modified files outside the folder that may be caches or secrets.
    pub(super) skipped: Vec<PathBuf>,
    /// The directories that may have more.
    pub(super) unfinished: Vec<PathBuf>,
}

impl Candidates {
    /// Takes the files of the journal, and searches for those that it does not name.
    pub(super) fn find(
        shared: &Shared,
        places: &Places,
        journal: &Journal,
        since_ns: i64,
    ) -> io::Result<Self> {
        let is_wanted =
            |path: &Path| !path.starts_with(shared.data.path()) && places.may_be_output(path);
        let opened = journal.written_paths().filter(|path| path.is_absolute() && is_wanted(path));
        // The observer resolves links, so any other path is forged or has changed since.
        let opened = Vec::from_iter(opened.filter(|path| resolve(path) == *path));
        let files = opened.iter().map(PathBuf::from).collect();
        let mut found = Self { files, ..Self::default() };

        let limit_of_link =
            MAX_SEARCHED_ELSEWHERE.min(MAX_SEARCHED / places.targets().count().max(1));
        let mut searched = Vec::new();
        let mut partly_searched = Vec::new();
        for root in places.roots().into_iter().filter(|it| !it.starts_with(shared.data.path())) {
            let is_folder = root == places.folder;
            let limit = if is_folder { MAX_SEARCHED } else { limit_of_link };
            if !is_folder && is_data_set(&root, since_ns) {
                continue;
            }
            if root.is_file() {
                found.files.insert(root);
            } else if found.search(shared, &root, since_ns, limit)? {
                searched.push(root);
            } else {
                partly_searched.push(root);
            }
        }

        // Native code writes beside the files that Python has opened, and a renamed directory has
        // files that the journal knows by other paths.
        let mut directories = BTreeSet::new();
        for path in &opened {
            if partly_searched.iter().any(|root| path.starts_with(root)) {
                directories.extend(
                    path.parent().filter(|it| partly_searched.iter().all(|root| root != it)),
                );
            }
            if !searched.iter().any(|root| path.starts_with(root)) && path.is_dir() {
                directories.insert(*path);
            }
        }
        for (index, directory) in directories.into_iter().enumerate() {
            let is_done = searched.iter().any(|root| directory.starts_with(root))
                || index < MAX_DIRECTORIES
                    && found.search(shared, directory, since_ns, MAX_SEARCHED_ELSEWHERE)?;
            let list = if is_done { &mut searched } else { &mut found.unfinished };
            list.push(directory.to_owned());
        }

        // Elsewhere, deeper directories and those around the project may belong to other work.
        let distant = opened.iter().filter(|path| !places.contains(path));
        let parents = BTreeSet::from_iter(distant.filter_map(|path| path.parent()));
        let parents = parents.into_iter().filter(|it| !are_nested(it, &places.folder));
        for (index, parent) in parents.enumerate() {
            if index < MAX_DIRECTORIES && !has_more_entries(parent, MAX_SEARCHED_ELSEWHERE) {
                // A search always reads its first directory whole.
                found.search(shared, parent, since_ns, 1)?;
            } else {
                found.unfinished.push(parent.to_owned());
            }
        }

        found.links.retain(|path| is_wanted(path) && !path.file_name().is_some_and(is_hidden));
        let (wanted, unwanted): (_, BTreeSet<_>) =
            found.files.into_iter().partition(|path| is_wanted(path));
        found.files = wanted;
        let is_new = |path: &PathBuf| {
            fs::metadata(path).is_ok_and(|found| modification_time(&found) >= since_ns)
        };
        let skipped = unwanted.into_iter().filter(|path| !path.starts_with(&places.folder));
        let names = skipped.filter(is_new).map(|path| places.name_of(&path));
        found.skipped = names.filter(|name| !name.file_name().is_some_and(is_hidden)).collect();

        // A large directory behind a link is a data set, unless the run has written there.
        let is_written = |root: &Path| found.files.iter().any(|path| path.starts_with(root));
        partly_searched.retain(|root| *root == places.folder || is_written(root));
        found.unfinished.splice(..0, partly_searched);
        Ok(found)
    }

    /// Adds the files of a directory, and returns whether the search has reached its end.
    fn search(
        &mut self,
        shared: &Shared,
        directory: &Path,
        since_ns: i64,
        max_entries: usize,
    ) -> io::Result<bool> {
        // Other programs write all the time in a home directory, a public one or that of a daemon.
        if !is_project(directory) || is_data_directory(directory) {
            return Ok(true);
        }
        let found = search(shared, directory, since_ns, max_entries)?;
        self.files.extend(found.files.iter().map(|file| directory.join(file)));
        self.links.extend(found.links.iter().map(|link| directory.join(link)));
        Ok(!found.is_partial)
    }
}

/// Whether a directory has many entries and no new one. A search skips such directories, except for
/// the one in which it begins.
fn is_data_set(directory: &Path, since_ns: i64) -> bool {
    let is_old = |found: fs::Metadata| !is_modified_since(&found, since_ns);
    let first = fs::read_dir(directory).ok().and_then(|mut entries| entries.next()?.ok());
    fs::metadata(directory).is_ok_and(is_old)
        && first.is_none_or(|entry| entry.metadata().is_ok_and(is_old))
        && has_more_entries(directory, DATA_SET_ENTRIES)
}

fn has_more_entries(directory: &Path, count: usize) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.nth(count).is_some())
}

/// Finds the files of a directory that were modified at a time or later.
pub(super) fn search(
    shared: &Shared,
    folder: &Path,
    since_ns: i64,
    max_entries: usize,
) -> io::Result<Found> {
    let excluded = shared.data.path();
    Search { folder, since_ns, hidden: HiddenDirectories::Skipped, excluded, max_entries }.run()
}
