//! What was hashed before: a file that has the same size, inode and times needs no second look.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_disk::{Durability, write_atomic};
use serde::{Deserialize, Serialize};

use crate::content::Content;

/// A file that was written so short a time ago may be written again without a later time.
const FRESH: Duration = Duration::from_secs(1);

/// The digests of a folder's files, by path.
#[derive(Debug, Default)]
pub(crate) struct Known(HashMap<PathBuf, Noted>);

/// A file as it was hashed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Noted {
    size: u64,
    inode: u64,
    /// When it was written and when it was changed otherwise, in nanoseconds.
    times: [i128; 2],
    parts: Vec<String>,
}

impl Noted {
    fn new(found: &fs::Metadata, parts: Vec<String>) -> Self {
        let time =
            |seconds: i64, nanos: i64| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
        let times =
            [time(found.mtime(), found.mtime_nsec()), time(found.ctime(), found.ctime_nsec())];
        Self { size: found.size(), inode: found.ino(), times, parts }
    }
}

impl Known {
    /// Reads what was noted; what cannot be read is hashed again.
    pub(crate) fn read(file: &Path) -> Self {
        let noted = fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self(noted.unwrap_or_default())
    }

    pub(crate) fn write(&self, file: &Path) {
        let write = || {
            file.parent().map_or(Ok(()), fs::create_dir_all)?;
            write_atomic(file, &serde_json::to_vec(&self.0)?, Durability::Buffered)
        };
        // After a failure the files are hashed again next time.
        let _ = write();
    }

    pub(crate) fn content(&self, path: &Path, found: &fs::Metadata) -> Option<Content> {
        let noted = self.0.get(path)?;
        if *noted != Noted::new(found, noted.parts.clone()) {
            return None;
        }
        let digests = noted.parts.iter().map(|part| part.parse().ok()).collect::<Option<_>>()?;
        Content::new(digests, found.len())
    }

    /// Notes what a file had when its hashing began at `since`.
    pub(crate) fn note(
        &mut self,
        path: &Path,
        found: &fs::Metadata,
        since: SystemTime,
        content: &Content,
    ) {
        let parts = content.digests().iter().map(ToString::to_string).collect();
        let noted = Noted::new(found, parts);
        let since = since.duration_since(UNIX_EPOCH).unwrap_or_default();
        let settled = since.saturating_sub(FRESH).as_nanos() as i128;
        if noted.times.iter().all(|time| *time < settled) {
            self.0.insert(path.to_owned(), noted);
        }
    }
}
