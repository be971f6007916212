//! Scans and hashes a local folder, and sends its parts.

mod ignored;
pub(crate) mod observed;
pub(crate) mod root;
pub(crate) mod secrets;
mod sources;
pub(crate) mod tracked;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::convert::Infallible;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use ignore::{DirEntry, WalkBuilder};
use muster_blobs::Digest;
use muster_disk::is_daemon_data;
use muster_outputs::RESTART_COPIES;
use muster_proto::v1 as wire;
use tokio::sync::mpsc;

use crate::content::{Content, Part};
use crate::digest_cache::DigestCache;
use crate::error::Error;
use crate::list::{Entry, EntryKind, List};
use crate::outputs::START_LINK;
use crate::parallel;
use crate::parts::PartSender;

/// The ignore file that applies in addition to `.gitignore`.
const IGNORE_FILE: &str = ".musterignore";
/// Names that are never sent, because they are useless elsewhere or are regenerated there.
pub(crate) const ALWAYS_EXCLUDED: [&str; 5] =
    [".git", "__pycache__", ".ipynb_checkpoints", ".pytest_cache", ".mypy_cache"];
/// The file that marks a Python virtual environment, which works only on its own machine.
pub(crate) const VENV_MARKER: &str = "pyvenv.cfg";
/// The names of files that usually hold credentials.
const CREDENTIAL_FILES: [&str; 10] = [
    ".env",
    ".envrc",
    ".netrc",
    ".pypirc",
    ".git-credentials",
    "credentials",
    "credentials.json",
    "kaggle.json",
    "id_rsa",
    "id_ed25519",
];

/// The maximum size of a folder.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum total size of all files.
    pub bytes: u64,
    /// The maximum number of files, directories and links.
    pub entries: usize,
}

/// What is sent besides the files that no ignore file excludes.
#[derive(Debug, Clone, Default)]
pub struct Additions {
    /// The relative paths that git tracks. As for git, `.gitignore` does not apply to them.
    pub tracked: Vec<PathBuf>,
    /// Files from elsewhere: the absolute path of each, by its path in the folder.
    pub files: BTreeMap<PathBuf, PathBuf>,
    /// Whether the folder is a home directory. Its own dot files and dot directories are left out,
    /// because they hold settings, caches and credentials.
    pub is_home: bool,
    /// The relative paths that are left out.
    pub withheld: Vec<PathBuf>,
    /// Whether files are left out whose names suggest that they hold credentials.
    pub omits_credentials: bool,
    /// The relative paths that are sent as links to the originals.
    pub linked: BTreeSet<PathBuf>,
    /// Whether the nodes see this machine's files, so that links out of the folder work there.
    pub is_seen_by_nodes: bool,
    /// The relative path of the directory in which the program starts, unless that is the folder.
    pub start: Option<PathBuf>,
}

impl Additions {
    /// Returns the files and links that a snapshot of `root` could have, also those that git
    /// ignores, by their relative paths. It ends at a number that no snapshot can have.
    pub fn all_files(&self, root: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> + use<> {
        const MAX_ENTRIES: usize = 200_000;

        let mut builder = walker(root, self);
        builder.git_ignore(false).git_global(false).git_exclude(false);
        let root = root.to_owned();
        // The scan reports what cannot be read.
        builder.build().flatten().take(MAX_ENTRIES).filter_map(move |entry| {
            let metadata = entry.metadata().ok().filter(|it| !it.is_dir())?;
            Some((entry.path().strip_prefix(&root).ok()?.to_owned(), metadata))
        })
    }
}

/// The result of scanning a folder.
#[derive(Debug)]
pub struct Scan {
    /// The digest of the list, which identifies the folder.
    pub digest: Digest,
    /// The encoded list of entries.
    pub list: Arc<[u8]>,
    /// The total size of all files.
    pub bytes: u64,
    /// The number of files.
    pub files: usize,
    /// The paths that were excluded.
    pub left_out: Vec<String>,
    /// Links that point outside the folder. They are sent unchanged.
    pub links_out: Vec<String>,
    /// The files that are sent although their names suggest that they hold credentials.
    pub credentials: Vec<String>,
    /// The files whose secrets have been replaced.
    pub redacted: Vec<String>,
    /// The location of each part.
    locations: HashMap<Digest, PartLocation>,
    /// The parts that differ from their files.
    texts: HashMap<Digest, Arc<[u8]>>,
}

/// The file that contains a part, and the position in it.
#[derive(Debug)]
struct PartLocation {
    path: PathBuf,
    /// The file's status change time as of its digest, in seconds and nanoseconds.
    changed: (i64, i64),
    part: Part,
}

/// A file that is to be hashed.
struct File {
    /// Its path in the folder.
    path: PathBuf,
    /// Its path on this machine.
    source: PathBuf,
    metadata: Metadata,
}

impl Scan {
    /// Scans a folder. `cache_file` stores the digests for the next scan.
    ///
    /// # Errors
    /// If a file cannot be read, or the folder exceeds `limits`.
    pub fn read(root: &Path, cache_file: &Path, limits: Limits) -> Result<Self, Error> {
        Self::read_with(root, &Additions::default(), cache_file, limits)
    }

