//! A cache of file digests. A file with the same size, inode and timestamps is not hashed again.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_blobs::Digest;
use muster_disk::{Durability, write_atomic};
use serde::{Deserialize, Serialize};

use crate::content::Content;

/// A file modified this recently is not cached, because another write might not change
/// its timestamps.
const TIMESTAMP_GRANULARITY: Duration = Duration::from_secs(1);

/// The digests of a folder's files, by path.
#[derive(Debug, Default)]
pub(crate) struct DigestCache(HashMap<PathBuf, CachedFile>);

/// The metadata and digests of a file at the time it was hashed.
#[derive(Debug, Serialize, Deserialize)]
struct CachedFile {
    size: u64,
    inode: u64,
    /// The modification time and the status change time, in nanoseconds.
    times: [i128; 2],
    parts: Vec<Digest>,
}

impl CachedFile {
    fn new(metadata: &fs::Metadata, parts: Vec<Digest>) -> Self {
        Self { size: metadata.size(), inode: metadata.ino(), times: times(metadata), parts }
    }

    fn matches(&self, metadata: &fs::Metadata) -> bool {
        (self.size, self.inode, self.times) == (metadata.size(), metadata.ino(), times(metadata))
    }
}

fn times(metadata: &fs::Metadata) -> [i128; 2] {
    let time = |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    [time(metadata.mtime(), metadata.mtime_nsec()), time(metadata.ctime(), metadata.ctime_nsec())]
}

impl DigestCache {
    /// Loads the cache. An unreadable cache is treated as empty.
    pub(crate) fn read(file: &Path) -> Self {
        let cached = fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self(cached.unwrap_or_default())
    }

    pub(crate) fn write(&self, file: &Path) {
        let write = || {
            file.parent().map_or(Ok(()), fs::create_dir_all)?;
            write_atomic(file, &serde_json::to_vec(&self.0)?, Durability::Buffered)
        };
        // After a failure the files are hashed again next time.
        let _ = write();
    }

    pub(crate) fn content(&self, path: &Path, metadata: &fs::Metadata) -> Option<Content> {
        let cached = self.0.get(path).filter(|cached| cached.matches(metadata))?;
        Content::new(cached.parts.clone(), metadata.len())
    }

    /// Records the content of a file whose hashing began at `since`, unless it was modified
    /// too recently.
    pub(crate) fn insert(
        &mut self,
        path: &Path,
        metadata: &fs::Metadata,
        since: SystemTime,
        content: &Content,
    ) {
        let cached = CachedFile::new(metadata, content.digests().to_vec());
        let since = since.duration_since(UNIX_EPOCH).unwrap_or_default();
        let settled = since.saturating_sub(TIMESTAMP_GRANULARITY).as_nanos() as i128;
        // One name that is not UTF-8 would keep the whole cache from being written.
        if path.to_str().is_some() && cached.times.iter().all(|time| *time < settled) {
            self.0.insert(path.to_owned(), cached);
        }
    }
}
