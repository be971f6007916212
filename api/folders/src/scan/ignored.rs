//! Adds a project's ignored data to its snapshot, for nodes that share the user's folder.
//!
//! A program that runs in place there reads that data, so one in a private workspace must find it
//! too. A link would let the program overwrite the original, so the data is copied.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use muster_disk::human_size;
use muster_outputs::RESTART_COPIES;

use super::{
    Additions, IGNORE_FILE, Limits, VENV_MARKER, filter, may_hold_credentials, walk_tracked, walker,
};
use crate::error::Error;

/// The most ignored data that is copied.
const IGNORED_LIMITS: Limits = Limits { bytes: 1_000_000_000, entries: 50_000 };
/// How many paths a message names.
const MAX_NAMES_SHOWN: usize = 5;

/// What `.gitignore` leaves out of a folder.
#[derive(Debug, Default)]
struct Ignored {
    paths: Vec<PathBuf>,
    /// The bytes and the number of entries below each outermost ignored path.
    sizes: BTreeMap<PathBuf, (u64, usize)>,
    bytes: u64,
    credentials: Vec<PathBuf>,
}

impl Additions {
    /// Adds what `.gitignore` leaves out of `root`, except credentials. Virtual environments and
    /// the `shared` paths become links to the originals. Returns the messages for the user.
    ///
    /// # Errors
    /// If a shared path is not in the folder, or the ignored data exceeds the limit.
    pub fn add_ignored(&mut self, root: &Path, shared: &[PathBuf]) -> Result<Vec<String>, Error> {
        self.add_ignored_within(root, shared, IGNORED_LIMITS)
    }

    fn add_ignored_within(
        &mut self,
        root: &Path,
        shared: &[PathBuf],
        limits: Limits,
    ) -> Result<Vec<String>, Error> {
        let root = &fs::canonicalize(root).map_err(Error::io(root))?;
        self.is_seen_by_nodes = true;
        for path in shared {
            self.linked.insert(inside(root, path)?);
        }

        let mut messages = Vec::new();
        if !self.linked.is_empty() {
            messages.push(format!("shared: {}; writes reach the originals", names(&self.linked)));
        }

        // The scan reports what cannot be read.
        let entries = walker(root, self).build().chain(walk_tracked(root, self)).flatten();
        let sent: HashSet<PathBuf> = entries.map(ignore::DirEntry::into_path).collect();
        let ignored = Ignored::find(root, self, &sent, limits)?;
        if !ignored.paths.is_empty() {
            messages.push(format!(
                "ignored data is copied too: {} ({}); {IGNORE_FILE} leaves a path out",
                names(ignored.sizes.keys()),
                human_size(ignored.bytes)
            ));
        }
        if !ignored.credentials.is_empty() {
            messages.push(format!(
                "files that may hold secrets are not copied: {}; if the program needs one, use \
                 --secret or --share PATH",
                names(&ignored.credentials)
            ));
        }
        self.tracked.extend(ignored.paths);

        // An environment works only at its own path.
        for directory in sent.iter().filter(|path| !path.is_symlink()) {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                let path = entry.path();
                if !sent.contains(&path) && path.join(VENV_MARKER).is_file() {
                    self.linked.extend(path.strip_prefix(root).map(Path::to_owned));
                }
            }
        }
        Ok(messages)
    }
}

impl Ignored {
    /// Stops at the limit, because a data set may have millions of files.
    fn find(
        root: &Path,
        additions: &Additions,
        sent: &HashSet<PathBuf>,
        limits: Limits,
    ) -> Result<Self, Error> {
        let mut builder = walker(root, additions);
        builder.git_ignore(false).git_global(false).git_exclude(false);
        let is_allowed = filter(root, additions);
        // The copies are ignored too, but are not the project's data.
        builder.filter_entry(move |entry| entry.file_name() != RESTART_COPIES && is_allowed(entry));

        let mut ignored = Self::default();
        for entry in builder.build().flatten().filter(|entry| !sent.contains(entry.path())) {
            let Ok(path) = entry.path().strip_prefix(root) else { continue };
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_file() && may_hold_credentials(path) {
                ignored.credentials.push(path.to_owned());
                continue;
            }

            let unsent = path.ancestors().take_while(|path| !sent.contains(&root.join(path)));
            let outermost = unsent.last().unwrap_or(path);
            let bytes = if metadata.is_file() { metadata.len() } else { 0 };
            let size = ignored.sizes.entry(outermost.to_owned()).or_default();
            *size = (size.0 + bytes, size.1 + 1);
            ignored.bytes += bytes;
            ignored.paths.push(path.to_owned());
            if ignored.bytes > limits.bytes || ignored.paths.len() > limits.entries {
                return Err(ignored.too_large(root, limits));
            }
        }
        Ok(ignored)
    }