    /// Like [`Self::read`], with further files.
    pub fn read_with(
        root: &Path,
        additions: &Additions,
        cache_file: &Path,
        limits: Limits,
    ) -> Result<Self, Error> {
        let since = SystemTime::now();
        let walked = Walked::new(root, additions, limits)?;
        let cache = DigestCache::read(cache_file);
        Self::of_walked(root, walked, additions, &cache, cache_file, since)
    }

    /// Hashes the files of a walk that began at `since`.
    fn of_walked(
        root: &Path,
        walked: Walked,
        additions: &Additions,
        cache: &DigestCache,
        cache_file: &Path,
        since: SystemTime,
    ) -> Result<Self, Error> {
        let Walked { mut entries, files, left_out, links_out, .. } = walked;
        let files = hash(files, additions, cache)?;
        // If the folder itself was moved or deleted, its files must not count as left out.
        fs::metadata(root).map_err(Error::io(root))?;

        let bytes = files.iter().map(|hashed| hashed.file.metadata.size()).sum();
        let paths = files.iter().map(|hashed| &hashed.file.path);
        let mut credentials: Vec<String> = paths
            .filter(|path| may_hold_credentials(path))
            .map(|path| path.display().to_string())
            .collect();
        credentials.sort();

        if files.iter().any(|hashed| hashed.is_new) {
            let mut new_cache = DigestCache::default();
            for Hashed { file: File { path, metadata, .. }, content, .. } in &files {
                // A file that is being written is not cached, so the next scan hashes it again.
                if content.size() == metadata.len() {
                    new_cache.insert(path, metadata, since, content);
                }
            }
            new_cache.write(cache_file);
        }

        let mut locations = HashMap::new();
        let count = files.len();
        for Hashed { file, content, is_new } in files {
            // A file that was edited after the walk must rank among the recently changed ones.
            let current = is_new.then(|| fs::metadata(&file.source).ok()).flatten();
            let File { path, source, metadata } = file;
            let current = current.as_ref().unwrap_or(&metadata);
            let changed = (current.ctime(), current.ctime_nsec());
            let location = |part| PartLocation { path: source.clone(), changed, part };
            locations.extend(content.parts().map(|part| (part.digest, location(part))));
            let mode = metadata.permissions().mode() & 0o777;
            entries.push(Entry { path, kind: EntryKind::File { content, mode } });
        }

        let list: Arc<[u8]> = List::new(entries)?.encode().into();
        let digest = Digest::of(&list);
        Ok(Self {
            digest,
            list,
            bytes,
            files: count,
            left_out,
            links_out,
            credentials,
            redacted: Vec::new(),
            locations,
            texts: HashMap::new(),
        })
    }

    /// Returns the relative paths of the files and links that a scan would find, without reading
    /// them.
    ///
    /// # Errors
    /// If a directory cannot be read, or the folder exceeds `limits`.
    pub fn paths(
        root: &Path,
        additions: &Additions,
        limits: Limits,
    ) -> Result<Vec<PathBuf>, Error> {
        let Walked { entries, files, .. } = Walked::new(root, additions, limits)?;
        let links = entries.into_iter().filter(|entry| entry.kind != EntryKind::Directory);
        Ok(files.into_iter().map(|file| file.path).chain(links.map(|link| link.path)).collect())
    }

