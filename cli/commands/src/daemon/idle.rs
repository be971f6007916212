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

/// Whether the last daemon has stopped by itself.
pub(crate) fn is_recorded(data: &Path) -> bool {
    path(data).exists()
}

/// Returns the arguments of the last daemon, if it has stopped by itself.
pub(super) fn arguments(data: &Path) -> io::Result<Option<Vec<String>>> {
    let Some(note) = muster_disk::read_optional(&path(data))? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&note)?))
}

/// Removes the note, because a daemon runs again or the user has stopped Muster.
pub(super) fn forget(data: &Path) -> io::Result<()> {
    let path = path(data);
    muster_disk::optional(&path, fs::remove_file(&path)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_note_is_not_taken_for_a_missing_one() {
        let data = tempfile::tempdir().unwrap();
        fs::write(path(data.path()), "").unwrap();
        assert!(is_recorded(data.path()) && arguments(data.path()).is_err());

        forget(data.path()).unwrap();
        assert_eq!(arguments(data.path()).unwrap(), None);
    }
}
