//! Deletes directories without exposing a half-deleted state.
//!
//! A directory is first renamed into the trash, which is atomic, and then deleted there, which can
//! take seconds. The deleting process holds a flock(2) on it, so an unlocked entry in the trash was
//! left by a process that died.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use uuid::Uuid;

/// A directory for files and directories that are being deleted. It must be on the same file system
/// as they are.
#[derive(Debug, Clone)]
pub struct Trash {
    directory: PathBuf,
}

/// A file or directory in the trash that has not been deleted yet.
#[derive(Debug)]
#[must_use = "it stays in the trash until it is deleted"]
pub struct Discarded {
    path: PathBuf,
    _lock: Option<File>,
}

impl Trash {
    /// Creates a handle to the trash in `directory`. The directory is created on first use.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Moves `path` into the trash. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// When it cannot be moved.
    pub fn take(&self, path: &Path) -> io::Result<Option<Discarded>> {
        fs::create_dir_all(&self.directory)?;
        let target = self.directory.join(Uuid::new_v4().simple().to_string());
        let lock = try_lock(path).unwrap_or_default();
        match fs::rename(path, &target) {
            Ok(()) => Ok(Some(Discarded { path: target, _lock: lock })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Moves `path` into the trash, if it exists, and deletes it.
    ///
    /// # Errors
    /// When it cannot be moved.
    pub fn discard(&self, path: &Path) -> io::Result<()> {
        self.take(path)?.into_iter().for_each(Discarded::delete);
        Ok(())
    }

    /// Returns the entries in the trash that no process is deleting.
    pub fn leftovers(&self) -> Vec<Discarded> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let unlocked = entries.filter_map(|entry| {
            let path = entry.path();
            Some(Discarded { _lock: try_lock(&path).ok()?, path })
        });
        unlocked.collect()
    }
}

impl Discarded {
    /// Its path inside the trash.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Deletes it. On failure this logs a warning, and [`Trash::leftovers`] returns it for another
    /// attempt.
    pub fn delete(self) {
        if let Err(error) = crate::remove_tree(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot empty the trash");
        }
    }
}

/// Locks a directory. Returns `None` for anything else, and for a directory that cannot be opened
/// or locked at all.
fn try_lock(path: &Path) -> Result<Option<File>, TryLockError> {
    let Some(file) = is_directory(path).then(|| File::open(path).ok()).flatten() else {
        return Ok(None);
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::Error(_)) => Ok(None),
        Err(locked) => Err(locked),
    }
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn read_only_directories_are_discarded_and_missing_ones_are_ignored() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("x");
        fs::create_dir_all(directory.join("a/b")).unwrap();
        fs::set_permissions(directory.join("a"), fs::Permissions::from_mode(0o500)).unwrap();
        let trash = Trash::new(root.path().join("trash"));
        trash.discard(&directory).unwrap();
        trash.discard(&directory).unwrap();
        assert!(!directory.exists() && trash.leftovers().is_empty());
    }

    #[test]
    fn only_abandoned_deletions_are_leftovers() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("x");
        fs::create_dir(&directory).unwrap();
        let trash = Trash::new(root.path().join("trash"));
        let discarded = trash.take(&directory).unwrap();
        assert!(trash.leftovers().is_empty());
        drop(discarded);
        assert_eq!(trash.leftovers().len(), 1);
    }
}
