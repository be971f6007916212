//! Replacing a file so that readers see either the old or the new contents.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use uuid::Uuid;

/// Whether a write must survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory are flushed to disk before the call returns.
    Synced,
    /// Nothing is flushed, so the file may be empty after a power failure. Readers must treat that
    /// as a missing file.
    Buffered,
}

/// Creates or replaces a file atomically.
///
/// # Errors
/// When the file cannot be written. The previous contents are kept.
pub fn write_atomic(path: &Path, contents: &[u8], durability: Durability) -> io::Result<()> {
    replace(path, contents, durability, None)
}

/// Like [`write_atomic`], but only the owner can read the file.
///
/// # Errors
/// When the file cannot be written. The previous contents are kept.
pub fn write_atomic_private(
    path: &Path,
    contents: &[u8],
    durability: Durability,
) -> io::Result<()> {
    replace(path, contents, durability, Some(0o600))
}

/// Like [`write_atomic`], but everybody who can reach the file can read it, under any umask.
///
/// # Errors
/// When the file cannot be written. The previous contents are kept.
pub fn write_atomic_readable(
    path: &Path,
    contents: &[u8],
    durability: Durability,
) -> io::Result<()> {
    replace(path, contents, durability, Some(0o644))
}

fn replace(
    path: &Path,
    contents: &[u8],
    durability: Durability,
    mode: Option<u32>,
) -> io::Result<()> {
    // A unique name, because several processes may write the same file at once.
    let temporary = path.with_file_name(format!(".{}.new", Uuid::new_v4().simple()));
    let write = || {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode.unwrap_or(0o666))
            .open(&temporary)?;
        if let Some(mode) = mode
            && file.metadata()?.permissions().mode() & mode != mode
        {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(contents)?;
        if durability == Durability::Synced {
            file.sync_all()?;
        }
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    if durability == Durability::Synced {
        sync_parent(path)?;
    }
    Ok(())
}

/// Makes the name of a file durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_replaces_contents_and_mode_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        write_atomic(&path, b"old", Durability::Buffered).unwrap();
        write_atomic_private(&path, b"new", Durability::Synced).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        let occupied = directory.path().join("directory");
        fs::create_dir(&occupied).unwrap();
        write_atomic(&occupied, b"new", Durability::Buffered).unwrap_err();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
