//! The note of a daemon that has stopped for lack of work. Nobody has asked it to stop, so the next
//! command starts it again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, write_atomic};

fn path(data: &Path) -> PathBuf {
    data.join("idle.json")
}

/// Notes that the daemon with these arguments after `up` is about to stop.
pub fn record(data: &Path, arguments: &[String]) -> io::Result<()> {
    write_atomic(&path(data), &serde_json::to_vec(arguments)?, Durability::Buffered)
}

/// Returns the arguments of the last daemon, if it has stopped by itself.
pub(crate) fn arguments(data: &Path) -> Option<Vec<String>> {
    serde_json::from_slice(&fs::read(path(data)).ok()?).ok()
}

/// Removes the note, because a daemon runs again or the user has stopped Muster.
pub(super) fn forget(data: &Path) -> io::Result<()> {
    match fs::remove_file(path(data)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
