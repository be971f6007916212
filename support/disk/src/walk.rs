//! Walks a tree that a job or a user controls, without recursion.

use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::CWD;

use crate::descriptor::{descriptor_path, open_directory};
use crate::read::{entries, metadata_optional, unreadable};

const MAX_DEPTH: usize = 128;
/// Of the 4,096 bytes of a path, this leaves room for one more name and for the root of a copy.
const MAX_PATH_BYTES: usize = 3000;

/// Whether the directory with this path in a tree is too deep to be entered.
pub fn is_too_deep(relative: &Path) -> bool {
    relative.as_os_str().len() > MAX_PATH_BYTES || relative.iter().nth(MAX_DEPTH).is_some()
}

/// Returns the error for a directory that [is too deep](is_too_deep).
pub fn too_deep(path: &Path) -> io::Error {
    let start: String = path.to_string_lossy().chars().take(200).collect();
    let message = format!(
        "{start}... is more than {MAX_DEPTH} folders or {MAX_PATH_BYTES} bytes deep; move or remove it"
    );
    io::Error::new(io::ErrorKind::InvalidFilename, message)
}

/// Visits `root` and everything below it, each directory before its entries. Follows no link.
///
/// An entry that vanishes is left out. What is unreadable or [too deep](is_too_deep) gives one
/// error, after which the walk goes on.
///
/// It uses paths, so a program that changes the tree meanwhile can lead it elsewhere. Walk such a
/// tree with that program's rights, or with [`walk_beneath`], before you change or reveal anything.
pub fn walk(root: &Path) -> Walk {
    Walk::new(Step::Visit { path: root.to_owned(), relative: PathBuf::new() })
}

/// Like [`walk`], but leaves out `directory` itself, which may be a link or missing.
pub fn walk_inside(directory: &Path) -> Walk {
    Walk::new(Step::Enter { path: directory.to_owned(), relative: PathBuf::new() })
}

/// Like [`walk`], but it opens each directory from its parent, so that no program can lead it out
/// of `directory`. An entry that vanishes is an error, because it may only have been renamed.
///
/// The path of an entry leads through the descriptor of its parent. It is valid until the next
/// entry is taken, and only its last component can have become a link.
pub fn walk_beneath(directory: File) -> Walk {
    let path = descriptor_path(&directory).join(".");
    Walk {
        pending: vec![(Step::Visit { path, relative: PathBuf::new() }, Some(Arc::new(directory)))],
        parent: None,
        is_entered: |_| true,
    }
}

/// Creates the directories of a tree at `to`, and calls `copy` with each other entry and its new
/// path. Returns the new directories, the outer ones first, with the modes of their originals.
///
/// # Errors
/// At the first entry that cannot be read or copied.
pub fn copy_tree(
    from: &Path,
    to: &Path,
    copy: impl Fn(&WalkEntry, &Path) -> io::Result<()>,
) -> io::Result<Vec<(PathBuf, Permissions)>> {
    let mut directories = Vec::new();
    for entry in walk(from) {
        let entry = entry?;
        let target = entry.under(to);
        if entry.metadata.is_dir() {
            fs::create_dir(&target)?;
            directories.push((target, entry.metadata.permissions()));
        } else {
            copy(&entry, &target)?;
        }
    }
    Ok(directories)
}

/// The iterator of [`walk`].
#[derive(Debug)]
pub struct Walk {
    /// In [`walk_beneath`], each step holds the directory that its path leads through.
    pending: Vec<(Step, Option<Arc<File>>)>,
    /// That of the current step.
    parent: Option<Arc<File>>,
    is_entered: fn(&Path) -> bool,
}

#[derive(Debug)]
enum Step {
    Visit { path: PathBuf, relative: PathBuf },
    Enter { path: PathBuf, relative: PathBuf },
}

/// A directory, file or link that a walk has found.
#[derive(Debug)]
pub struct WalkEntry {
    pub path: PathBuf,
    /// Its path in the tree, which is empty for the root.
    pub relative: PathBuf,
    pub metadata: Metadata,
}

impl WalkEntry {
    /// Returns its path in a copy of the tree at `root`.
    pub fn under(&self, root: &Path) -> PathBuf {
        // `join` would add a slash to the root, which may be a file.
        root.iter().chain(&self.relative).collect()
    }
}

impl Walk {
    fn new(first: Step) -> Self {
        Self { pending: vec![(first, None)], parent: None, is_entered: |_| true }
    }

    /// Lists only the directories whose paths in the tree pass a test. It still visits the others.
    #[must_use]
    pub fn enter_if(self, is_entered: fn(&Path) -> bool) -> Self {
        Self { is_entered, ..self }
    }

