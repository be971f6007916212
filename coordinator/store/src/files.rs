//! File operations that durability depends on.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::error::Error;

/// Zeros are written in pieces of this size.
const ZERO_CHUNK_BYTES: usize = 1 << 20;

/// Makes creations, renames and removals in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::sync(dir))
}

/// Creates a directory durably.
pub(crate) fn make_dir(dir: &Path) -> Result<(), Error> {
    if dir.is_dir() {
        return Ok(());
    }
    // New parent directories must be durable too.
    if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        make_dir(parent)?;
    }
    match fs::create_dir(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(Error::io("create directory", dir)(error));
        }
        _ => {}
    }
    sync_dir(dir)?;
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => sync_dir(Path::new(".")),
    }
}

/// Creates a file filled with zeros on disk, so that later writes change no metadata and need no
/// space. The file is removed on failure.
pub(crate) fn create_zeroed(path: &Path, length: u64) -> io::Result<File> {
    let fill = || {
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        write_zeros(&mut file, length)?;
        file.sync_all()?;
        Ok(file)
    };
    fill().inspect_err(|_| drop(fs::remove_file(path)))
}

/// Writes zeros at the file's current position.
pub(crate) fn write_zeros(file: &mut File, length: u64) -> io::Result<()> {
    let zeros = vec![0; ZERO_CHUNK_BYTES.min(usize::try_from(length).unwrap_or(ZERO_CHUNK_BYTES))];
    let mut remaining = length;
    while remaining > 0 {
        let count = usize::try_from(remaining).unwrap_or(ZERO_CHUNK_BYTES).min(zeros.len());
        file.write_all(&zeros[..count])?;
        remaining -= count as u64;
    }
    Ok(())
}

/// Whether an error means that the disk is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns the space available to this user on a directory's file system, in bytes.
///
/// # Errors
/// Fails if `statvfs` fails.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Whether a directory's file system allocates new space even to overwrite a file.
pub(crate) fn is_copy_on_write(dir: &Path) -> bool {
    // The magic numbers of Btrfs, ZFS and bcachefs.
    const TYPES: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];
    rustix::fs::statfs(dir).is_ok_and(|stat| TYPES.contains(&(stat.f_type as u32)))
}

/// The error for a disk without space for `needed` bytes.
pub(crate) fn disk_full(dir: &Path, needed: u64) -> Error {
    Error::DiskFull { dir: dir.to_owned(), needed, free: free_bytes(dir).unwrap_or(0) }
}

/// The paths in a directory, sorted.
pub(crate) fn list(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = read().map_err(Error::io("list", dir))?;
    paths.sort();
    Ok(paths)
}

/// Returns the CRC-32 of `salt` followed by `bytes`.
pub(crate) fn checksum(salt: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&salt.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}
