//! The places in which a run writes the user's files, and the names that its outputs get.
//!
//! Everything here blocks, and runs with the job's rights.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::{Component, Path, PathBuf};

use muster_disk::{is_daemon_data, shallow_links};
use muster_folders::{has_secret_name, is_home, is_project};
use muster_outputs::Class;

/// How many links of a workspace are followed, each of which takes several system calls.
const MAX_LINKS: usize = 200;
/// A job has directories of its own at these paths, or keeps temporary files in them.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

#[derive(Debug, Clone)]
pub(super) struct Places {
    /// See [`folder_of`].
    pub(super) folder: PathBuf,
    /// The copy of it in which a private run works.
    pub(super) copy: Option<PathBuf>,
    /// The targets of the links that lead out of the workspace, by the paths of those links.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Places {
    /// Looks for the links of the workspace. What a run writes through a link that is too deep to
    /// be found gets an absolute name.
    pub(super) fn find(folder: &Path, copy: Option<&Path>) -> Self {
        let copy = copy.map(resolve);
        let workspace = copy.as_deref().unwrap_or(folder);
        let mut links = BTreeMap::new();
        if is_project(workspace) {
            let found = shallow_links(workspace, is_cache);
            for link in found.iter().take(MAX_LINKS).filter(|link| !is_cache(link)) {
                let target = link.canonicalize().ok().filter(|it| !are_nested(it, workspace));
                links.extend(link.strip_prefix(workspace).ok().map(Path::to_owned).zip(target));
            }
        }
        Self { folder: folder.to_owned(), copy, links }
    }

    /// Returns these places with the links that the run has created.
    pub(super) fn updated(&self) -> Self {
        let mut now = Self::find(&self.folder, self.copy.as_deref());
        for (name, target) in &self.links {
            now.links.entry(name.clone()).or_insert_with(|| target.clone());
        }
        now
    }

    /// Returns the targets of the links.
    pub(super) fn targets(&self) -> impl Iterator<Item = &Path> {
        self.links.values().map(PathBuf::as_path)
    }

    /// Returns the paths below which the run writes by relative paths.
    pub(super) fn roots(&self) -> Vec<PathBuf> {
        let folder = self.copy.is_none().then_some(self.folder.as_path());
        folder.into_iter().chain(self.targets()).map(Path::to_owned).collect()
    }

    /// Like [`Self::roots`], with the folder of a private run, whose absolute paths may be those of
    /// other runs from there.
    pub(super) fn all(&self) -> Vec<PathBuf> {
        [self.folder.as_path()].into_iter().chain(self.targets()).map(Path::to_owned).collect()
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.copy.is_none() && path.starts_with(&self.folder)
            || self.targets().any(|target| path.starts_with(target))
    }

    /// Whether the output of a name is outside the folder, also if a link there leads to it.
    pub(super) fn is_outside(&self, name: &str) -> bool {
        let name = Path::new(name);
        name.is_absolute() || self.links.keys().any(|link| name.starts_with(link))
    }

    /// Whether a path is in the private workspace, or beside it. Those files have a listing of
    /// their own.
    pub(super) fn is_private(&self, path: &Path) -> bool {
        self.copy.as_deref().and_then(Path::parent).is_some_and(|parent| path.starts_with(parent))
    }

    /// Returns the name of a path without links. It is relative if the folder leads there.
    pub(super) fn name_of(&self, path: &Path) -> PathBuf {
        if let Ok(inside) = path.strip_prefix(&self.folder) {
            return inside.to_owned();
        }
        for (name, target) in &self.links {
            // The name of a file must not be a link itself, because it is opened without following.
            if let Ok(inside) = path.strip_prefix(target)
                && target.is_dir()
                && resolve(&self.folder.join(name)) == *target
            {
                return name.iter().chain(inside).collect();
            }
        }
        path.to_owned()
    }

    /// Whether a path without links may be an output. The job chooses the paths in its journal and
    /// its links, so this keeps what is private out of copies that others may read.
    pub(super) fn may_be_output(&self, path: &Path) -> bool {
        let is_of_home = |part: &Path| {
            part.file_name().is_some_and(is_hidden) && part.parent().is_some_and(is_home)
        };
        if let Ok(inside) = path.strip_prefix(&self.folder) {
            let mut parts = path.ancestors().take_while(|part| *part != self.folder);
            return is_output(&self.folder, inside) && !parts.any(is_of_home);
        }
        let is_temporary = |top: &&str| {
            let first: PathBuf = path.iter().take(Path::new(top).iter().count() + 1).collect();
            path.starts_with(top) && !self.folder.starts_with(first)
        };
        if self.is_private(path) || !self.contains(path) && TEMPORARY.iter().any(is_temporary) {
            return false;
        }
        path.ancestors().all(|part| {
            let Some(name) = part.file_name() else { return true };
            let is_excluded = || {
                is_of_tool(name)
                    || has_secret_name(part)
                    || is_cache(part)
                    || is_daemon_data(part, false)
            };
            !(is_of_home(part) || !self.folder.starts_with(part) && is_excluded())
        })
    }
}

