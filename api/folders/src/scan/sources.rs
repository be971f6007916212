//! Selects the sources, settings and small tracked files of a project, to record a run in place.

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use ignore::DirEntry;
use muster_blobs::Digest;
use muster_model::matches_any_pattern;
use muster_model::observation::{PROGRAM_EXTENSIONS, SETTINGS_EXTENSIONS, TEXT_EXTENSIONS};

use super::secrets::{REDACTED, file_without_secrets, has_secret_name};
use super::tracked::tracked_files;
use super::{
    Additions, File, IGNORE_FILE, Scan, Walked, filter, left_out, walk_tracked_with, walker,
};
use crate::content::Content;
use crate::digest_cache::DigestCache;
use crate::error::Error;
use crate::list::{Entry, EntryKind, List};

/// With the last two, rootutils and pyprojroot find the root of a project.
const SOURCE_NAMES: [&str; 7] = [
    "Makefile",
    "Dockerfile",
    ".gitignore",
    IGNORE_FILE,
    ".python-version",
    ".project-root",
    ".here",
];
/// Tools fill these with small files that are no sources.
const GENERATED_FOLDERS: &str =
    "checkpoints checkpoint-* step-0* wandb mlruns lightning_logs node_modules site-packages";

const MAX_SOURCE_BYTES: u64 = 1_000_000;
const MAX_TEXT_BYTES: u64 = 100_000;
/// The limit for the other files that git tracks, such as the vocabulary of a tokenizer.
const MAX_TRACKED_BYTES: u64 = 10_000_000;
const MAX_TOTAL_BYTES: u64 = 50_000_000;
const MAX_ENTRIES: usize = 20_000;
/// A folder holds data if this many of its entries include no program and no settings.
const DATA_FOLDER_ENTRIES: usize = 200;

impl Scan {
    /// Scans the sources of a project, and replaces the secrets in them. `cache_file` must not be
    /// that of another kind of scan.
    ///
    /// # Errors
    /// If there are too many.
    pub fn read_sources(root: &Path, cache_file: &Path) -> Result<Self, Error> {
        Self::read_sources_with(root, cache_file, |walked| left_out(root, walked))
    }

    /// Like [`Self::read_sources`], but `find_left_out` lists the excluded paths.
    pub(super) fn read_sources_with(
        root: &Path,
        cache_file: &Path,
        find_left_out: impl FnOnce(&Walked) -> Vec<String>,
    ) -> Result<Self, Error> {
        let since = SystemTime::now();
        let cache = DigestCache::read(cache_file);
        let mut walked = sources(root)?;

        let mut redacted = Vec::new();
        let mut texts = HashMap::new();
        for file in std::mem::take(&mut walked.files) {
            // Only files without secrets get into the cache.
            if cache.content(&file.path, &file.metadata).is_some() {
                walked.files.push(file);
                continue;
            }
            let Ok(bytes) = fs::read(&file.source) else { continue };
            let is_data = !is_source(&file.path, &file.metadata);
            let Ok(text) = String::from_utf8(bytes) else {
                walked.files.extend(is_data.then_some(file));
                continue;
            };
            match file_without_secrets(&file.path, &text, |_| REDACTED.to_owned()) {
                Some(kept) if kept == text => walked.files.push(file),
                // A program would silently train on the replacements.
                Some(_) if is_data => {}
                Some(kept) => {
                    let digest = Digest::of(kept.as_bytes());
                    // A source has one part, unless it has grown since the walk.
                    let Some(content) = Content::new(vec![digest], kept.len() as u64) else {
                        continue;
                    };
                    let mode = file.metadata.permissions().mode() & 0o777;
                    redacted.push(file.path.display().to_string());
                    texts.insert(digest, Arc::from(kept.into_bytes()));
                    let kind = EntryKind::File { content, mode };
                    walked.entries.push(Entry { path: file.path, kind });
                }
                None => {}
            }
        }
        redacted.sort();

        walked.left_out = find_left_out(&walked);
        let scan = Self::of_walked(root, walked, &Additions::default(), &cache, cache_file, since)?;
        Ok(Self { files: scan.files + redacted.len(), redacted, texts, ..scan })
    }

    /// Returns the paths that a snapshot of a project may lack, without walking its data.
    ///
    /// # Errors
    /// If the project has too many files.
    pub fn doubtful_paths(root: &Path) -> Result<Vec<String>, Error> {
        Ok(left_out(root, &walk(root)?))
    }

    /// Calls `visit` with the relative path and the text of each program and configuration file.
    ///
    /// # Errors
    /// If there are too many.
    pub fn visit_sources(root: &Path, mut visit: impl FnMut(&Path, &str)) -> Result<(), Error> {
        for file in sources(root)?.files {
            let is_prose = has_extension(&file.path, &["txt", "md", "lock"]);
            if !is_prose
                && is_source(&file.path, &file.metadata)
                && let Ok(text) = fs::read_to_string(&file.source)
            {
                visit(&file.path, &text);
            }
        }
        Ok(())
    }

    /// Returns a stored folder with these `links`, each a path and its target.
    ///
    /// # Errors
    /// If a path leads out of the folder, or through a file.
    pub fn with_links(list: &List, links: &[(PathBuf, PathBuf)]) -> Result<Self, Error> {
        let mut entries = list.entries().to_vec();
        for (path, target) in links {
            entries.retain(|entry| !entry.path.starts_with(path));
            for parent in path.ancestors().skip(1).filter(|it| !it.as_os_str().is_empty()) {
                if entries.iter().all(|entry| entry.path != parent) {
                    entries.push(Entry { path: parent.to_owned(), kind: EntryKind::Directory });
                }
            }
            let kind = EntryKind::Link(target.into());
            entries.push(Entry { path: path.clone(), kind });
        }

        let list: Arc<[u8]> = List::new(entries)?.encode().into();
        Ok(Self {
            digest: Digest::of(&list),
            list,
            bytes: 0,
            files: 0,
            left_out: Vec::new(),
            links_out: Vec::new(),
            credentials: Vec::new(),
            redacted: Vec::new(),
            locations: HashMap::new(),
            texts: HashMap::new(),
        })
    }
}