    fn too_large(&self, root: &Path, limits: Limits) -> Error {
        let is_by_bytes = self.bytes > limits.bytes;
        let weight = |size: &(u64, usize)| if is_by_bytes { size.0 } else { size.1 as u64 };
        let largest = self.sizes.iter().max_by_key(|(_, size)| weight(size));
        let largest = largest.map_or(root, |(path, _)| path).display();
        Error::TooLarge(format!(
            "the ignored data in {} is too large to copy into a private workspace (over {} or {} \
             files), above all {largest}; add `--share {largest}` to let the program read and \
             write it in place, or name it in {IGNORE_FILE} if the program does not need it",
            root.display(),
            human_size(limits.bytes),
            limits.entries
        ))
    }
}

/// Returns a path that exists in the folder, relative to the folder.
fn inside(root: &Path, path: &Path) -> Result<PathBuf, Error> {
    let parts = path.strip_prefix(root).unwrap_or(path).components();
    let relative: PathBuf = parts.filter(|part| *part != Component::CurDir).collect();
    let is_inside = relative.components().all(|part| matches!(part, Component::Normal(_)));
    let is_behind_link = relative.ancestors().skip(1).any(|path| root.join(path).is_symlink());
    if !is_inside || is_behind_link || relative.as_os_str().is_empty() {
        return Err(Error::NotInFolder { path: path.to_owned(), folder: root.to_owned() });
    }

    let original = root.join(&relative);
    fs::symlink_metadata(&original).map_err(Error::io(&original))?;
    Ok(relative)
}

fn names<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> String {
    let mut names: Vec<String> = paths.into_iter().map(|path| path.display().to_string()).collect();
    names.sort();
    let more = names.len().saturating_sub(MAX_NAMES_SHOWN);
    names.truncate(MAX_NAMES_SHOWN);
    let names = names.join(", ");
    if more == 0 { names } else { format!("{names} and {more} more") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EntryKind, List, Scan};

    const LIMITS: Limits = Limits { bytes: 100, entries: 100 };

    fn project() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (path, text) in [
            (".gitignore", "data\n.env\n.venv\n"),
            (".musterignore", "notes\n"),
            (".env", "TOKEN=1"),
            (".venv/pyvenv.cfg", ""),
            (".muster-saved/.gitignore", "*"),
            (".muster-saved/train-1/before-2/model", "1"),
            ("notes", ""),
            ("data/small/rows", "1"),
        ] {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        folder
    }

    fn snapshot(root: &Path, shared: &[PathBuf]) -> Result<List, Error> {
        let mut additions = Additions::default();
        additions.add_ignored_within(root, shared, LIMITS)?;
        let cache = tempfile::tempdir().unwrap();
        let scan = Scan::read_with(root, &additions, &cache.path().join("cache"), LIMITS)?;
        List::decode(&scan.list)
    }

    #[test]
    fn ignored_data_is_copied_without_secrets_and_environments_are_linked() {
        let folder = project();
        let list = snapshot(folder.path(), &[]).unwrap();

        let kind = |path: &str| list.get(Path::new(path));
        assert!(matches!(kind("data/small/rows"), Some(EntryKind::File { .. })));
        assert!(matches!(kind(".venv"), Some(EntryKind::Link(_))));
        assert_eq!(
            [kind(".env"), kind("notes"), kind(".muster-saved/train-1")],
            [None, None, None]
        );
    }

    #[test]
    fn the_copies_from_before_a_restart_are_not_reported_as_left_out() {
        let paths = crate::scan::Scan::doubtful_paths(project().path()).unwrap();
        assert!(paths.iter().any(|path| path == ".env"), "{paths:?}");
        assert!(!paths.iter().any(|path| path.contains(RESTART_COPIES)), "{paths:?}");
    }

    #[test]
    fn data_beyond_the_limit_must_be_shared_on_purpose() {
        let folder = project();
        let root = folder.path().canonicalize().unwrap();
        fs::write(root.join("data/large"), [0; 101]).unwrap();
        let error = snapshot(&root, &[]).unwrap_err().to_string();
        assert!(error.contains("--share data"), "{error}");

        for shared in ["./data/", "data/large"] {
            let list = snapshot(&root, &[shared.into(), "data/large".into()]).unwrap();
            let path = inside(&root, Path::new(shared)).unwrap();
            assert_eq!(list.get(&path), Some(&EntryKind::Link(root.join(&path).into())));
        }
        for outside in [".", "..", "/etc", "missing"] {
            assert!(snapshot(&root, &["data".into(), outside.into()]).is_err(), "{outside}");
        }
    }
}
