//! A streaming reader of a log.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_model::Generation;
use muster_shim::log_line::{self, Entry};
use tokio::sync::watch;

use super::files::{self, LogFile};
use super::query::{LogError, LogQuery};
use super::tail;
use super::watcher::{LogWatcher, Subscription};

const READ_CHUNK_BYTES: usize = 256 << 10;

/// A chunk of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    /// About how many bytes of the log are missing before this chunk, because they were deleted
    /// before the reader reached them.
    pub missing_bytes: u64,
    /// The entries, in order; not empty.
    pub entries: Vec<Entry>,
}

/// A log that is being read.
#[derive(Debug)]
pub struct LogStream {
    log: PathBuf,
    current: Option<Cursor>,
    /// The number of the file that comes next.
    next: u64,
    missing_bytes: u64,
    /// Entries older than this time, in nanoseconds, are omitted.
    since: u64,
    /// See [`LogQuery`].
    container: Option<String>,
    follow: Option<Follow>,
}

/// The notifications that a live reader waits for.
#[derive(Debug)]
struct Follow {
    changes: Subscription,
    /// Whether the replica has exited. `None` if it had already exited when the log was opened.
    ended: Option<watch::Receiver<bool>>,
}

#[derive(Debug)]
struct Cursor {
    file: LogFile,
    offset: u64,
    /// Whether the file has been rotated and no longer grows.
    full: bool,
}

impl LogStream {
    /// Opens a log. `newest_known` is the newest generation on this node, which may not have
    /// written anything yet. `live` returns a receiver that signals the exit of the replica that
    /// writes a given log.
    pub(crate) fn open(
        query: &LogQuery,
        folder: &Path,
        newest_known: Option<Generation>,
        live: impl Fn(&Path) -> Option<watch::Receiver<bool>>,
        watcher: &LogWatcher,
    ) -> Result<Self, LogError> {
        let name = &query.short_name;
        let generation = select_generation(query, folder, newest_known)?;
        let log = files::path(folder, name, generation);
        let read = |source| LogError::Read { path: log.clone(), source };
        let follow = if query.follow {
            // Watch before the first read, so that no change is missed.
            std::fs::create_dir_all(folder).map_err(read)?;
            Some(Follow { changes: watcher.watch(folder), ended: live(&log) })
        } else {
            None
        };

        let (current, next) = match query.tail {
            None => (None, 0),
            Some(lines) => {
                let log_files = files::open_all(&log).map_err(read)?;
                if log_files.is_empty() {
                    (None, 0)
                } else {
                    let (index, offset) =
                        tail::find_start(&log_files, lines, query.container.as_deref())
                            .map_err(read)?;
                    let file = log_files[index].clone();
                    let next = file.number + 1;
                    let current = Cursor { file, offset, full: false };
                    (Some(current), next)
                }
            }
        };

        let since = query.since.map_or(0, |at| at.0.saturating_mul(1_000_000));
        let container = query.container.clone();
        Ok(Self { log, current, next, missing_bytes: 0, since, container, follow })
    }

    /// Returns the next chunk, or `None` at the end of the log. For a live reader the log ends when
    /// the replica has exited. This method is cancel safe.
    ///
    /// # Errors
    /// When a file cannot be read.
    pub async fn next(&mut self) -> Result<Option<LogChunk>, LogError> {
        loop {
            // Check for the exit before reading, so that the read sees everything that the replica
            // wrote.
            let is_finished = match &self.follow {
                None => true,
                Some(follow) => follow.ended.as_ref().is_none_or(|ended| *ended.borrow()),
            };
            while let Some(entries) = self.advance().await? {
                if !entries.is_empty() {
                    let missing_bytes = std::mem::take(&mut self.missing_bytes);
                    return Ok(Some(LogChunk { missing_bytes, entries }));
                }
            }
            match &mut self.follow {
                Some(follow) if !is_finished => follow.wait().await,
                _ => return Ok(None),
            }
        }
    }

