//! The folder as it is now, at the side that sends it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::SystemTime;

use ignore::{DirEntry, WalkBuilder};
use muster_blobs::Digest;
use muster_proto::v1 as wire;
use tokio::sync::mpsc;

use crate::content::{Content, Part};
use crate::error::Error;
use crate::known::Known;
use crate::list::{Entry, List, What};
use crate::parts::Sender;

/// What keeps files back, besides `.gitignore`.
const IGNORE_FILE: &str = ".musterignore";
/// What is of no use elsewhere, or made again there.
const NEVER: [&str; 5] =
    [".git", "__pycache__", ".ipynb_checkpoints", ".pytest_cache", ".mypy_cache"];
/// What lies in a virtual environment, which works on its own machine only.
const ENVIRONMENT: &str = "pyvenv.cfg";
/// Threads that hash.
const THREADS: usize = 4;

/// How much a folder may have.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Bytes of all files.
    pub bytes: u64,
    /// Files, directories and links.
    pub entries: usize,
}

/// A folder that was read.
#[derive(Debug)]
pub struct Scan {
    /// The folder's name.
    pub digest: Digest,
    /// The part that is its list.
    pub list: Arc<[u8]>,
    /// How many bytes its files have.
    pub bytes: u64,
    /// How many files it has.
    pub files: usize,
    /// What stays behind.
    pub left_out: Vec<String>,
    /// Links that lead out of the folder. They are sent as they are.
    pub links_out: Vec<String>,
    /// Where each part is.
    places: HashMap<Digest, Place>,
}

/// Where a part was read.
#[derive(Debug)]
struct Place {
    path: PathBuf,
    part: Part,
}

/// A file that is to be hashed.
struct File {
    path: PathBuf,
    found: Metadata,
}

impl Scan {
    /// Reads a folder. `notes`: a file that remembers the digests until the next time.
    ///
    /// # Errors
    /// When a file cannot be read, or there is too much.
    pub fn read(root: &Path, notes: &Path, limits: Limits) -> Result<Self, Error> {
        let since = SystemTime::now();
        let walked = Walked::new(root, limits)?;
        let Walked { mut entries, files, bytes, left_out, links_out } = walked;
        let known = Known::read(notes);
        let contents = hash(root, &files, &known)?;
        let (mut now, mut places) = (Known::default(), HashMap::new());
        let mut is_new = false;
        let count = files.len();
        for (File { path, found }, content) in files.into_iter().zip(contents) {
            is_new |= known.content(&path, &found).is_none();
            // One that is written right now is hashed again the next time.
            if content.size() == found.len() {
                now.note(&path, &found, since, &content);
            }
            let place = |part| Place { path: root.join(&path), part };
            places.extend(content.parts().map(|part| (part.digest, place(part))));
            let mode = found.permissions().mode() & 0o777;
            entries.push(Entry { path, what: What::File { content, mode } });
        }
        if is_new {
            now.write(notes);
        }
        let list: Arc<[u8]> = List::new(entries)?.encode().into();
        let digest = Digest::of(&list);
        Ok(Self { digest, list, bytes, files: count, left_out, links_out, places })
    }

    /// Sends parts, and tells how many bytes. Blocks. What they are called for was their content when the folder was read: the other side refuses others.
    ///
    /// # Errors
    /// When a file cannot be read any more.
    pub fn send(
        &self,
        parts: &[Digest],
        to: &mpsc::Sender<wire::FolderPart>,
        mut told: impl FnMut(usize),
    ) -> Result<(), Error> {
        for part in parts {
            let mut sender = match self.places.get(part) {
                Some(place) => Sender::new(&place.path, place.part)?,
                None => Sender::of(*part, Arc::clone(&self.list)),
            };
            while let Some(message) = sender.next()? {
                let length = message.data.len();
                if to.blocking_send(message).is_err() {
                    // Why is said by its answer.
                    return Ok(());
                }
                told(length);
            }
        }
        Ok(())
    }

    /// The path in the folder of a file with such a part.
    #[must_use]
    pub fn path(&self, part: Digest) -> Option<&Path> {
        self.places.get(&part).map(|file| &*file.path)
    }
}

/// What was found, before anything is hashed.
struct Walked {
    /// Directories and links.
    entries: Vec<Entry>,
    files: Vec<File>,
    bytes: u64,
    left_out: Vec<String>,
    links_out: Vec<String>,
}

