//! Searches for what a job has written. It blocks, and runs with the job's rights.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_outputs::versions::{Absorbed, History, Kind, Version, Versions, is_plain, is_within};
use muster_outputs::{Class, DELETIONS_DIR, Deletion};

use super::{join, with_path};
use crate::list::List;
use crate::tree::Missed;
use crate::unpacked::Unpacked;

/// The job can write to the logs of its deletions.
const MAX_LOG_BYTES: u64 = 16 << 20;

/// What a node knows about its copy of a job's folder.
#[derive(Debug, Clone, Default)]
pub struct CopyRecords {
    /// The name of the copy in its parent directory, to which a job writes with `../`.
    pub name: PathBuf,
    /// What was submitted. Without it, every file counts as written.
    pub sent: Option<List>,
    pub history: History,
    /// When the copy was last known to differ from `sent` only as `history` says.
    pub verified: Option<SystemTime>,
    pub absorbed: Absorbed,
    /// A deletion for each output on an earlier node that a file of `sent` has replaced.
    pub superseded: Versions,
}

/// An entry that exists, or that the job has deleted.
#[derive(Debug, Clone)]
pub struct Found {
    /// Relative to the root.
    pub path: PathBuf,
    pub version: Version,
    /// Whether it is still as it was submitted.
    pub is_sent: bool,
    /// Whether it is known not to have been unpacked, which takes the list of what was sent.
    pub(super) is_from_job: bool,
    /// The permission bits, as in chmod.
    pub mode: u32,
    /// Whether it is a directory that the job may not list, or that is too deep to be entered.
    pub is_closed: bool,
    /// The highest class of its directories, and of itself if it is one.
    pub class: Class,
}

/// A search that follows no link, and leaves out sockets, pipes and devices.
#[derive(Debug)]
pub struct Scan<'a> {
    /// The parent directory of a copy, or any other directory.
    pub root: &'a Path,
    /// The entry in the root to search, whatever its class. Empty for the whole root.
    pub top: &'a Path,
    pub records: &'a CopyRecords,
    /// Selects the directories to enter.
    pub is_wanted: fn(Class) -> bool,
}

/// What a search does about an entry that is gone by the time it is examined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Vanished {
    /// It leaves the entry out, because a running program may delete its files at any time.
    Skip,
    /// It fails, because the reader expects the whole directory.
    Fail,
}

