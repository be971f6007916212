//! Files with secrets: written atomically, and readable by their owner only.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use muster_disk::{Durability, write_atomic_private, write_reserved};
use thiserror::Error;

/// The maximum size of a file with a secret. Keys and tokens are much smaller.
pub(crate) const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why a file cannot be used.
#[derive(Debug, Error)]
pub enum Error {
    /// An I/O error.
    #[error("{path}: {source}")]
    Io {
        /// The path of the file.
        path: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Other users can access the file.
    #[error(
        "{path} can be read by others (mode {mode:03o}), so its secret may be known: create a new \
         one, or, if nobody else has access to this machine, run chmod 600 {path}"
    )]
    ReadableByOthers {
        /// The path of the file.
        path: String,
        /// The file's permission bits.
        mode: u32,
    },
    /// The file belongs to another user.
    #[error(
        "{path} belongs to another user (uid {uid}), who knows what is in it: use a file that you \
         own"
    )]
    ForeignOwner {
        /// The path of the file.
        path: String,
        /// The user ID of its owner.
        uid: u32,
    },
    /// The file is too large.
    #[error("{path} is too large to be a key or a token")]
    TooLarge {
        /// The path of the file.
        path: String,
    },
    /// The file is not valid UTF-8.
    #[error("{path} is not a text file")]
    Text {
        /// The path of the file.
        path: String,
    },
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Error + '_ {
    |source| Error::Io { path: path.display().to_string(), source }
}

/// Whether the file exists.
pub fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// Reads a file with a secret. Refuses files that others can read or own.
pub fn read_private(path: &Path) -> Result<String, Error> {
    let path_text = || path.display().to_string();
    // Symbolic links are allowed, as in mounted Secrets and a shell's <(...): the opened file is
    // checked, not its path.
    let mut file = OpenOptions::new().read(true).open(path).map_err(failed(path))?;
    let metadata = file.metadata().map_err(failed(path))?;
    let own_uid = rustix::process::geteuid().as_raw();
    if metadata.uid() != own_uid && metadata.uid() != 0 {
        return Err(Error::ForeignOwner { path: path_text(), uid: metadata.uid() });
    }
    // The permissions of a pipe, such as a shell's <(...), mean nothing.
    let mode = metadata.permissions().mode() & 0o777;
    if metadata.is_file() && mode & 0o077 != 0 {
        return Err(Error::ReadableByOthers { path: path_text(), mode });
    }
    let mut text = Vec::new();
    (&mut file).take(MAX_FILE_BYTES + 1).read_to_end(&mut text).map_err(failed(path))?;
    if text.len() as u64 > MAX_FILE_BYTES {
        return Err(Error::TooLarge { path: path_text() });
    }
    String::from_utf8(text).map_err(|_| Error::Text { path: path_text() })
}

/// Replaces a file atomically, readable by its owner only. Creates its folder if necessary.
///
/// # Errors
/// If it cannot be written.
pub fn write_private(path: &Path, content: &str) -> Result<(), Error> {
    create_folder_of(path)?;
    write_atomic_private(path, content.as_bytes(), Durability::Synced).map_err(failed(path))
}

/// Like [`write_private`], for a file that is renewed and must not depend on free space.
pub(crate) fn write_renewable(path: &Path, content: &str) -> Result<(), Error> {
    create_folder_of(path)?;
    write_reserved(path, content.as_bytes(), Durability::Synced).map_err(failed(path))
}

fn create_folder_of(path: &Path) -> Result<(), Error> {
    let folder = path.parent().unwrap_or(Path::new("."));
    muster_disk::create_private_dir(folder).map_err(failed(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_written_for_their_owner_and_refused_if_others_can_read_them() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trust/key.pem");
        write_private(&path, "one").unwrap();
        write_private(&path, "two").unwrap();
        assert_eq!(read_private(&path).unwrap(), "two");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        for open in [0o640, 0o604, 0o660] {
            fs::set_permissions(&path, fs::Permissions::from_mode(open)).unwrap();
            assert!(
                matches!(read_private(&path), Err(Error::ReadableByOthers { mode, .. }) if mode == open)
            );
        }
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(matches!(read_private(&link), Err(Error::ReadableByOthers { .. })));
        fs::write(&path, vec![b'x'; (MAX_FILE_BYTES + 1) as usize]).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert!(matches!(read_private(&path), Err(Error::TooLarge { .. })));
    }
}
