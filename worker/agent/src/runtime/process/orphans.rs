//! Keeps files that no job accounts for, so that an admin can take what is needed from them.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_service::{OnEnd, OnStop, TaskKind};
use tracing::{info, warn};

use super::directory::DataDirectory;
use super::shared::Shared;

/// The folder in the data directory.
pub(crate) const ORPHANS_DIR: &str = "orphaned";

const ORPHAN_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);

/// The file in each folder whose length is the number of minutes that agents have run with the
/// folder. A clock can be wrong by years, and a length can be changed on a full disk.
const AGE_FILE: &str = ".age";

const EXPIRY_TASK: TaskKind =
    TaskKind { name: "orphan-expiry", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Creates a folder for the files of the job or replica `name`, and returns its path.
pub(super) fn create_folder(data: &DataDirectory, name: &str) -> io::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let folder = data.path().join(ORPHANS_DIR).join(format!("{name}.{}", now.as_millis()));
    muster_disk::create_private_dir(&folder)?;
    Ok(folder)
}

/// Starts the task that deletes expired folders.
pub(super) fn start_expiry(shared: &Shared) {
    let root = shared.data.path().join(ORPHANS_DIR);
    shared.tasks.spawn(EXPIRY_TASK, expire_periodically(root));
}

async fn expire_periodically(root: PathBuf) -> Result<(), Infallible> {
    let reported = root.clone();
    let _ = tokio::task::spawn_blocking(move || report(&reported)).await;
    loop {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let root = root.clone();
        let _ = tokio::task::spawn_blocking(move || expire(&root, EXPIRY_INTERVAL)).await;
    }
}

/// Logs the size of the folders. They have no limit, because they may be the only copy of results.
fn report(root: &Path) {
    let bytes = muster_disk::usage(root);
    if bytes > 0 {
        let size = muster_disk::human_size(bytes);
        warn!(path = %root.display(), %size, "orphaned files take up space; delete those that \
            nobody needs");
    }
}

/// Adds `elapsed` to the age of each folder, and deletes those that are old enough.
fn expire(root: &Path, elapsed: Duration) {
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        let path = entry.path();
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        match add_age(&path, elapsed) {
            Ok(age) if age >= ORPHAN_RETENTION => delete(&path),
            Ok(_) => {}
            Err(error) => warn!(path = %path.display(), %error, "orphaned files cannot expire"),
        }
    }
}

fn add_age(folder: &Path, elapsed: Duration) -> io::Result<Duration> {
    let file = File::options().append(true).create(true).open(folder.join(AGE_FILE))?;
    let minutes = file.metadata()?.len() + elapsed.as_secs() / 60;
    file.set_len(minutes)?;
    Ok(Duration::from_secs(minutes.saturating_mul(60)))
}

fn delete(folder: &Path) {
    match muster_disk::remove_tree(folder) {
        Ok(()) => info!(path = %folder.display(), "deleted orphaned files after 30 days"),
        Err(error) => warn!(path = %folder.display(), %error, "cannot delete orphaned files"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphaned_files_expire_by_elapsed_time_and_not_by_their_date() {
        let temporary = tempfile::tempdir().unwrap();
        let data = DataDirectory::open(temporary.path()).unwrap();
        let folder = create_folder(&data, "job").unwrap();
        let root = data.path().join(ORPHANS_DIR);

        // This is how the folder looks after the clock has stepped ahead.
        File::open(&folder).unwrap().set_modified(UNIX_EPOCH).unwrap();
        expire(&root, EXPIRY_INTERVAL);
        expire(&root, ORPHAN_RETENTION - 2 * EXPIRY_INTERVAL);
        assert!(folder.exists());
        expire(&root, EXPIRY_INTERVAL);
        assert!(!folder.exists());
    }
}