impl Scan<'_> {
    /// Visits each directory before its entries, and the deleted paths last.
    ///
    /// # Errors
    /// If a directory cannot be read, or `visit` fails.
    pub fn run(&self, visit: &mut dyn FnMut(Found) -> io::Result<()>) -> io::Result<()> {
        self.run_with(Vanished::Skip, visit)
    }

    pub(super) fn run_with(
        &self,
        vanished: Vanished,
        visit: &mut dyn FnMut(Found) -> io::Result<()>,
    ) -> io::Result<()> {
        let CopyRecords { name, sent, verified, history, .. } = self.records;
        let copy = self.root.join(name);
        let unpacked = sent.as_ref().map(|list| Unpacked::new(list, &copy, *verified));

        let known = self.known_paths();
        let logged = self.logged_deletions();
        let mut unseen: BTreeSet<&PathBuf> = known.iter().chain(logged.keys()).collect();
        let mut skipped = BTreeSet::new();
        let mut pending = vec![(self.top.to_owned(), Class::Ordinary)];
        while let Some((path, outer)) = pending.pop() {
            let absolute = join(self.root, &path);
            let Some(metadata) = if_exists(&absolute, fs::symlink_metadata(&absolute))? else {
                if vanished == Vanished::Fail {
                    return Err(with_path(&absolute)(io::Error::other(Missed::Deleted)));
                }
                continue;
            };

            let mut is_closed = false;
            let mut class = outer;
            if metadata.is_dir() {
                class = outer.max(self.class_of(&path, &absolute));
                if !(self.is_wanted)(class) {
                    skipped.insert(path);
                    continue;
                }
                let names = if muster_disk::is_too_deep(&path) {
                    Err(ErrorKind::PermissionDenied.into())
                } else {
                    names_in(&absolute)
                };
                match names {
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        is_closed = true;
                        skipped.insert(path.clone());
                    }
                    names => {
                        let names = if_exists(&absolute, names)?.unwrap_or_default();
                        pending.extend(names.iter().rev().map(|name| (path.join(name), class)));
                    }
                }
            }

            unseen.remove(&path);
            if let Some(kind) = self.kind_of(&absolute, &metadata)? {
                let is_unpacked = match (&unpacked, path.strip_prefix(name)) {
                    (Some(unpacked), Ok(inside)) => unpacked.has(inside, &absolute, &metadata),
                    _ => false,
                };
                let is_top = path.as_os_str().is_empty() || path == *name;
                let is_sent = is_top || (is_unpacked && !history.merged.0.contains_key(&path));
                let is_from_job = unpacked.is_some() && !is_unpacked;

                let modified = modification_time(&metadata);
                let version = history.version(&path, kind, modified);
                let mode = metadata.mode() & 0o777;
                visit(Found { path, version, is_sent, is_from_job, mode, is_closed, class })?;
            }
        }

        // Nothing is known about the entries of a closed directory, least of all of a closed root.
        if skipped.contains(self.top) {
            return Ok(());
        }
        for path in unseen {
            if !is_within(path, |parent| skipped.contains(parent)) {
                let mut version = history.version(path, Kind::Deleted, 0);
                if let Some(Deletion { fence, time, .. }) = logged.get(path)
                    && (!known.contains(path) || Some(*fence) >= version.fence)
                {
                    version = Version { fence: Some(*fence), modified: *time, ..version };
                }
                visit(Found {
                    path: path.clone(),
                    version,
                    is_sent: false,
                    is_from_job: true,
                    mode: 0,
                    is_closed: false,
                    class: Class::Ordinary,
                })?;
            }
        }
        Ok(())
    }

    /// The paths that were sent or merged. The job has deleted those that are not found.
    fn known_paths(&self) -> BTreeSet<PathBuf> {
        let sent = self.records.sent.as_ref().map_or(&[][..], List::entries);
        let sent = sent.iter().map(|entry| self.records.name.join(&entry.path));
        let merged = self.records.history.merged.0.keys().cloned();
        sent.chain(merged).filter(|path| path.starts_with(self.top)).collect()
    }

    /// Returns the latest deletion of each folder. Without a log, other nodes keep their part.
    fn logged_deletions(&self) -> BTreeMap<PathBuf, Deletion> {
        let mut all: Vec<Deletion> = Vec::new();
        if !self.records.name.as_os_str().is_empty() {
            let logs = fs::read_dir(self.root.join(DELETIONS_DIR)).into_iter().flatten().flatten();
            for log in logs.filter(|log| log.file_type().is_ok_and(|kind| kind.is_file())) {
                let Ok(file) = fs::File::open(log.path()) else { continue };
                let lines = BufReader::new(file.take(MAX_LOG_BYTES)).lines().map_while(Result::ok);
                all.extend(lines.filter_map(|line| serde_json::from_str(&line).ok()));
            }
        }
        all.retain(|it| it.path.starts_with(self.top) && it.path.file_name().is_some());
        all.retain(|it| is_plain(&it.path));
        all.sort_by_key(|it| (it.fence, it.time));
        all.into_iter().map(|it| (it.path.clone(), it)).collect()
    }

    fn class_of(&self, path: &Path, absolute: &Path) -> Class {
        if path == self.top || path == self.records.name {
            return Class::Ordinary;
        }
        let name = path.file_name().unwrap_or_default();
        Class::of_directory(name, |marker| absolute.join(marker).exists())
    }

    fn kind_of(&self, absolute: &Path, metadata: &Metadata) -> io::Result<Option<Kind>> {
        if metadata.is_dir() {
            return Ok(Some(Kind::Directory));
        }
        if metadata.is_file() {
            return Ok(Some(Kind::File { size: metadata.len() }));
        }
        if !metadata.is_symlink() {
            return Ok(None);
        }

        let target = if_exists(absolute, fs::read_link(absolute))?;
        let is_copy = !self.records.name.as_os_str().is_empty();
        Ok(target.map(|target| match target.strip_prefix(self.root) {
            Ok(inside) if is_copy => Kind::InnerLink(inside.into()),
            _ => Kind::Link(target.into()),
        }))
    }
}

/// Returns the sorted names in a directory whose entries can be examined.
fn names_in(directory: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    // A directory may be readable and yet not searchable.
    fs::metadata(directory.join("."))?;
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.push(entry?.file_name());
    }
    names.sort_unstable();
    Ok(names)
}

fn if_exists<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(with_path(path)(error)),
    }
}

/// Returns when a file was last written, renamed or otherwise changed, in nanoseconds.
pub fn status_time(metadata: &Metadata) -> i64 {
    metadata.ctime().wrapping_mul(1_000_000_000).wrapping_add(metadata.ctime_nsec())
}

/// Returns the time in nanoseconds, or 0 for anything but a regular file.
pub fn modification_time(metadata: &Metadata) -> i64 {
    if !metadata.is_file() {
        return 0;
    }
    metadata.mtime().wrapping_mul(1_000_000_000).wrapping_add(metadata.mtime_nsec())
}

/// Returns the time that [`modification_time`] would give a file that is written now.
pub fn current_time() -> i64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX)
}
