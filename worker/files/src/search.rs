//! Finds the files of a folder that have been modified since some time.

use std::collections::VecDeque;
use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_disk::{is_daemon_data, is_too_deep};
use muster_folders::outputs::with_path;
use muster_outputs::{CACHE_MARKERS, Class};
use rustix::fs::{Access, AtFlags, CWD};
use rustix::io::Errno;

/// A directory with more entries than this, none of them new, is taken for a data set.
pub(crate) const DATA_SET_ENTRIES: usize = 500;
/// How many files of such a directory are checked, in case a run has overwritten them all.
const DATA_SET_SAMPLE: usize = 8;
/// The kernel's files always look new. A job may be submitted from `/`.
const SKIPPED_PATHS: [&str; 2] = ["/proc", "/sys"];

#[derive(Debug)]
pub(crate) struct Search<'a> {
    pub(crate) folder: &'a Path,
    pub(crate) since_ns: i64,
    pub(crate) hidden: HiddenDirectories,
    /// A directory that is not searched.
    pub(crate) excluded: &'a Path,
    pub(crate) max_entries: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HiddenDirectories {
    /// Only the job writes in the folder.
    Entered,
    /// The user's tools may write there during a run.
    Skipped,
}

#[derive(Debug, Default)]
pub(crate) struct Found {
    /// Relative to the folder.
    pub(crate) files: Vec<PathBuf>,
    /// The symbolic links that are new, relative to the folder.
    pub(crate) links: Vec<PathBuf>,
    /// Whether the search has stopped at its limit.
    pub(crate) is_partial: bool,
}

impl Search<'_> {
    /// Searches the shallowest directories first, without following links. Blocks.
    pub(crate) fn run(&self) -> io::Result<Found> {
        let mut found = Found::default();
        let mut directories = VecDeque::from([PathBuf::new()]);
        let mut entries_left = self.max_entries;
        while let Some(directory) = directories.pop_front() {
            if entries_left == 0 {
                found.is_partial = true;
                break;
            }

            let absolute = self.folder.join(&directory);
            let entries = if_accessible(self.entries(&directory)).map_err(with_path(&absolute))?;
            for entry in entries.unwrap_or_default() {
                entries_left = entries_left.saturating_sub(1);
                let path = directory.join(entry.file_name());
                let metadata = if_accessible(entry.metadata()).map_err(with_path(&entry.path()))?;
                let Some(metadata) = metadata else { continue };

                let is_new = is_modified_since(&metadata, self.since_ns);
                if metadata.is_dir() && !self.is_skipped(&entry) && !is_too_deep(&path) {
                    directories.push_back(path);
                } else if metadata.is_file()
                    && is_new
                    && could_have_written(&entry.path(), &metadata)
                    && !is_daemon_data(&entry.path(), false)
                {
                    found.files.push(path);
                } else if metadata.is_symlink() && is_new {
                    found.links.push(path);
                }
            }
        }
        Ok(found)
    }

    /// Returns the entries of a directory, or none if it is a data set or has a marker.
    fn entries(&self, directory: &Path) -> io::Result<Vec<DirEntry>> {
        let absolute = self.folder.join(directory);
        let is_top = directory.as_os_str().is_empty();
        let is_new = |found: Metadata| is_modified_since(&found, self.since_ns);
        let has_new_entries = is_new(fs::metadata(&absolute)?);

        let mut entries: Vec<DirEntry> = Vec::new();
        for entry in fs::read_dir(&absolute)? {
            let entry = entry?;
            let is_marker = CACHE_MARKERS.iter().any(|marker| entry.file_name() == *marker);
            let is_data_set = !has_new_entries
                && entries.len() == DATA_SET_ENTRIES
                && !entries[..DATA_SET_SAMPLE].iter().any(|it| it.metadata().is_ok_and(is_new));
            if !is_top && (is_marker || is_data_set) {
                return Ok(Vec::new());
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn is_skipped(&self, directory: &DirEntry) -> bool {
        let name = directory.file_name();
        self.hidden == HiddenDirectories::Skipped && name.as_bytes().starts_with(b".")
            || Class::of_directory(&name, |_| false) >= Class::Internal
            || SKIPPED_PATHS.iter().any(|skipped| directory.path() == Path::new(skipped))
            || directory.path() == self.excluded
            || is_daemon_data(&directory.path(), true)
    }
}

/// Whether an entry of any kind was modified at a time or later.
pub(crate) fn is_modified_since(entry: &Metadata, time_ns: i64) -> bool {
    entry.mtime().saturating_mul(1_000_000_000).saturating_add(entry.mtime_nsec()) >= time_ns
}

/// Whether this thread, which has the job's rights, owns a file or may write to it.
fn could_have_written(path: &Path, metadata: &Metadata) -> bool {
    if metadata.uid() == rustix::process::geteuid().as_raw() {
        return true;
    }
    let access = rustix::fs::accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS);
    !matches!(access, Err(Errno::ACCESS | Errno::ROFS))
}

/// Returns `None` for an entry that has just been deleted or that the job cannot read. A shared
/// folder also has the files of others.
fn if_accessible<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