impl Walked {
    fn new(root: &Path, limits: Limits) -> Result<Self, Error> {
        let mut found = Self {
            entries: Vec::new(),
            files: Vec::new(),
            bytes: 0,
            left_out: Vec::new(),
            links_out: Vec::new(),
        };
        let real = fs::canonicalize(root).map_err(Error::io(root))?;
        let mut unread = Vec::new();
        let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
        for entry in walk(root) {
            let entry = match entry {
                Ok(entry) => entry,
                Err(error) => {
                    unread.push(unreadable(&error));
                    continue;
                }
            };
            let Ok(path) = entry.path().strip_prefix(root).map(Path::to_owned) else { continue };
            let Some(kind) = entry.file_type().filter(|_| !path.as_os_str().is_empty()) else {
                continue;
            };
            if kind.is_symlink() {
                let to = fs::read_link(entry.path()).map_err(Error::io(entry.path()))?;
                let parent = path.parent().unwrap_or(Path::new(""));
                let to = match inside(&to, parent, &[root, &real]) {
                    Some(_) if to.is_relative() => to,
                    // Elsewhere the folder has another path.
                    Some(place) => {
                        let up = parent.components().map(|_| "..");
                        up.collect::<PathBuf>().join(place)
                    }
                    None => {
                        found.links_out.push(path.display().to_string());
                        to
                    }
                };
                found.entries.push(Entry { path, what: What::Link(to.into_os_string()) });
            } else if kind.is_dir() {
                found.entries.push(Entry { path, what: What::Directory });
            } else if kind.is_file() {
                // One that has just gone does not belong to the folder any more.
                let Ok(metadata) = entry.metadata() else { continue };
                found.bytes += metadata.size();
                let top = path.components().next().map(|one| PathBuf::from(one.as_os_str()));
                *sizes.entry(top.unwrap_or_default()).or_default() += metadata.size();
                found.files.push(File { path, found: metadata });
            }
            if found.files.len() + found.entries.len() > limits.entries {
                let most = limits.entries;
                return Err(Error::TooLarge(format!(
                    "{} has more than {most} files, too many to send; name what the program does not need in {IGNORE_FILE}",
                    root.display()
                )));
            }
        }
        if !unread.is_empty() {
            return Err(Error::Unreadable(unread));
        }
        if found.bytes > limits.bytes {
            return Err(Error::TooLarge(too_large(root, found.bytes, limits.bytes, sizes)));
        }
        found.left_out = left_out(root, &found);
        Ok(found)
    }
}

/// Where a link in a directory of the folder leads, if it stays in the folder, which has these paths.
fn inside(to: &Path, directory: &Path, roots: &[&Path]) -> Option<PathBuf> {
    let start = match to.is_absolute() {
        true => roots.iter().find_map(|root| to.strip_prefix(root).ok())?.to_owned(),
        false => directory.join(to),
    };
    let mut place = PathBuf::new();
    for part in start.components() {
        match part {
            Component::ParentDir if !place.pop() => return None,
            Component::ParentDir | Component::CurDir => {}
            other => place.push(other),
        }
    }
    Some(place)
}

/// All that is sent, as git would see it; with `.gitignore` also where there is no repository.
fn walk(root: &Path) -> ignore::Walk {
    let mut builder = WalkBuilder::new(root);
    builder.hidden(false).ignore(false).require_git(false).follow_links(false);
    builder.add_custom_ignore_filename(IGNORE_FILE);
    builder.filter_entry(|entry| !is_useless(entry));
    builder.build()
}

fn is_useless(entry: &DirEntry) -> bool {
    let is_directory = entry.file_type().is_some_and(|kind| kind.is_dir());
    let is_named = entry.file_name().to_str().is_some_and(|name| NEVER.contains(&name));
    // Of a worktree, `.git` is a file.
    entry.depth() > 0 && (is_named || is_directory && entry.path().join(ENVIRONMENT).is_file())
}

/// What is there and was not found, apart from what nobody misses. What stands in the folder itself comes first.
fn left_out(root: &Path, found: &Walked) -> Vec<String> {
    let files = found.files.iter().map(|file| &*file.path);
    let sent: HashSet<&Path> = found.entries.iter().map(|one| &*one.path).chain(files).collect();
    let is_directory = |entry: &&Entry| entry.what == What::Directory;
    let directories = found.entries.iter().filter(is_directory).map(|entry| &*entry.path);
    let mut all: Vec<PathBuf> = Vec::new();
    for directory in [Path::new("")].into_iter().chain(directories) {
        let entries = fs::read_dir(root.join(directory)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name());
        let names = names.filter(|name| !NEVER.iter().any(|never| never == name));
        all.extend(names.map(|name| directory.join(name)).filter(|path| !sent.contains(&**path)));
    }
    all.sort_by_key(|path| (path.components().count(), path.clone()));
    all.iter().map(|path| path.display().to_string()).collect()
}

/// What cannot be read, and why.
fn unreadable(error: &ignore::Error) -> String {
    match error {
        ignore::Error::WithPath { path, err } => {
            let why = err.io_error().map_or_else(|| err.to_string(), ToString::to_string);
            format!("{} ({why})", path.display())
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
        "{} has {} MB, and at most {} MB are sent. Most of it: {}. Name what the program does not need in {IGNORE_FILE}, and \
         give it large data as a volume or by download",
        root.display(),
        megabytes(bytes),
        megabytes(limit),
        largest.join(", ")
    )
}

/// What files have, in their order.
fn hash(root: &Path, files: &[File], known: &Known) -> Result<Vec<Content>, Error> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut done = Vec::new();
        while let index = next.fetch_add(1, Ordering::Relaxed)
            && let Some(File { path, found }) = files.get(index)
        {
            let content = match known.content(path, found) {
                Some(content) => Ok(content),
                None => Content::of_file(&root.join(path)),
            };
            done.push((index, content));
        }
        done
    };
    let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS);
    let mut all: Vec<_> = thread::scope(|scope| {
        let others: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
        let mut all = work();
        // A thread that has panicked leaves a gap, which is found below.
        others.into_iter().for_each(|other| all.extend(other.join().unwrap_or_default()));
        all
    });
    all.sort_by_key(|(index, _)| *index);
    let name = |index: usize| files[index].path.display().to_string();
    let failed = all.iter().filter_map(|(index, one)| {
        one.as_ref().err().map(|error| format!("{} ({error})", name(*index)))
    });
    let failed: Vec<String> = failed.collect();
    if !failed.is_empty() {
        return Err(Error::Unreadable(failed));
    }
    assert_eq!(all.len(), files.len(), "every file was hashed");
    Ok(all.into_iter().filter_map(|(_, content)| content.ok()).collect())
}