/// Returns the directory in which the names of a run's outputs start, without links. That is the
/// one from which it was submitted, or its private `copy` if this node has no other.
pub(super) fn folder_of(submitted: &Path, copy: Option<&Path>) -> io::Result<PathBuf> {
    submitted.canonicalize().or_else(|error| copy.ok_or(error)?.canonicalize())
}

/// Whether a relative path that a run has opened for writing is one of its outputs.
///
/// The hidden files at the top of a folder belong to tools, such as `.env`. Hidden directories
/// count, unless they are git's, caches, Muster's own, or may hold secrets. A search skips them
/// all, because it cannot tell whether the run or a tool has written them.
fn is_output(folder: &Path, path: &Path) -> bool {
    let mut names = path.iter();
    let is_of_tools = names.next().is_some_and(|top| {
        is_hidden(top)
            && (names.next().is_none() || is_of_tool(top) || has_secret_name(top.as_ref()))
    });
    if is_of_tools || path.iter().any(|name| name == "..") {
        return false;
    }
    let mut directories = path.ancestors().skip(1).filter(|it| it.iter().any(is_hidden));
    directories.all(|directory| !is_cache(&folder.join(directory)))
}

fn is_of_tool(name: &OsStr) -> bool {
    name == ".git" || name.as_encoded_bytes().ends_with(b"cache")
}

pub(super) fn is_hidden(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".")
}

/// Whether a directory is an environment, a cache or Muster's own.
fn is_cache(directory: &Path) -> bool {
    let has_entry = |name: &str| directory.join(name).exists();
    Class::of_directory(directory.file_name().unwrap_or_default(), has_entry) >= Class::Internal
}

pub(super) fn are_nested(a: &Path, b: &Path) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

/// Whether any path of one list is nested with one of the other.
pub(super) fn overlap(some: &[PathBuf], others: &[PathBuf]) -> bool {
    some.iter().any(|a| others.iter().any(|b| are_nested(a, b)))
}

/// Returns an absolute path without links, as far as it exists, and without `..`.
pub(super) fn resolve(path: &Path) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let mut real = path.parent().map(resolve).unwrap_or_default();
    match path.components().next_back() {
        Some(Component::ParentDir) => drop(real.pop()),
        last => real.extend(last),
    }
    real
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn hidden_folders_among_the_outputs_count_unless_they_are_caches_or_internal() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("out/.cache/hub")).unwrap();
        fs::write(folder.path().join("out/.cache/hub/CACHEDIR.TAG"), "").unwrap();
        for (path, expected) in [
            ("out/.hydra/config.yaml", true),
            ("out/.run/step-00000001-g1/weights", true),
            ("out/.cache/hub/download/model.lock", false),
            ("out/.staging-step-00000001-g1/weights", false),
            (".checkpoints/best.pt", true),
            (".env", false),
            (".cache/rows", false),
            (".git/index", false),
            ("out/../../other", false),
        ] {
            assert_eq!(is_output(folder.path(), Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn the_links_in_a_data_directory_are_not_those_of_the_project_that_contains_it() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        for directory in ["project/data/agent/replicas", "disk", "other"] {
            fs::create_dir_all(top.join(directory)).unwrap();
        }
        fs::write(top.join("project/data").join(muster_disk::DATA_MARKER), "").unwrap();
        symlink(top.join("disk"), top.join("project/data/own")).unwrap();
        symlink(top.join("other"), top.join("project/data/agent/replicas/link")).unwrap();

        let places = Places::find(&top.join("project"), None);
        assert_eq!(Vec::from_iter(places.targets()), [top.join("disk")]);
    }

    #[test]
    fn files_outside_are_named_by_their_links_and_secrets_and_caches_are_no_outputs() {
        let top = tempfile::tempdir().unwrap();
        let top = top.path().canonicalize().unwrap();
        for directory in ["project/runs", "disk", "venv"] {
            fs::create_dir_all(top.join(directory)).unwrap();
        }
        fs::write(top.join("venv/pyvenv.cfg"), "").unwrap();
        symlink("../../disk", top.join("project/runs/out")).unwrap();
        let places = Places::find(&top.join("project"), None);

        assert_eq!(places.name_of(&top.join("disk/a/best.pt")), Path::new("runs/out/a/best.pt"));
        assert_eq!(places.name_of(&top.join("best.pt")), top.join("best.pt"));
        for (path, expected) in [
            ("disk/.hydra/config.yaml", true),
            ("models/best.pt", true),
            ("disk/credentials.json", false),
            ("secrets/database", false),
            (".env", false),
            (".git/index", false),
            ("hf_cache/weights", false),
            ("venv/bin/tool", false),
            ("/tmp/elsewhere/best.pt", false),
        ] {
            assert_eq!(places.may_be_output(&top.join(path)), expected, "{path}");
        }
        let home = std::env::home_dir().unwrap().canonicalize().unwrap();
        let above_home = Places { folder: "/".into(), copy: None, links: BTreeMap::new() };
        for places in [places, above_home] {
            assert!(!places.may_be_output(&home.join(".config/tool/settings")));
        }
    }
}
