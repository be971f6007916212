//! The files of one log: the current file, the rotated file before it, and the beginning if more
//! was dropped.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_model::Generation;
use muster_privileges::untrusted;
use muster_shim::log_file::{beginning_path, newest_rotation, rotated_path, until_file};

/// An open file of a log. Files are numbered from 1, and keep their number when they are rotated.
#[derive(Debug, Clone)]
pub(super) struct LogFile {
    pub(super) file: Arc<File>,
    pub(super) number: u64,
}

/// Returns the generations of a replica that have a log, in ascending order.
pub(super) fn generations(folder: &Path, short_name: &str) -> io::Result<Vec<Generation>> {
    let entries = muster_disk::entries(folder)?.into_iter();
    let generation = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let rest = name.to_str()?.strip_prefix(short_name)?;
        let number = rest.strip_prefix(".g")?.strip_suffix(".log")?;
        number.parse().ok().map(Generation)
    };
    let mut generations: Vec<Generation> = entries.filter_map(generation).collect();
    generations.sort();
    Ok(generations)
}

/// Returns the last generation covered by the log of a replica that survived restarts of its gang.
pub(super) fn last_generation(log: &Path) -> Option<Generation> {
    let bytes = untrusted::read(&until_file(log), 16).ok()?;
    String::from_utf8_lossy(&bytes).parse().ok().map(Generation)
}

/// How many generations of a replica keep their logs: the first, which often shows the cause of a
/// failure, and the newest.
const MAX_KEPT_GENERATIONS: usize = 10;

/// Removes the logs of all generations except the first and the newest ones, so that a job that
/// keeps restarting does not fill the disk. Open files stay readable to their end.
pub(crate) fn remove_old_generations(folder: &Path, short_name: &str, newest: Generation) {
    // Listing the folder is slow for a job with thousands of replicas.
    if newest.0 as usize <= MAX_KEPT_GENERATIONS {
        return;
    }
    let Ok(generations) = generations(folder, short_name) else { return };
    let surplus = generations.len().saturating_sub(MAX_KEPT_GENERATIONS);
    for generation in generations.iter().skip(1).take(surplus) {
        let log = path(folder, short_name, *generation);
        // Rotated files have their number as a suffix.
        let Ok(full) = newest_rotation(&log) else { return };
        for file in (1..=full).rev().map_while(|number| {
            let file = rotated_path(&log, number);
            file.exists().then_some(file)
        }) {
            let _ = fs::remove_file(file);
        }
        let _ = fs::remove_file(beginning_path(&log));
        let _ = fs::remove_file(until_file(&log));
        let _ = fs::remove_file(log);
    }
}

/// Whether the file with this number has been rotated, so that it no longer grows.
pub(super) fn is_full(log: &Path, number: u64) -> io::Result<bool> {
    Ok(newest_rotation(log)? >= number)
}

/// Opens the file with this number, or the oldest later one that still exists. Returns `None` if
/// that file has not been created yet. The beginning of a log that has lost files has the number 0.
pub(super) fn open_from(log: &Path, number: u64) -> io::Result<Option<LogFile>> {
    loop {
        let newest = newest_rotation(log)?;
        if number == 0
            && newest > 1
            && let Ok(file) = untrusted::open(&beginning_path(log))
        {
            return Ok(Some(LogFile { file: Arc::new(file), number }));
        }

        // The most recently rotated file is the oldest one that is kept.
        let wanted = number.max(newest).max(1);
        let (path, is_current) = if wanted > newest {
            (log.to_owned(), true)
        } else {
            (rotated_path(log, wanted), false)
        };

        // A confined job can put a link there.
        match untrusted::open(&path) {
            Ok(file) => {
                // The file may have been rotated just before it was opened.
                if is_current && newest_rotation(log)? != newest {
                    continue;
                }
                let number = if is_current { newest.saturating_add(1) } else { wanted };
                return Ok(Some(LogFile { file: Arc::new(file), number }));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if newest_rotation(log)? == newest && is_current {
                    return Ok(None);
                }
                if newest_rotation(log)? == newest {
                    // The file was deleted without a rotation, so the whole log is being removed.
                    return Err(error);
                }
            }
            Err(error) => return Err(error),
        }
    }
}

/// Opens all existing files of a log, oldest first.
pub(super) fn open_all(log: &Path) -> io::Result<Vec<LogFile>> {
    let mut files = Vec::new();
    let mut number = 0;
    while let Some(file) = open_from(log, number)? {
        number = file.number + 1;
        let last = !is_full(log, file.number)?;
        files.push(file);
        if last {
            break;
        }
    }
    Ok(files)
}

pub(super) fn path(folder: &Path, short_name: &str, generation: Generation) -> PathBuf {
    folder.join(format!("{short_name}.g{generation}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_generation_and_the_newest_keep_their_logs() {
        let folder = tempfile::tempdir().unwrap();
        for generation in 1..=25 {
            for name in ["worker-1", "worker-10"] {
                let log = path(folder.path(), name, Generation(generation));
                fs::write(&log, "x").unwrap();
                fs::write(rotated_path(&log, 1), "x").unwrap();
            }
        }
        remove_old_generations(folder.path(), "worker-1", Generation(25));
        let remaining: Vec<u32> = generations(folder.path(), "worker-1")
            .unwrap()
            .iter()
            .map(|generation| generation.0)
            .collect();
        assert_eq!(remaining, [1, 17, 18, 19, 20, 21, 22, 23, 24, 25]);
        assert_eq!(
            generations(folder.path(), "worker-10").unwrap().len(),
            25,
            "another replica's stay"
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2 * (10 + 25));
    }
}
