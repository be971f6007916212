//! Reads a directory into a stream.

use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use muster_blobs::{BlobChunk, Chunks};
use rustix::fs::{Dir, FileType, Mode, OFlags, openat, readlinkat};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use xxhash_rust::xxh3::Xxh3;

use super::chunks::CHUNK_BYTES;
use super::record::{Kind, Record};
use super::{MAX_DEPTH, too_deep};

/// Keeps a stream of many small files from looking stalled.
const MAX_RECORDS_PER_CHUNK: usize = 256;
const CHANNEL_CAPACITY: usize = 8;

/// The sending side of a stream.
pub struct Sender {
    chunks: mpsc::Sender<Result<BlobChunk, Status>>,
    buffer: Vec<u8>,
    buffered_records: usize,
    hasher: Xxh3,
    /// The entry that is being read, for errors.
    path: PathBuf,
}

/// Returns the stream that `work` fills by calling [`Sender::write`] or [`Sender::write_files`]
/// once. It runs on a thread that may block, where it can first take on another account's rights.
pub fn send(work: impl FnOnce(&mut Sender) -> io::Result<()> + Send + 'static) -> Chunks {
    let (chunks, stream) = mpsc::channel(CHANNEL_CAPACITY);
    tokio::task::spawn_blocking(move || {
        let mut sender = Sender {
            chunks,
            buffer: Vec::with_capacity(CHUNK_BYTES),
            buffered_records: 0,
            hasher: Xxh3::new(),
            path: PathBuf::new(),
        };
        let last = match work(&mut sender) {
            Ok(()) => {
                let digest = sender.hasher.digest128().to_be_bytes().to_vec();
                Ok(BlobChunk { digest, ..BlobChunk::default() })
            }
            Err(error) if sender.path.as_os_str().is_empty() => {
                Err(Status::failed_precondition(error.to_string()))
            }
            Err(error) => {
                Err(Status::failed_precondition(format!("{}: {error}", sender.path.display())))
            }
        };
        // The receiver may be gone.
        let _ = sender.chunks.blocking_send(last);
    });
    Box::pin(ReceiverStream::new(stream))
}

impl Sender {
    /// Sends everything in a directory, which may have been opened with `O_PATH`. Blocks.
    ///
    /// # Errors
    /// If an entry cannot be read, or the receiver is gone.
    pub fn write(&mut self, directory: BorrowedFd<'_>) -> io::Result<()> {
        self.write_entries(&open(directory, c".", OFlags::DIRECTORY)?, 0)?;
        self.flush()
    }

    /// Sends some regular files below a directory, as a tree in which they are named `0`, `1` and
    /// so on. Blocks.
    ///
    /// # Errors
    /// If a file cannot be read, or the receiver is gone.
    pub fn write_files<'p>(
        &mut self,
        directory: BorrowedFd<'_>,
        paths: impl Iterator<Item = &'p Path>,
    ) -> io::Result<()> {
        for (position, path) in paths.enumerate() {
            self.path = path.to_owned();
            self.write_file(&open_file(directory, path)?, position.to_string().as_bytes())?;
        }
        self.path.clear();

        let metadata = open(directory, c".", OFlags::DIRECTORY)?.metadata()?;
        self.write_record(&Record::new(Kind::End, b"", &metadata))?;
        self.flush()
    }

    fn write_entries(&mut self, directory: &File, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(too_deep());
        }
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }

            self.path.push(OsStr::from_bytes(name.to_bytes()));
            let kind = match entry.file_type() {
                FileType::Unknown => {
                    let flags = rustix::fs::AtFlags::SYMLINK_NOFOLLOW;
                    FileType::from_raw_mode(rustix::fs::statat(directory, name, flags)?.st_mode)
                }
                kind => kind,
            };
            match kind {
                FileType::Directory => self.write_directory(directory, name, depth)?,
                FileType::RegularFile => {
                    // A pipe that has replaced the file must not block this thread.
                    let file = open(directory.as_fd(), name, OFlags::NONBLOCK)?;
                    self.write_file(&file, name.to_bytes())?;
                }
                FileType::Symlink => self.write_link(directory, name)?,
                _ => {}
            }
            self.path.pop();
        }
        self.write_record(&Record::new(Kind::End, b"", &directory.metadata()?))
    }

    fn write_directory(&mut self, parent: &File, name: &CStr, depth: usize) -> io::Result<()> {
        let directory = open(parent.as_fd(), name, OFlags::DIRECTORY)?;
        self.write_record(&Record::new(Kind::Directory, name.to_bytes(), &directory.metadata()?))?;
        self.write_entries(&directory, depth + 1)
    }

    fn write_link(&mut self, parent: &File, name: &CStr) -> io::Result<()> {
        let metadata = open(parent.as_fd(), name, OFlags::PATH)?.metadata()?;
        let target = readlinkat(parent, name, Vec::new())?.into_bytes();
        self.write_record(&Record { target, ..Record::new(Kind::Link, name.to_bytes(), &metadata) })
    }

    fn write_file(&mut self, file: &File, name: &[u8]) -> io::Result<()> {
        let changed = || io::Error::other("it changed while it was copied");
        let before = file.metadata()?;
        if !before.is_file() {
            return Err(changed());
        }
        self.write_record(&Record::new(Kind::File, name, &before))?;

        let mut remaining = before.len();
        while remaining > 0 {
            let room = (CHUNK_BYTES - self.buffer.len()) as u64;
            let read = file.take(remaining.min(room)).read_to_end(&mut self.buffer)?;
            if read == 0 {
                return Err(changed());
            }
            remaining -= read as u64;
            if self.buffer.len() >= CHUNK_BYTES {
                self.flush()?;
            }
        }

        let after = file.metadata()?;
        if after.len() != before.len() || after.modified()? != before.modified()? {
            return Err(changed());
        }
        Ok(())
    }

    fn write_record(&mut self, record: &Record) -> io::Result<()> {
        record.append_to(&mut self.buffer);
        self.buffered_records += 1;
        if self.buffer.len() >= CHUNK_BYTES || self.buffered_records >= MAX_RECORDS_PER_CHUNK {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let data = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.buffered_records = 0;
        self.hasher.update(&data);
        let chunk = BlobChunk { data: data.into(), ..BlobChunk::default() };
        self.chunks.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Opens a regular file below a directory for reading. Follows no link.
///
/// # Errors
/// If the path leads out of the directory or through a link, or to anything but a regular file.
pub fn open_file(directory: BorrowedFd<'_>, path: &Path) -> io::Result<File> {
    let mut current = open(directory, c".", OFlags::DIRECTORY)?;
    let mut components = path.components().peekable();
    while let Some(component) = components.next() {
        let Component::Normal(name) = component else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let flags = if components.peek().is_some() { OFlags::DIRECTORY } else { OFlags::NONBLOCK };
        current = open(current.as_fd(), name, flags)?;
    }

    if !current.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(current)
}

fn open(parent: BorrowedFd<'_>, name: impl rustix::path::Arg, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}
