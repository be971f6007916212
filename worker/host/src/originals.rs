//! The files outside its project that a run has written, and what its repetition finds there.
//!
//! A repetition gets its own directories in place of those that the run has written to. They have
//! only the entries that existed before the run, so that it neither overwrites later results nor
//! resumes from them.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_model::PodSpec;
use serde::{Deserialize, Serialize};

/// The annotation of a pod that holds its [`Originals`] as JSON.
pub const ANNOTATION: &str = "runs.muster.dev/originals";
/// Each entry of a view takes a mount or a link.
const MAX_ENTRIES: usize = 5000;

/// What a repeated run has done outside its project. All paths are absolute, and have no links.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Originals {
    /// The files that it has written.
    pub files: BTreeSet<PathBuf>,
    /// The directories below which it has written more files than its record names.
    pub trees: BTreeSet<PathBuf>,
    /// The files that it is known to have read.
    pub inputs: BTreeSet<PathBuf>,
    /// The paths at which the repetition writes to the originals.
    pub shared: BTreeSet<PathBuf>,
    /// When it was submitted, in milliseconds since the Unix epoch.
    pub submitted_ms: u64,
    /// When it last wrote one of these files.
    pub written_ms: u64,
}

/// What a repetition finds at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shown {
    /// A directory of its own.
    Own,
    /// The original, which it must not change.
    ReadOnly,
    /// The original, to which the run has not written or which is shared.
    Original,
}

impl Originals {
    /// Returns those of a pod, if it repeats a run that has any.
    ///
    /// # Errors
    /// If the annotation is invalid.
    pub fn of(pod: &PodSpec) -> serde_json::Result<Option<Self>> {
        pod.annotations.get(ANNOTATION).map(|text| serde_json::from_str(text)).transpose()
    }

    /// Returns the written paths that are not shared.
    pub fn protected(&self) -> impl Iterator<Item = &Path> {
        let all = self.files.iter().chain(&self.trees).map(PathBuf::as_path);
        all.filter(|path| !self.is_shared(path))
    }

    /// Whether what a repetition writes to a path is known to stay in its own directories.
    pub fn is_redirected(&self, path: &Path) -> bool {
        let is_near =
            |written: &Path| path.starts_with(written) || path.parent() == written.parent();
        !self.is_shared(path) && self.protected().any(is_near)
    }

    /// Returns the outermost directories that a repetition needs its own versions of.
    pub fn roots(&self) -> Vec<&Path> {
        let mut all = BTreeSet::new();
        for path in self.protected() {
            let directories = path.ancestors().skip(usize::from(self.files.contains(path)));
            // Nothing can be mounted on the root directory.
            let mut directories = directories.filter(|it| it.parent().is_some());
            all.extend(directories.find(|directory| {
                let is_at_top = directory.parent() == Some(Path::new("/"));
                directory.metadata().is_ok_and(|it| is_at_top || !self.has_created(&it))
            }));
        }
        let is_outermost = |path: &&Path| path.ancestors().skip(1).all(|it| !all.contains(it));
        all.iter().copied().filter(is_outermost).collect()
    }

    /// Returns what a repetition finds below a directory, by relative paths, parents first.
    ///
    /// # Errors
    /// If a directory cannot be read, or there are too many entries.
    pub fn view(&self, root: &Path) -> io::Result<Vec<(PathBuf, Shown)>> {
        let mut view = Vec::new();
        let mut pending = vec![PathBuf::new()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let name = directory.join(entry?.file_name());
                let path = root.join(&name);
                let metadata = match path.symlink_metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    found => found?,
                };
                let Some(shown) = self.shown(&path, &metadata) else { continue };
                if view.len() == MAX_ENTRIES {
                    return Err(io::Error::other(format!("it has over {MAX_ENTRIES} entries")));
                }
                pending.extend((shown == Shown::Own).then(|| name.clone()));
                view.push((name, shown));
            }
        }
        Ok(view)
    }

    /// Returns `None` for an entry that the run or a later writer has made.
    fn shown(&self, path: &Path, metadata: &Metadata) -> Option<Shown> {
        let leads_to = |others: &BTreeSet<PathBuf>| others.iter().any(|it| it.starts_with(path));
        let is_needed = leads_to(&self.inputs) || leads_to(&self.shared);
        let is_earlier = |time: io::Result<SystemTime>| time.is_ok_and(|it| it < self.submitted());
        let is_unchanged = is_earlier(metadata.modified());
        // Tools keep their state in hidden entries, above all in a home.
        let is_hidden = path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"."));
        let is_in_tree = self.trees.iter().any(|tree| path.starts_with(tree));

        if self.is_shared(path) {
            Some(Shown::Original)
        } else if self.files.contains(path) {
            None
        } else if self.protected().any(|written| written.starts_with(path))
            || is_in_tree && metadata.is_dir() && !is_unchanged
        {
            let is_made_by_run = !is_needed && self.has_created(metadata);
            (metadata.is_dir() && !is_made_by_run).then_some(Shown::Own)
        } else if is_hidden && !is_in_tree {
            Some(Shown::Original)
        } else if metadata.is_dir() {
            let shown = if is_in_tree { Shown::ReadOnly } else { Shown::Original };
            (is_needed || is_unchanged || is_earlier(metadata.created())).then_some(shown)
        } else {
            (is_needed || is_unchanged).then_some(Shown::ReadOnly)
        }
    }

    fn is_shared(&self, path: &Path) -> bool {
        self.shared.iter().any(|shared| path.starts_with(shared))
    }

    fn submitted(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.submitted_ms)
    }

    /// Whether a directory is known to have been created while the run was writing.
    fn has_created(&self, directory: &Metadata) -> bool {
        let period = self.submitted()..=UNIX_EPOCH + Duration::from_millis(self.written_ms);
        directory.created().is_ok_and(|time| period.contains(&time))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn a_view_has_what_was_there_before_the_run_or_is_needed() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for directory in ["data", "logs", "later"] {
            fs::create_dir(root.join(directory)).unwrap();
        }
        for file in ["old.csv", "edited.csv", "new.pt", "last.pt", "shared.pt", "logs/1", "logs/2"]
        {
            fs::write(root.join(file), "").unwrap();
        }
        for old in ["data", "old.csv", "last.pt", "logs/1"] {
            File::open(root.join(old)).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
        let originals = Originals {
            files: ["last.pt", "logs/2", "shared.pt"].map(|it| root.join(it)).into(),
            inputs: [root.join("edited.csv")].into(),
            shared: [root.join("shared.pt")].into(),
            submitted_ms: 1000,
            written_ms: 2000,
            ..Originals::default()
        };

        assert_eq!(originals.roots(), [root]);
        let mut view = originals.view(root).unwrap();
        view.sort_by(|one, other| one.0.cmp(&other.0));
        let expected = [
            ("data", Shown::Original),
            ("edited.csv", Shown::ReadOnly),
            ("logs", Shown::Own),
            ("logs/1", Shown::ReadOnly),
            ("old.csv", Shown::ReadOnly),
            ("shared.pt", Shown::Original),
        ];
        assert_eq!(view, expected.map(|(path, shown)| (PathBuf::from(path), shown)));
    }
}