    /// Sends parts, and calls `on_progress` with the size of each message. Blocks. The receiver
    /// rejects a part whose file has changed since the scan.
    ///
    /// # Errors
    /// If a file can no longer be read.
    pub fn send(
        &self,
        parts: &[Digest],
        to: &mpsc::Sender<wire::FolderPart>,
        mut on_progress: impl FnMut(usize),
    ) -> Result<(), Error> {
        for part in parts {
            let mut sender = match self.locations.get(part) {
                Some(location) => PartSender::new(&location.path, location.part)?,
                None => {
                    let bytes = self.texts.get(part).unwrap_or(&self.list);
                    PartSender::from_bytes(*part, Arc::clone(bytes))
                }
            };
            while let Some(message) = sender.next()? {
                let length = message.data.len();
                if to.blocking_send(message).is_err() {
                    // The call has ended, and its response carries the reason.
                    return Ok(());
                }
                on_progress(length);
            }
        }
        Ok(())
    }

    /// Returns the path of a file that contains the part.
    pub fn path(&self, part: Digest) -> Option<&Path> {
        self.locations.get(&part).map(|file| &*file.path)
    }
}

/// The entries found by walking a folder, before any file is hashed.
#[derive(Default)]
struct Walked {
    /// Directories and links.
    entries: Vec<Entry>,
    files: Vec<File>,
    bytes: u64,
    left_out: Vec<String>,
    links_out: Vec<String>,
    /// The paths that git tracks, in a walk for sources.
    tracked: HashSet<PathBuf>,
}

impl Walked {
    fn new(root: &Path, additions: &Additions, limits: Limits) -> Result<Self, Error> {
        let mut walked = Self::default();
        let real = fs::canonicalize(root).map_err(Error::io(root))?;
        let mut errors = Vec::new();
        let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
        let mut seen = HashSet::new();

        // An earlier copy of the additions, for example in fetched results, must not get mixed with
        // them.
        let reserved: HashSet<&Path> =
            additions.files.keys().filter_map(|path| path.iter().next()).map(Path::new).collect();
        let untracked = walker(root, additions).build();
        for entry in untracked.chain(walk_tracked(root, additions)) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) if error.io_error().is_some_and(has_vanished) => continue,
                Err(error) => {
                    errors.push(unreadable(&error));
                    continue;
                }
            };

            let Ok(path) = entry.path().strip_prefix(root).map(Path::to_owned) else { continue };
            let Some(kind) = entry.file_type() else {
                continue;
            };
            if path.as_os_str().is_empty() {
                continue;
            }
            if reserved.iter().any(|top| path.starts_with(top)) || !seen.insert(path.clone()) {
                continue;
            }

            if kind.is_symlink() {
                walked.add_link(path, entry.path(), &[root, &real], additions)?;
            } else if kind.is_dir() {
                walked.entries.push(Entry { path, kind: EntryKind::Directory });
            } else if kind.is_file() {
                let metadata = match entry.metadata() {
                    Ok(metadata) => metadata,
                    Err(error) if error.io_error().is_some_and(has_vanished) => continue,
                    Err(error) => {
                        errors.push(unreadable(&error));
                        continue;
                    }
                };
                walked.bytes += metadata.size();
                let top =
                    path.components().next().map(|component| PathBuf::from(component.as_os_str()));
                *sizes.entry(top.unwrap_or_default()).or_default() += metadata.size();
                walked.files.push(File { path, source: entry.into_path(), metadata });
            }

