//! Cleans the node's caches at the coordinator's request.

use std::collections::HashSet;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_blobs::Digest;
use muster_files::NAME_FILE;
use muster_proto::v1 as wire;

use super::{FOLDERS_DIR, Layout, NodeData};

impl NodeData {
    /// Evicts what nothing needs. Blocks.
    pub(super) fn clean(&self, request: &wire::CacheCleanup) -> wire::CleanedCaches {
        let mut cleaned = wire::CleanedCaches::default();
        match self.layout.clean(request) {
            Ok(bytes) => cleaned.freed_bytes = Some(bytes),
            Err(error) => cleaned.problem = error.to_string(),
        }
        if cleaned.freed_bytes != Some(0) {
            self.sizes.expire_caches();
        }
        cleaned
    }
}

impl Layout {
    fn clean(&self, request: &wire::CacheCleanup) -> io::Result<u64> {
        let age = Duration::from_millis(request.unused_ms);
        let unused_since = SystemTime::now().checked_sub(age).unwrap_or(UNIX_EPOCH);
        let in_use = request.folders_in_use.iter().filter_map(|bytes| Digest::from_sha256(bytes));
        let mut folders: HashSet<Digest> = in_use.collect();
        self.caches.folder_store()?.mark_used(&folders)?;
        folders.extend(self.folders_of_jobs()?);
        self.caches.clean(unused_since, folders)
    }

    /// Returns the folders of which jobs have copies here. Only their lists tell the outputs of a
    /// job from the files that were sent with it.
    fn folders_of_jobs(&self) -> io::Result<Vec<Digest>> {
        let mut folders = Vec::new();
        for job in muster_disk::entries(&self.data().join(FOLDERS_DIR))? {
            if job.file_type()?.is_dir()
                && let Some(name) = muster_disk::read_optional(&job.path().join(NAME_FILE))?
            {
                // A name that a power cut has torn leads to no list.
                folders.extend(String::from_utf8_lossy(&name).parse::<Digest>());
            }
        }
        Ok(folders)
    }
}
