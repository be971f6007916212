//! Keeps files that no job accounts for, so that an admin can take what is needed from them.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_service::{OnEnd, OnStop, TaskKind};
use tracing::{info, warn};

use super::directory::{self, DataDirectory};
use super::shared::Shared;
use super::sweep;

/// The folder in the data directory.
pub(crate) const ORPHANS_DIR: &str = "orphaned";

const ORPHAN_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

const EXPIRY_TASK: TaskKind =
    TaskKind { name: "orphan-expiry", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Creates a folder for the files of the job or replica `name`, and returns its path.
pub(super) fn create_folder(data: &DataDirectory, name: &str) -> io::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let folder = data.path().join(ORPHANS_DIR).join(format!("{name}.{}", now.as_millis()));
    directory::create_private(&folder)?;
    Ok(folder)
}

/// Starts the task that deletes expired folders.
pub(super) fn start_expiry(shared: &Shared) {
    let root = shared.data.path().join(ORPHANS_DIR);
    shared.tasks.spawn(EXPIRY_TASK, expire_periodically(root));
}

async fn expire_periodically(root: PathBuf) -> Result<(), Infallible> {
    loop {
        // Wait first, because the clock of a machine that has just started may be wrong.
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let root = root.clone();
        let _ = tokio::task::spawn_blocking(move || expire(&root, SystemTime::now())).await;
    }
}

fn expire(root: &Path, now: SystemTime) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let Ok(modified) = entry.metadata().and_then(|metadata| metadata.modified()) else {
            continue;
        };
        if now.duration_since(modified).unwrap_or_default() < ORPHAN_RETENTION {
            continue;
        }

        let path = entry.path();
        match sweep::remove_directory(&path) {
            Ok(()) => info!(path = %path.display(), "deleted orphaned files after 30 days"),
            Err(error) => warn!(path = %path.display(), %error, "cannot delete orphaned files"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphaned_files_are_deleted_only_after_the_retention() {
        let temporary = tempfile::tempdir().unwrap();
        let data = DataDirectory::open(temporary.path()).unwrap();
        let folder = create_folder(&data, "job").unwrap();
        let root = data.path().join(ORPHANS_DIR);

        expire(&root, UNIX_EPOCH);
        expire(&root, SystemTime::now() + ORPHAN_RETENTION - EXPIRY_INTERVAL);
        assert!(folder.exists());
        expire(&root, SystemTime::now() + ORPHAN_RETENTION + EXPIRY_INTERVAL);
        assert!(!folder.exists());
    }
}