            if walked.files.len() + walked.entries.len() > limits.entries {
                let limit = limits.entries;
                return Err(Error::TooLarge(format!(
                    "{} has more than {limit} files, too many to send; name what the program does \
                     not need in {IGNORE_FILE}",
                    root.display()
                )));
            }
        }

        if !errors.is_empty() {
            errors.sort();
            errors.dedup();
            return Err(Error::Unreadable(errors));
        }

        for path in &additions.linked {
            if !path.ancestors().skip(1).any(|parent| additions.linked.contains(parent)) {
                walked.add_parents(path, &mut seen);
                let kind = EntryKind::Link(real.join(path).into_os_string());
                walked.entries.push(Entry { path: path.clone(), kind });
            }
        }

        walked.left_out = left_out(root, &walked);
        if let Some(start) = &additions.start {
            let kind = EntryKind::Link(start.into());
            walked.entries.retain(|entry| entry.path != Path::new(START_LINK));
            walked.entries.push(Entry { path: START_LINK.into(), kind });
        }
        for (path, source) in &additions.files {
            walked.add_parents(path, &mut seen);
            let metadata = fs::metadata(source).map_err(Error::io(source))?;
            walked.bytes += metadata.size();
            *sizes.entry(path.iter().take(1).collect()).or_default() += metadata.size();
            walked.files.push(File { path: path.clone(), source: source.clone(), metadata });
        }

        if walked.bytes > limits.bytes {
            return Err(Error::TooLarge(too_large(root, walked.bytes, limits.bytes, sizes)));
        }
        Ok(walked)
    }

    fn add_parents(&mut self, path: &Path, seen: &mut HashSet<PathBuf>) {
        let parents = path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty());
        for parent in parents.filter(|parent| seen.insert(parent.to_path_buf())) {
            self.entries.push(Entry { path: parent.to_owned(), kind: EntryKind::Directory });
        }
    }

    /// Adds the link `source` as `path`. `roots` are the folder's absolute paths.
    fn add_link(
        &mut self,
        path: PathBuf,
        source: &Path,
        roots: &[&Path],
        additions: &Additions,
    ) -> Result<(), Error> {
        let to = match fs::read_link(source) {
            Err(error) if has_vanished(&error) => return Ok(()),
            read => read.map_err(Error::io(source))?,
        };
        let parent = path.parent().unwrap_or(Path::new(""));
        let to = match resolve_link(&to, parent, roots) {
            Some(_) if to.is_relative() => to,
            // Make the link relative, because the folder has a different path on
            // other machines.
            Some(resolved) => {
                let up = parent.components().map(|_| "..");
                up.collect::<PathBuf>().join(resolved)
            }
            // A relative target would be looked for next to the copy.
            None if additions.is_seen_by_nodes => {
                let beside = std::path::absolute(source.with_file_name(""));
                beside.map_err(Error::io(source))?.join(to)
            }
            None => {
                self.links_out.push(path.display().to_string());
                to
            }
        };

        self.entries.push(Entry { path, kind: EntryKind::Link(to.into_os_string()) });
        Ok(())
    }
}

/// Resolves the target of a link in `directory` to a path relative to the folder, or returns `None`
/// if it is outside. `roots` are the folder's absolute paths.
fn resolve_link(to: &Path, directory: &Path, roots: &[&Path]) -> Option<PathBuf> {
    let start = if to.is_absolute() {
        roots.iter().find_map(|root| to.strip_prefix(root).ok())?.to_owned()
    } else {
        directory.join(to)
    };
    let mut resolved = PathBuf::new();
    for part in start.components() {
        match part {
            Component::ParentDir if !resolved.pop() => return None,
            Component::ParentDir | Component::CurDir => {}
            other => resolved.push(other),
        }
    }
    Some(resolved)
}

/// Returns a walker over the entries to send. `.gitignore` files apply even outside a git
/// repository.
fn walker(root: &Path, additions: &Additions) -> WalkBuilder {
    let mut builder = WalkBuilder::new(root);
    builder.hidden(false).ignore(false).require_git(false).follow_links(false);
    builder.add_custom_ignore_filename(IGNORE_FILE);
    builder.filter_entry(filter(root, additions));
    builder
}

/// Returns the test for whether an entry may be sent, whatever the ignore files say.
fn filter(root: &Path, additions: &Additions) -> impl Fn(&DirEntry) -> bool + use<> {
    let Additions { is_home, omits_credentials, .. } = *additions;
    let skipped = additions.withheld.iter().chain(&additions.linked);
    let skipped: HashSet<PathBuf> = skipped.map(|path| root.join(path)).collect();
    let root = root.to_owned();
    move |entry| {
        if entry.path().strip_prefix(&root).is_ok_and(muster_disk::is_too_deep) {
            return false;
        }
        let is_file = entry.file_type().is_some_and(|kind| kind.is_file());
        let is_secret = omits_credentials && is_file && may_hold_credentials(entry.path());
        !is_secret && !skipped.contains(entry.path()) && !is_always_excluded(entry, is_home)
    }
}

