//! The log file of a replica, with rotation.
//!
//! Lines are appended to the file with the name of the log. When it reaches its limit it is renamed
//! to `<log>.<n>` with the next number, and the file before it is deleted. Of the first file, the
//! beginning is kept, because it shows how the program was configured. A reader can tell from the
//! numbers whether it has missed a file. A log that cannot be written never stops a rank: the lines
//! are dropped.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use muster_model::Generation;

const BUFFER_BYTES: usize = 256 << 10;

/// How much of its beginning a log keeps.
const MAX_BEGINNING_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    limit: u64,
    file: Option<File>,
    size: u64,
    /// The number of the newest rotated file.
    rotations: u64,
    buffer: Vec<u8>,
    /// Whether the last write failed.
    is_failing: bool,
}

impl LogFile {
    pub(super) fn open(path: &Path, limit: u64) -> io::Result<Self> {
        let file = append(path)?;
        let size = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            limit,
            file: Some(file),
            size,
            rotations: newest_rotation(path)?,
            buffer: Vec::new(),
            is_failing: false,
        })
    }

    /// The buffer, to which lines are appended. [`Self::flush`] writes them.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Whether the buffer should be written before more is added.
    pub(super) fn is_full(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES
    }

    /// Writes the buffer. On failure the lines are dropped, and the first of consecutive failures
    /// returns a notice.
    pub(super) fn flush(&mut self) -> Option<String> {
        if self.buffer.is_empty() {
            return None;
        }
        let result = self.write();
        let length = self.buffer.len() as u64;
        self.buffer.clear();
        // One burst of output may have made it large.
        self.buffer.shrink_to(4 * BUFFER_BYTES);
        match result {
            Ok(()) => {
                self.size += length;
                self.is_failing = false;
                None
            }
            Err(error) => {
                let is_first = !self.is_failing;
                self.is_failing = true;
                is_first.then(|| {
                    format!(
                        "output is being lost: its log {} cannot be written: {error}",
                        self.path.display()
                    )
                })
            }
        }
    }

    fn write(&mut self) -> io::Result<()> {
        if self.size >= self.limit {
            self.rotate()?;
        }
        if self.file.is_none() {
            self.file = Some(append(&self.path)?);
        }
        let file = self.file.as_mut().expect("opened above");
        file.write_all(&self.buffer)
    }

    fn rotate(&mut self) -> io::Result<()> {
        fs::rename(&self.path, rotated_path(&self.path, self.rotations + 1))?;
        self.rotations += 1;
        (self.file, self.size) = (None, 0);
        if self.rotations == 2 {
            let _ = keep_beginning(&self.path, (self.limit / 2).min(MAX_BEGINNING_BYTES));
        }
        if self.rotations > 1 {
            let _ = fs::remove_file(rotated_path(&self.path, self.rotations - 1));
        }
        Ok(())
    }
}

/// Copies the whole lines among the first `bytes` of a log's first file.
fn keep_beginning(log: &Path, bytes: u64) -> io::Result<()> {
    let mut beginning = vec![0; usize::try_from(bytes).unwrap_or(0)];
    let length = File::open(rotated_path(log, 1))?.read_at(&mut beginning, 0)?;
    let end = beginning[..length].iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    append(&beginning_path(log))?.write_all(&beginning[..end])
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)
}

/// Returns the path of the `n`th rotated file of a log.
pub fn rotated_path(log: &Path, n: u64) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(format!(".{n}"));
    name.into()
}

/// Returns the path of the file that holds the beginning of a log whose first file was deleted.
pub fn beginning_path(log: &Path) -> PathBuf {
    rotated_path(log, 0)
}

/// Returns the number of the newest rotated file of a log, or 0 if there is none.
///
/// # Errors
/// The folder of the log cannot be listed.
pub fn newest_rotation(log: &Path) -> io::Result<u64> {
    let (Some(folder), Some(name)) = (log.parent(), log.file_name().and_then(|name| name.to_str()))
    else {
        return Ok(0);
    };
    let entries = muster_disk::entries(folder)?.into_iter();
    let number = |entry: fs::DirEntry| {
        let entry = entry.file_name();
        let rest = entry.to_str()?.strip_prefix(name)?.strip_prefix('.')?;
        rest.parse::<u64>().ok()
    };
    Ok(entries.filter_map(number).max().unwrap_or(0))
}

/// Returns the path of the file that records the last generation of a log that spans several.
pub fn until_file(log: &Path) -> PathBuf {
    log.with_extension("until")
}

/// Records that a log continues in a later generation. If the disk is full, the log can only be
/// found by its first generation.
pub(super) fn extend(log: &Path, generation: Generation) {
    let _ = fs::write(until_file(log), generation.to_string());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_files_are_kept_and_numbered() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("worker-0.g1.log");
        let mut log = LogFile::open(&path, 10).unwrap();
        for line in 0..5 {
            log.buffer().extend_from_slice(format!("line {line} ..\n").as_bytes());
            assert_eq!(log.flush(), None);
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 4 ..\n");
        let rotated = fs::read_to_string(rotated_path(&path, 4)).unwrap();
        assert_eq!(rotated, "line 3 ..\n");
        assert!(!rotated_path(&path, 3).exists());
        assert_eq!(newest_rotation(&path).unwrap(), 4);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }

    #[test]
    fn the_first_whole_lines_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("worker-0.g1.log");
        let mut log = LogFile::open(&path, 32).unwrap();
        for line in 0..30 {
            log.buffer().extend_from_slice(format!("line {line}\n").as_bytes());
            assert_eq!(log.flush(), None);
        }
        assert_eq!(fs::read_to_string(beginning_path(&path)).unwrap(), "line 0\nline 1\n");
    }

    #[test]
    fn what_cannot_be_written_is_dropped_with_one_notice() {
        let mut log = LogFile::open(Path::new("/dev/full"), 1 << 20).unwrap();
        log.buffer().extend_from_slice(b"x");
        let notice = log.flush().expect("the device is always full");
        assert!(notice.contains("/dev/full"), "{notice}");
        log.buffer().extend_from_slice(b"y");
        assert_eq!(log.flush(), None);
        assert!(log.buffer().is_empty());
    }
}
