//! Marks what has been written or verified since the machine started.
//!
//! The store flushes nothing to the disk, so after a power cut a file may have the right size and
//! other contents. The stamp is the fraction of a second in the modification time.

use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_disk::Touch as _;
use xxhash_rust::xxh3::xxh3_64;

/// The stamp in microseconds, which most file systems can store. It is odd, so that one with
/// coarser times never shows it. Without a boot id there is no stamp, so every file is verified.
static STAMP: LazyLock<Option<u32>> = LazyLock::new(|| {
    let boot_id = muster_disk::boot_id().ok()?;
    Some((xxh3_64(boot_id.as_bytes()) % 1_000_000) as u32 | 1)
});

/// A file without a stamp is only verified again, so errors are ignored.
pub(crate) fn set(path: &Path) {
    if let Ok(file) = File::open(path) {
        set_on(&file);
    }
}

/// Like [`set`], for an open file.
pub(crate) fn set_on(file: &File) {
    let Some(stamp) = *STAMP else { return };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = UNIX_EPOCH + Duration::new(now.as_secs().saturating_sub(1), stamp * 1_000);
    let _ = file.touch(time);
}

pub(crate) fn is_set(metadata: &Metadata) -> bool {
    STAMP.is_some_and(|stamp| metadata.mtime_nsec() == i64::from(stamp) * 1_000)
}