/// Walks the tracked files and their directories. Only [`IGNORE_FILE`] applies to them.
fn walk_tracked(root: &Path, additions: &Additions) -> ignore::Walk {
    walk_tracked_with(root, additions, filter(root, additions))
}

fn walk_tracked_with(
    root: &Path,
    additions: &Additions,
    is_allowed: impl Fn(&DirEntry) -> bool + Send + Sync + 'static,
) -> ignore::Walk {
    let paths = additions.tracked.iter().flat_map(|path| path.ancestors());
    let wanted: HashSet<PathBuf> = paths.map(|path| root.join(path)).collect();
    let mut builder = walker(root, additions);
    builder.git_ignore(false).git_global(false).git_exclude(false);
    builder.filter_entry(move |entry| wanted.contains(entry.path()) && is_allowed(entry));
    builder.build()
}

pub(crate) fn may_hold_credentials(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let is_template = [".example", ".sample", ".template"].iter().any(|end| name.ends_with(end));
    CREDENTIAL_FILES.contains(&name)
        || name.starts_with(".env.") && !is_template
        || [".env", ".key"].iter().any(|end| name.ends_with(end))
}

fn is_always_excluded(entry: &DirEntry, is_home: bool) -> bool {
    if is_home && entry.depth() == 1 && entry.file_name().as_encoded_bytes().starts_with(b".") {
        return true;
    }

    let is_directory = entry.file_type().is_some_and(|kind| kind.is_dir());
    let is_named = entry.file_name().to_str().is_some_and(|name| ALWAYS_EXCLUDED.contains(&name));
    // In a git worktree, `.git` is a file.
    entry.depth() > 0
        && (is_named
            || is_directory && entry.path().join(VENV_MARKER).is_file()
            || is_daemon_data(entry.path(), is_directory))
}

/// Lists the excluded paths other than [`ALWAYS_EXCLUDED`] and [`RESTART_COPIES`], shallowest
/// first.
fn left_out(root: &Path, walked: &Walked) -> Vec<String> {
    let files = walked.files.iter().map(|file| &*file.path);
    let sent: HashSet<&Path> =
        walked.entries.iter().map(|entry| &*entry.path).chain(files).collect();
    let is_directory = |entry: &&Entry| entry.kind == EntryKind::Directory;
    let directories = walked.entries.iter().filter(is_directory).map(|entry| &*entry.path);
    let mut paths: Vec<PathBuf> = Vec::new();
    for directory in [Path::new("")].into_iter().chain(directories) {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name());
        let names = names.filter(|name| !ALWAYS_EXCLUDED.iter().any(|excluded| excluded == name));
        paths.extend(names.map(|name| directory.join(name)).filter(|path| !sent.contains(&**path)));
    }
    paths.retain(|path| path.iter().all(|name| name != RESTART_COPIES));
    paths.sort_by_key(|path| (path.components().count(), path.clone()));
    paths.iter().map(|path| path.display().to_string()).collect()
}

/// Formats a walk error as a path and a reason.
fn unreadable(error: &ignore::Error) -> String {
    match error {
        ignore::Error::WithPath { path, err } => {
            let reason = err.io_error().map_or_else(|| err.to_string(), ToString::to_string);
            format!("{} ({reason})", path.display())
        }
        ignore::Error::WithDepth { err, .. } => unreadable(err),
        other => other.to_string(),
    }
}

