//! Small files that a daemon must write at its start, even on a full disk.
//!
//! Space that is freed for a write can be taken by any other process first. So each file has a
//! hidden spare whose blocks are already allocated, and which is overwritten in place.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::atomic::{Durability, sync_parent, write_atomic_private};
use crate::rename::try_exchange;

/// One block of most file systems, which even the shortest file occupies.
const SPARE_BYTES: usize = 4096;

/// Like [`write_atomic_private`], but once it has succeeded, contents of up to 4 KiB can be written
/// to the same path when the disk is full. Only one process may write to the path.
///
/// # Errors
/// When the file cannot be written. The previous contents are kept.
pub fn write_reserved(path: &Path, contents: &[u8], durability: Durability) -> io::Result<()> {
    match write_atomic_private(path, contents, durability) {
        Ok(()) => {
            // The next write tries again.
            let _ = create_spare(&sibling(path, "spare"));
            Ok(())
        }
        Err(full) if matches!(full.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            write_through_spare(path, contents).map_err(|_| full)
        }
        Err(error) => Err(error),
    }
}

/// Removes a file of [`write_reserved`] from its path, and keeps its space for the next write.
///
/// # Errors
/// When it does not exist or cannot be removed.
pub fn remove_reserved(path: &Path) -> io::Result<()> {
    fs::rename(path, sibling(path, "removed")).or_else(|_| fs::remove_file(path))
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.with_file_name(format!(".{name}.{suffix}"))
}

fn create_spare(spare: &Path) -> io::Result<()> {
    if fs::metadata(spare).is_ok_and(|found| found.len() > 0) {
        return Ok(());
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    options.open(spare)?.write_all(&[0; SPARE_BYTES])
}

fn write_through_spare(path: &Path, contents: &[u8]) -> io::Result<()> {
    let exists = path.exists();
    let removed = sibling(path, "removed");
    let spare = if !exists && removed.exists() { removed } else { sibling(path, "spare") };

    // Truncating first would give up the blocks.
    let mut file = File::options().write(true).open(&spare)?;
    file.write_all(contents)?;
    file.set_len(contents.len() as u64)?;
    file.sync_all()?;

    // After an exchange, the old file is the next spare.
    if !exists || !try_exchange(&spare, path)? {
        fs::rename(&spare, path)?;
    }
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn writes_through_the_spare_reuse_the_same_two_private_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let files = || -> BTreeSet<(u64, u32)> {
            let entries = fs::read_dir(directory.path()).unwrap();
            let found = entries.map(|entry| entry.unwrap().metadata().unwrap());
            found.map(|found| (found.ino(), found.mode() & 0o077)).collect()
        };
        write_reserved(&path, b"first", Durability::Buffered).unwrap();
        let before = files();
        assert_eq!(before.iter().map(|(_, others)| *others).collect::<Vec<_>>(), [0, 0]);

        for contents in ["a longer text", "short", "3"] {
            remove_reserved(&path).unwrap();
            assert!(!path.exists());
            for _ in 0..2 {
                write_through_spare(&path, contents.as_bytes()).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), contents);
            }
        }
        assert_eq!(files(), before);
    }
}
