//! Writes the audit log to rotating files.
//!
//! Changes and refusals have a file, a queue and a thread each. A flood of refusals, which needs no
//! credentials, therefore cannot displace the record of a change, and a slow disk delays no
//! request.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use muster_driver::Clock;
use muster_kinds::rfc3339;
use serde_json::json;

use super::line::{Line, Verdict};

/// The size at which a file is rotated.
const MAX_FILE_BYTES: u64 = 16 << 20;
/// How many rotated files of changes are kept.
const OLD_CHANGE_FILES: u32 = 7;
/// How many rotated files of refusals are kept.
const OLD_REFUSAL_FILES: u32 = 1;
/// The most lines that wait for the disk. Further lines are only counted.
const MAX_QUEUED_LINES: usize = 16_384;
/// The most lines in one write.
const MAX_BATCH: usize = 256;

/// The audit log of one member. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AuditLog {
    changes: Arc<Queue>,
    refusals: Arc<Queue>,
}

#[derive(Debug)]
struct Queue {
    sender: SyncSender<Box<QueuedLine>>,
    /// The number of lines that were not written since the last successful write.
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
struct QueuedLine {
    line: Line,
    /// Whether the daemon's own log gets a copy.
    is_echoed: bool,
}

/// A file that is renamed to `NAME.1` when it is full, after `NAME.1` was renamed to `NAME.2`, and
/// so on.
#[derive(Debug)]
struct RotatingFile {
    path: PathBuf,
    max_bytes: u64,
    old_files: u32,
}

impl AuditLog {
    /// Starts the threads that write the log. They create `directory` with its first line.
    ///
    /// # Errors
    /// When a thread cannot be started.
    pub fn start(directory: &Path) -> io::Result<Self> {
        let queue = |name: &str, old_files| {
            let path = directory.join(name);
            Queue::start(RotatingFile { path, max_bytes: MAX_FILE_BYTES, old_files }).map(Arc::new)
        };
        Ok(Self {
            changes: queue("changes.log", OLD_CHANGE_FILES)?,
            refusals: queue("refusals.log", OLD_REFUSAL_FILES)?,
        })
    }

    /// Queues a line. Only a change that an authenticated caller has asked for can reach the file
    /// of changes and the daemon's own log, so that strangers can fill neither.
    pub(super) fn append(&self, line: Line, is_known_change: bool) {
        let queue = match line.result {
            Verdict::Ok | Verdict::Unknown if is_known_change => &self.changes,
            _ => &self.refusals,
        };
        let is_echoed = is_known_change;
        if queue.sender.try_send(Box::new(QueuedLine { line, is_echoed })).is_err() {
            queue.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Queue {
    fn start(file: RotatingFile) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(MAX_QUEUED_LINES);
        let lost = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&lost);
        let thread = std::thread::Builder::new().name("audit".into());
        thread.spawn(move || write_lines(&file, &receiver, &counter))?;
        Ok(Self { sender, lost })
    }
}

/// Writes queued lines until the log is dropped.
fn write_lines(file: &RotatingFile, queue: &Receiver<Box<QueuedLine>>, lost: &AtomicU64) {
    let mut is_failing = false;
    while let Ok(first) = queue.recv() {
        let mut text = String::new();
        let mut count = lost.swap(0, Ordering::Relaxed);
        if count > 0 {
            text += &format!("{}\n", json!({"time": rfc3339(Clock.now()), "lost": count}));
        }
        for queued in std::iter::once(first).chain(queue.try_iter()).take(MAX_BATCH) {
            let line = serde_json::to_string(&queued.line).expect("a line has only plain fields");
            if queued.is_echoed {
                tracing::info!(target: "audit", "{line}");
            }
            text += &line;
            text.push('\n');
            count += 1;
        }
        let written = file.append(text.as_bytes());
        if let Err(error) = &written {
            lost.fetch_add(count, Ordering::Relaxed);
            if !is_failing {
                let path = file.path.display();
                tracing::error!(%path, %error, "the audit log cannot be written, and loses lines \
                    until it can");
            }
        }
        is_failing = written.is_err();
    }
}

impl RotatingFile {
    /// Appends whole lines. The file is opened each time, so an admin may move or delete it.
    fn append(&self, lines: &[u8]) -> io::Result<()> {
        let mut file = self.open()?;
        let mut size = file.metadata()?.len();
        if size > 0 && size + lines.len() as u64 > self.max_bytes {
            self.rotate()?;
            (file, size) = (self.open()?, 0);
        }
        // A crash or a full disk may have cut the last line short.
        let mut last = *b"\n";
        if size > 0 {
            file.read_exact_at(&mut last, size - 1)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }
        file.write_all(lines)
    }

    fn open(&self) -> io::Result<File> {
        let open =
            || OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(&self.path);
        open().or_else(|error| match self.path.parent() {
            Some(directory) if error.kind() == io::ErrorKind::NotFound => {
                // The other file's thread may have just created the directory.
                let created = DirBuilder::new().mode(0o700).create(directory);
                open().map_err(|error| created.err().unwrap_or(error))
            }
            _ => Err(error),
        })
    }

    fn rotate(&self) -> io::Result<()> {
        for age in (0..self.old_files).rev() {
            match fs::rename(self.path_of(age), self.path_of(age + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the path of the file that was rotated `age` times.
    fn path_of(&self, age: u32) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        if age > 0 {
            path.push(format!(".{age}"));
        }
        path.into()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn rotation_keeps_the_newest_lines_in_private_files_of_bounded_size() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("audit");
        let file = RotatingFile { path: directory.join("a.log"), max_bytes: 8, old_files: 2 };
        for number in 100..120 {
            file.append(format!("{number}\n").as_bytes()).unwrap();
        }
        let texts = [2, 1, 0].map(|age| fs::read_to_string(file.path_of(age)).unwrap());
        assert_eq!(texts, ["114\n115\n", "116\n117\n", "118\n119\n"]);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 3);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&directory), mode(&file.path)), (0o700, 0o600));
    }

    #[test]
    fn a_line_that_was_cut_short_does_not_damage_the_next() {
        let root = tempfile::tempdir().unwrap();
        let file = RotatingFile { path: root.path().join("a.log"), max_bytes: 99, old_files: 1 };
        fs::write(&file.path, "whole\ncu").unwrap();
        file.append(b"next\n").unwrap();
        assert_eq!(fs::read_to_string(&file.path).unwrap(), "whole\ncu\nnext\n");
    }
}
