//! Sizes of directories and file systems.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{statvfs, syncfs};

use crate::{WalkEntry, metadata_optional, walk};

/// The limit for the bytes that [`FileSystem::spare`] leaves free.
const MAX_RESERVED_BYTES: u64 = 2 << 30;

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSystem {
    /// The device number, which is the same for all paths on the file system.
    pub device: u64,
    /// Total bytes.
    pub capacity: u64,
    /// Bytes that an unprivileged process can still write.
    pub available: u64,
}

impl FileSystem {
    /// The file system that holds `path`, or that will hold it once it is created.
    ///
    /// # Errors
    /// When the file system does not report its size.
    pub fn of(path: &Path) -> io::Result<Self> {
        let existing = path.ancestors().find(|ancestor| ancestor.exists());
        let existing = existing.unwrap_or(Path::new("."));
        let stat = statvfs(existing)?;
        Ok(Self {
            device: fs::metadata(existing)?.dev(),
            capacity: stat.f_blocks.saturating_mul(stat.f_frsize),
            available: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }

    /// The bytes that can be written while a twentieth of the capacity, or at most 2 GiB, stays
    /// free.
    pub fn spare(&self) -> u64 {
        self.available.saturating_sub(MAX_RESERVED_BYTES.min(self.capacity / 20))
    }
}

/// What files and directory trees occupy, as `du` counts it: symbolic links are not followed, and a
/// file with several names counts once.
#[derive(Debug, Default)]
pub struct Usage {
    pub bytes: u64,
    /// The bytes of each file with several names, by its device and inode.
    pub linked: HashMap<(u64, u64), u64>,
}

impl Usage {
    /// Unreadable entries count as zero, because a directory may change during the walk.
    pub fn of(paths: Vec<PathBuf>) -> Self {
        let mut usage = Self::default();
        for entry in paths.into_iter().flat_map(|path| walk(&path)).flatten() {
            let found = entry.metadata;
            let bytes = found.blocks() * 512;
            if !found.is_dir()
                && found.nlink() > 1
                && usage.linked.insert((found.dev(), found.ino()), bytes).is_some()
            {
                continue;
            }
            usage.bytes += bytes;
        }
        usage
    }

    /// Measures the entries of a directory.
    pub fn inside(directory: &Path) -> Self {
        Self::of(readable_paths(directory).collect())
    }
}

fn readable_paths(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The bytes of [`Usage::inside`].
pub fn usage(directory: &Path) -> u64 {
    Usage::inside(directory).bytes
}

/// Returns the total length of the files at or below a path. Follows no link.
///
/// # Errors
/// A part of it cannot be read.
pub fn bytes_in(path: &Path) -> io::Result<u64> {
    if metadata_optional(path)?.is_none() {
        return Ok(0);
    }
    let length = |it: WalkEntry| if it.metadata.is_file() { it.metadata.len() } else { 0 };
    walk(path).map(|entry| entry.map(length)).sum()
}

/// Flushes the whole file system that holds `directory`, which is much cheaper than flushing
/// thousands of files.
///
/// # Errors
/// When the directory cannot be opened or the flush fails.
pub fn sync_file_system(directory: &Path) -> io::Result<()> {
    Ok(syncfs(File::open(directory)?)?)
}

/// Formats a size for people: 1.2 GB, 541 MB, 3.0 MB, 12 kB.
pub fn human_size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    let Some((unit, name)) = UNITS.into_iter().find(|(unit, _)| bytes >= *unit) else {
        return format!("{bytes} B");
    };
    match bytes / (unit / 10) {
        tenths @ ..100 => format!("{}.{} {name}", tenths / 10, tenths % 10),
        tenths => format!("{} {name}", tenths / 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_with_decimal_units() {
        for (bytes, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (16_100_000, "16 MB"),
            (1_234_567_890, "1.2 GB"),
        ] {
            assert_eq!(human_size(bytes), text);
        }
    }

    #[test]
    fn usage_includes_subdirectories_and_a_missing_path_has_its_parents_file_system() {
        let directory = tempfile::tempdir().unwrap();
        let inner = directory.path().join("a/b");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("file"), vec![7; 100_000]).unwrap();
        assert!(usage(directory.path()) >= 100_000);

        let missing = directory.path().join("missing/too");
        assert_eq!(usage(&missing), 0);
        let device = |path: &Path| FileSystem::of(path).unwrap().device;
        assert_eq!(device(&missing), device(directory.path()));
    }
}