    fn take_step(&mut self, step: Step) -> io::Result<Option<WalkEntry>> {
        match step {
            Step::Visit { path, relative } => {
                let metadata = if self.parent.is_some() {
                    Some(
                        fs::symlink_metadata(&path)
                            .map_err(|error| unreadable(&relative, error))?,
                    )
                } else if relative.as_os_str().is_empty() {
                    Some(fs::symlink_metadata(&path).map_err(|error| unreadable(&path, error))?)
                } else {
                    metadata_optional(&path)?
                };
                if metadata.as_ref().is_some_and(Metadata::is_dir) && (self.is_entered)(&relative) {
                    let step = Step::Enter { path: path.clone(), relative: relative.clone() };
                    self.pending.push((step, self.parent.clone()));
                }
                Ok(metadata.map(|metadata| WalkEntry { path, relative, metadata }))
            }
            Step::Enter { path, relative } if is_too_deep(&relative) => {
                Err(too_deep(if self.parent.is_some() { &relative } else { &path }))
            }
            Step::Enter { mut path, relative } => {
                let mut parent = None;
                if self.parent.is_some() {
                    let directory = open_directory(CWD, &path);
                    let directory = directory.map_err(|error| unreadable(&relative, error))?;
                    path = descriptor_path(&directory);
                    parent = Some(Arc::new(directory));
                }
                for entry in entries(&path)? {
                    let relative = relative.join(entry.file_name());
                    self.pending
                        .push((Step::Visit { path: entry.path(), relative }, parent.clone()));
                }
                Ok(None)
            }
        }
    }
}

impl Iterator for Walk {
    type Item = io::Result<WalkEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let step;
            (step, self.parent) = self.pending.pop()?;
            if let Some(found) = self.take_step(step).transpose() {
                return Some(found);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rustix::fs::{Mode, OFlags, mkdirat, open, openat};

    use super::*;

    /// Creates `depth` directories inside each other, however long their path gets.
    pub(crate) fn nest(root: &Path, name: &str, depth: usize) {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut directory = open(root, flags, Mode::empty()).unwrap();
        for _ in 0..depth {
            mkdirat(&directory, name, Mode::RWXU).unwrap();
            directory = openat(&directory, name, flags, Mode::empty()).unwrap();
        }
    }

    #[test]
    fn a_directory_comes_before_its_entries_and_no_link_is_followed() {
        let root = tempfile::tempdir().unwrap();
        let link = root.path().join("a/b/link");
        nest(root.path(), "a", 1);
        nest(&root.path().join("a"), "b", 1);
        std::os::unix::fs::symlink(root.path(), &link).unwrap();

        let copies = |root: &Path| -> Vec<String> {
            walk(root).map(|it| it.unwrap().under("to".as_ref()).display().to_string()).collect()
        };
        assert_eq!(copies(root.path()), ["to", "to/a", "to/a/b", "to/a/b/link"]);
        assert_eq!(copies(&link), ["to"]);
        assert!(walk(&root.path().join("missing")).next().unwrap().is_err());
    }

    #[test]
    fn a_walk_inside_follows_only_its_root_and_enters_only_the_chosen_directories() {
        let root = tempfile::tempdir().unwrap();
        nest(root.path(), "a", 4);
        let link = root.path().join("link");
        std::os::unix::fs::symlink("a", &link).unwrap();
        std::os::unix::fs::symlink("..", link.join("up")).unwrap();

        let found = walk_inside(&link).enter_if(|path| path != Path::new("a/a"));
        let mut found = Vec::from_iter(found.map(|entry| entry.unwrap().relative));
        found.sort();
        assert_eq!(found, ["a", "a/a", "up"].map(PathBuf::from));
        assert_eq!(walk_inside(&root.path().join("missing")).count(), 0);
    }

    #[test]
    fn a_walk_beneath_does_not_enter_a_directory_that_has_become_a_link() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("tree/a")).unwrap();
        fs::create_dir_all(path("outside/other")).unwrap();

        let mut found = walk_beneath(File::open(path("tree")).unwrap());
        assert_eq!(found.nth(1).unwrap().unwrap().relative, Path::new("a"));
        fs::remove_dir(path("tree/a")).unwrap();
        std::os::unix::fs::symlink(path("outside"), path("tree/a")).unwrap();

        assert_eq!(found.next().unwrap().unwrap_err().kind(), io::ErrorKind::NotADirectory);
        assert!(found.next().is_none());
    }

    #[test]
    fn a_path_that_is_too_deep_or_too_long_costs_only_itself() {
        let root = tempfile::tempdir().unwrap();
        nest(root.path(), "d", 300);
        nest(root.path(), &"l".repeat(255), 20);
        fs::write(root.path().join("d/model"), "").unwrap();

        let (found, errors): (Vec<_>, Vec<_>) = walk(root.path()).partition(Result::is_ok);
        assert!(found.iter().flatten().any(|entry| entry.relative == Path::new("d/model")));
        assert_eq!(errors.len(), 2);
        for error in errors {
            assert!(error.unwrap_err().to_string().contains("more than 128 folders or 3000 bytes"));
        }
    }
}
