//! Resolves a mount point, or determines which part of its path is missing.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::failure::Failure;

/// A mount point that does not exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Missing {
    /// The innermost existing directory, without links.
    pub(super) parent: PathBuf,
    /// The missing components below `parent`. Never empty.
    rest: PathBuf,
}

impl Missing {
    /// The whole path.
    pub(super) fn path(&self) -> PathBuf {
        self.parent.join(&self.rest)
    }

    /// Creates the mount point as a directory or an empty file. Calls `on_created` for each new
    /// directory.
    pub(super) fn create(
        &self,
        directory: bool,
        mut on_created: impl FnMut(&Path),
    ) -> io::Result<PathBuf> {
        let mut path = self.parent.clone();
        let count = self.rest.components().count();
        for (index, part) in self.rest.components().enumerate() {
            path.push(part);
            if index + 1 < count || directory {
                fs::create_dir(&path)?;
                on_created(&path);
            } else {
                fs::File::create(&path)?;
            }
        }
        Ok(path)
    }
}

/// Looks for a mount point. Links are followed.
pub(super) fn find(path: &Path, directory: bool) -> Result<Result<PathBuf, Missing>, Failure> {
    let plain =
        path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    if !path.is_absolute() || !plain || path.parent().is_none() {
        return Err(Failure::permanent(
            "the path must be absolute, must not be / itself, and must not contain '..'",
        ));
    }

    for ancestor in path.ancestors() {
        let real = match fs::canonicalize(ancestor) {
            Ok(real) => real,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if fs::symlink_metadata(ancestor).is_ok() {
                    return Err(Failure::permanent(format!(
                        "{} is a link to something that does not exist",
                        ancestor.display()
                    )));
                }
                continue;
            }
            Err(error) => {
                return Err(Failure::permanent(format!("{}: {error}", ancestor.display())));
            }
        };

        let rest = path.strip_prefix(ancestor).unwrap_or(Path::new(""));
        let is_directory = real.is_dir();
        if rest.as_os_str().is_empty() {
            return match (is_directory, directory) {
                (true, true) | (false, false) => Ok(Ok(real)),
                (true, false) => {
                    Err(Failure::permanent("the volume is a file and there is a directory"))
                }
                (false, true) => {
                    Err(Failure::permanent("the volume is a directory and there is a file"))
                }
            };
        }

        if !is_directory {
            return Err(Failure::permanent(format!("{} is not a directory", real.display())));
        }
        return Ok(Err(Missing { parent: real, rest: rest.to_owned() }));
    }

    Err(Failure::transient("the root directory cannot be read"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_innermost_directory_is_found_through_links() {
        let folder = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(folder.path()).unwrap();
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::write(root.join("file"), "").unwrap();
        symlink("a", root.join("link")).unwrap();
        symlink("nowhere", root.join("dangling")).unwrap();
        let missing = |parent: &str, rest: &str| {
            Err(Missing { parent: root.join(parent), rest: rest.into() })
        };

        assert_eq!(find(&root.join("a/b"), true), Ok(Ok(root.join("a/b"))));
        assert_eq!(find(&root.join("link/b"), true), Ok(Ok(root.join("a/b"))));
        assert_eq!(find(&root.join("file"), false), Ok(Ok(root.join("file"))));
        assert_eq!(find(&root.join("link/c/d"), true), Ok(missing("a", "c/d")));
        assert!(find(&root.join("file"), true).is_err());
        assert!(find(&root.join("a"), false).is_err());
        assert!(find(&root.join("file/x"), true).is_err());
        assert!(find(&root.join("dangling/x"), true).is_err());
        for bad in ["relative", "/", "/a/../b"] {
            assert!(find(Path::new(bad), true).is_err(), "{bad}");
        }

        let gap = Missing { parent: root.join("a"), rest: "c/d".into() };
        let mut created = Vec::new();
        gap.create(true, |path| created.push(path.to_owned())).unwrap();
        assert_eq!(created, [root.join("a/c"), root.join("a/c/d")]);
    }
}