    /// Reads the next entries. Returns `None` if no more data is available now.
    async fn advance(&mut self) -> Result<Option<Vec<Entry>>, LogError> {
        let read = |log: &Path, source| LogError::Read { path: log.to_owned(), source };
        let Some(current) = &mut self.current else {
            let opened =
                files::open_from(&self.log, self.next).map_err(|error| read(&self.log, error))?;
            let Some(file) = opened else { return Ok(None) };
            let missed_files = file.number.saturating_sub(self.next.max(1));
            if missed_files > 0 {
                // All rotated files have about the same size.
                let size = file.file.metadata().map_or(1, |metadata| metadata.len().max(1));
                self.missing_bytes += missed_files.saturating_mul(size);
            }
            self.next = file.number + 1;
            self.current = Some(Cursor { file, offset: 0, full: false });
            return Ok(Some(Vec::new()));
        };

        let bytes =
            read_at(&current.file, current.offset).await.map_err(|error| read(&self.log, error))?;
        let complete_len = bytes.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
        let Some(complete_len) = complete_len else {
            // There is no data, or only a partial line. Once a file is seen to be rotated, it is
            // read one more time.
            if current.full {
                self.current = None;
            } else if files::is_full(&self.log, current.file.number)
                .map_err(|error| read(&self.log, error))?
            {
                current.full = true;
            } else {
                return Ok(None);
            }
            return Ok(Some(Vec::new()));
        };

        current.offset += complete_len as u64;
        let since = self.since;
        let container = self.container.as_deref();
        let entries = bytes[..complete_len - 1]
            .split(|byte| *byte == b'\n')
            .filter_map(log_line::parse)
            .filter(|entry| entry.stamp.0 >= since && entry.is_of(container))
            .collect();

        Ok(Some(entries))
    }
}

impl Follow {
    async fn wait(&mut self) {
        let changed = self.changes.changed();
        match &mut self.ended {
            Some(ended) => tokio::select! {
                () = changed => {}
                _ = ended.wait_for(|ended| *ended) => {}
            },
            None => changed.await,
        }
    }
}

async fn read_at(file: &LogFile, offset: u64) -> io::Result<Vec<u8>> {
    let file = Arc::clone(&file.file);
    let read = tokio::task::spawn_blocking(move || {
        let mut bytes = vec![0; READ_CHUNK_BYTES];
        let length = file.read_at(&mut bytes, offset)?;
        bytes.truncate(length);
        Ok(bytes)
    });
    read.await.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// Returns the generation whose log file the query refers to.
fn select_generation(
    query: &LogQuery,
    folder: &Path,
    newest_known: Option<Generation>,
) -> Result<Generation, LogError> {
    // Listing the folder is slow for a job with thousands of replicas.
    if let Some(wanted) = query.generation
        && !query.previous
        && (newest_known == Some(wanted) || files::path(folder, &query.short_name, wanted).exists())
    {
        return Ok(wanted);
    }

    let name = || query.short_name.clone();
    let mut available = files::generations(folder, &query.short_name)
        .map_err(|source| LogError::Read { path: folder.to_owned(), source })?;
    if let Some(known) = newest_known
        && !available.contains(&known)
    {
        available.push(known);
        available.sort();
    }

    let Some(newest) = available.last().copied() else {
        return Err(LogError::NotFound { name: name() });
    };

    let wanted = query.generation.unwrap_or(newest);
    if query.previous {
        let before = available.into_iter().rfind(|generation| *generation < wanted);
        return before.ok_or_else(|| LogError::NoPrevious { name: name() });
    }

    if let Some(first) = available.iter().copied().rfind(|generation| *generation <= wanted)
        && (first == wanted
            || files::last_generation(&files::path(folder, &query.short_name, first))
                >= Some(wanted))
    {
        return Ok(first);
    }

    let available: Vec<String> = available.iter().map(Generation::to_string).collect();
    Err(LogError::NoGeneration {
        name: name(),
        generation: wanted,
        available: available.join(", "),
    })
}
