//! Keeps files that no job accounts for, so that an admin can take what is needed from them.
//! Muster never deletes them, because they may be the only copy of results.

use std::io;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use super::directory::DataDirectory;

/// The folder in the data directory.
pub const ORPHANS_DIR: &str = "orphaned";

/// Creates a folder for the files of the job or replica `name`, and returns its path.
pub fn create_folder(data: &DataDirectory, name: &str) -> io::Result<PathBuf> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let folder = data.path().join(ORPHANS_DIR).join(format!("{name}.{}", now.as_millis()));
    muster_disk::create_private_dir(&folder)?;
    Ok(folder)
}