/// Finds the sources, and fails if they exceed the limits.
pub(super) fn sources(root: &Path) -> Result<Walked, Error> {
    let mut walked = walk(root)?;
    let mut data =
        Vec::from_iter(walked.files.extract_if(.., |it| !is_source(&it.path, &it.metadata)));
    if walked.files.iter().map(|file| file.metadata.len()).sum::<u64>() > MAX_TOTAL_BYTES {
        return Err(too_large(root, &format!("{} MB of sources", MAX_TOTAL_BYTES / 1_000_000)));
    }

    // They are chosen before the run, because native code reads such files unobserved.
    data.retain(|it| walked.tracked.contains(&it.path) && it.metadata.len() <= MAX_SOURCE_BYTES);
    data.sort_by_cached_key(|it| (it.metadata.len(), it.path.clone()));
    let mut bytes = 0;
    walked.files.extend(data.into_iter().take_while(|file| {
        bytes += file.metadata.len();
        bytes <= MAX_TRACKED_BYTES
    }));
    Ok(walked)
}

/// Finds the files that may be sources. What cannot be read counts as left out.
fn walk(root: &Path) -> Result<Walked, Error> {
    let mut additions = Additions::default();
    let is_allowed = |additions: &Additions| {
        let is_sent = filter(root, additions);
        move |entry: &DirEntry| is_sent(entry) && may_have_sources(entry)
    };
    let mut builder = walker(root, &additions);
    builder.filter_entry(is_allowed(&additions));
    let is_inside = |entry: &DirEntry| entry.depth() > 0;
    let mut entries =
        Vec::from_iter(builder.build().flatten().filter(is_inside).take(MAX_ENTRIES + 1));

    // As in a snapshot, `.gitignore` does not apply to tracked files.
    let seen: HashSet<PathBuf> = entries.iter().map(|entry| entry.path().to_owned()).collect();
    additions.tracked = tracked_files(root);
    let mut walked =
        Walked { tracked: additions.tracked.iter().cloned().collect(), ..Walked::default() };
    additions.tracked.retain(|path| !seen.contains(&root.join(path)));
    let tracked = walk_tracked_with(root, &additions, is_allowed(&additions)).flatten();
    let ignored = tracked.filter(|entry| is_inside(entry) && !seen.contains(entry.path()));
    // Tracked data must not cost the whole record.
    let is_wanted = |entry: &DirEntry| {
        entry.metadata().is_ok_and(|it| !it.is_file() || is_source(entry.path(), &it))
    };
    let (wanted, data): (Vec<_>, Vec<_>) = ignored.partition(is_wanted);
    entries.extend(wanted);
    if entries.len() > MAX_ENTRIES {
        return Err(too_large(root, &format!("{MAX_ENTRIES} files")));
    }

    for entry in entries.into_iter().chain(data).take(MAX_ENTRIES) {
        let Ok(path) = entry.path().strip_prefix(root).map(Path::to_owned) else { continue };
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_symlink() {
            walked.add_link(path, entry.path(), &[root], &additions)?;
            // A repeated run must not write through it.
            if walked.links_out.pop().is_some() {
                walked.entries.pop();
            }
        } else if metadata.is_dir() {
            walked.entries.push(Entry { path, kind: EntryKind::Directory });
        } else if metadata.is_file() {
            walked.files.push(File { path, source: entry.into_path(), metadata });
        }
    }
    Ok(walked)
}

fn too_large(root: &Path, limit: &str) -> Error {
    let root = root.display();
    Error::TooLarge(format!("{root} has more than {limit}; name what is no code in {IGNORE_FILE}"))
}

fn may_have_sources(entry: &DirEntry) -> bool {
    let name = entry.file_name().to_string_lossy();
    if name.starts_with('.') {
        return SOURCE_NAMES.contains(&&*name);
    }
    if has_secret_name(Path::new(&*name)) {
        return false;
    }
    if !entry.file_type().is_some_and(|kind| kind.is_dir()) {
        return true;
    }

    let Ok(entries) = fs::read_dir(entry.path()) else { return false };
    let others = entries.flatten().take_while(|it| !is_code(it.file_name().as_ref()));
    !matches_any_pattern(GENERATED_FOLDERS, &name)
        && others.take(DATA_FOLDER_ENTRIES).count() < DATA_FOLDER_ENTRIES
        || entry.path().join("__init__.py").exists()
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().and_then(|it| it.to_str()).is_some_and(|it| extensions.contains(&it))
}

fn is_code(path: &Path) -> bool {
    has_extension(path, &PROGRAM_EXTENSIONS) || has_extension(path, &SETTINGS_EXTENSIONS)
}

fn is_source(path: &Path, metadata: &Metadata) -> bool {
    if is_code(path) {
        return metadata.len() <= MAX_SOURCE_BYTES;
    }
    let is_script = path.extension().is_none() && metadata.permissions().mode() & 0o100 != 0;
    let is_named = SOURCE_NAMES.iter().any(|name| path.ends_with(name));
    (is_script || is_named || has_extension(path, &TEXT_EXTENSIONS))
        && metadata.len() <= MAX_TEXT_BYTES
}