fn too_large(root: &Path, bytes: u64, limit: u64, sizes: BTreeMap<PathBuf, u64>) -> String {
    let megabytes = |bytes: u64| bytes / 1_000_000;
    let mut largest: Vec<(PathBuf, u64)> = sizes.into_iter().collect();
    largest.sort_by_key(|(_, size)| std::cmp::Reverse(*size));
    let largest: Vec<String> = largest
        .iter()
        .take(3)
        .map(|(path, size)| format!("{} ({} MB)", path.display(), megabytes(*size)))
        .collect();
    format!(
        "{} has {} MB, and at most {} MB are sent. Most of it: {}. Name what the program does not \
         need in {IGNORE_FILE}, and give it large data as a volume (--volume) or by download",
        root.display(),
        megabytes(bytes),
        megabytes(limit),
        largest.join(", ")
    )
}

/// Whether an entry was deleted after it was listed. It is left out, as if it had gone earlier.
fn has_vanished(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

/// A file with its content.
struct Hashed {
    file: File,
    content: Content,
    /// Whether the file was read, because the cache did not have its content.
    is_new: bool,
}

/// Hashes files in parallel, and returns those that still exist with their contents.
fn hash(
    files: Vec<File>,
    additions: &Additions,
    cache: &DigestCache,
) -> Result<Vec<Hashed>, Error> {
    // Every unreadable file is reported, so none of them stops the work.
    let Ok(results) = parallel::try_map(&files, |File { path, source, metadata }| {
        let cached = cache.content(path, metadata);
        let is_new = cached.is_none();
        Ok::<_, Infallible>((cached.map_or_else(|| Content::of_file(source), Ok), is_new))
    });

    let mut hashed = Vec::new();
    let mut failed = Vec::new();
    for (file, (content, is_new)) in files.into_iter().zip(results) {
        match content {
            Ok(content) => hashed.push(Hashed { file, content, is_new }),
            Err(error) if !has_vanished(&error) => {
                failed.push(format!("{} ({error})", file.path.display()));
            }
            // The caller has asked for this very file.
            Err(error) if additions.files.contains_key(&file.path) => {
                return Err(Error::io(&file.source)(error));
            }
            Err(_) => {}
        }
    }
    if failed.is_empty() { Ok(hashed) } else { Err(Error::Unreadable(failed)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the names of the hashed files, of which one is deleted after the walk.
    fn hash_after_deletion(is_addition: bool) -> Result<Vec<PathBuf>, Error> {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for name in ["gone", "kept"] {
            fs::write(root.join(name), name).unwrap();
        }
        let mut additions = Additions::default();
        if is_addition {
            additions.files.insert("gone".into(), root.join("gone"));
        }

        let walked = Walked::new(root, &additions, Limits { bytes: 100, entries: 100 }).unwrap();
        fs::remove_file(root.join("gone")).unwrap();
        let hashed = hash(walked.files, &additions, &DigestCache::default())?;
        Ok(hashed.into_iter().map(|hashed| hashed.file.path).collect())
    }

    #[test]
    fn a_file_that_vanishes_is_left_out_unless_it_was_asked_for() {
        assert_eq!(hash_after_deletion(false).unwrap(), [Path::new("kept")]);
        assert!(matches!(hash_after_deletion(true), Err(Error::Io { .. })));
    }

    #[test]
    fn a_listed_file_whose_metadata_cannot_be_read_is_an_error() {
        // Permissions do not stop root, so the file gets a path above the limit of 4096 bytes.
        let folder = tempfile::tempdir().unwrap();
        let mut deep = folder.path().to_owned();
        while deep.as_os_str().len() < 3900 {
            deep.push("d".repeat(100));
        }
        fs::create_dir_all(&deep).unwrap();

        let name = "f".repeat(250);
        let shallow = folder.path().join("data");
        fs::create_dir(&shallow).unwrap();
        fs::write(shallow.join(&name), "rows").unwrap();
        fs::rename(&shallow, deep.join("data")).unwrap();

        let limits = Limits { bytes: 100, entries: 100 };
        let walked = Walked::new(&deep, &Additions::default(), limits);
        let Err(Error::Unreadable(files)) = walked else { panic!("the file was not reported") };
        assert!(files.iter().any(|file| file.contains(&name)), "{files:?}");

        // Seen from the top, its folder is too deep to be entered, which the user is told.
        let walked = Walked::new(folder.path(), &Additions::default(), limits).unwrap();
        assert_eq!((walked.files.len(), walked.left_out.len()), (0, 1));
    }
}
