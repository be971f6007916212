//! Encodes a tree. Everything here blocks.

use std::fs::{File, Metadata};
use std::io::{self, BufRead, Read as _, Seek as _, Write};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

use muster_blobs::{BlobChunk, Chunks};
use prost::Message as _;
use rustix::fs::{CWD, Mode, OFlags, openat};
use tonic::Status;
use xxhash_rust::xxh3::Xxh3;

use super::chunks::{CHUNK_BYTES, ChunkWriter, write_stream};
use super::entry::{Entry, Kind, MAGIC, Missed, Record};
use super::incomplete;
use crate::outputs::with_path;

/// Keeps a stream of many small files from a slow disk from looking stalled.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The sending side of a stream. A reader accepts the stream only after [`Self::finish`].
pub struct Writer<W> {
    output: W,
    hasher: Xxh3,
    buffer: Vec<u8>,
    flushed_at: Instant,
}

/// The writer of a stream to another node.
pub type Sender = Writer<ChunkWriter<Result<BlobChunk, Status>>>;

/// What happens to a file to which a program appends while it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Growth {
    /// It is sent with the size that it had at first.
    Ignored,
    /// It counts as changed, because the original may be deleted after the transfer.
    Refused,
}

/// Returns the stream of the tree that `work` writes. It runs on a thread that may block, where it
/// can first take on another account's rights.
pub fn send(work: impl FnOnce(&mut Sender) -> io::Result<()> + Send + 'static) -> Chunks {
    let chunk = |data: Vec<u8>| Ok(BlobChunk { data: data.into(), ..BlobChunk::default() });
    Box::pin(write_stream(chunk, move |output| {
        Writer::with(output, work).map_err(|error| Status::failed_precondition(error.to_string()))
    }))
}

impl<W: Write> Writer<W> {
    /// Starts a stream.
    ///
    /// # Errors
    /// If the output fails.
    pub fn new(output: W) -> io::Result<Self> {
        let buffer = vec![0; CHUNK_BYTES];
        let mut writer = Self { output, hasher: Xxh3::new(), buffer, flushed_at: Instant::now() };
        writer.put(&MAGIC)?;
        Ok(writer)
    }

    /// Writes the whole stream of what `work` adds.
    ///
    /// # Errors
    /// If `work` or the output fails.
    pub fn with(output: W, work: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        let mut writer = Self::new(output)?;
        work(&mut writer)?;
        writer.finish()
    }

    /// Ends the stream.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self) -> io::Result<()> {
        self.put_record(&Record::default())?;
        self.output.write_all(&self.hasher.digest128().to_be_bytes())?;
        self.output.flush()
    }

    /// Adds an entry with its content.
    ///
    /// # Errors
    /// If the content is shorter than the entry says, or the output fails.
    pub fn add(&mut self, entry: &Entry, content: &mut dyn BufRead) -> io::Result<()> {
        self.put_record(&Record::of_entry(entry))?;
        for_each_piece(content, entry.size(), |piece| self.put(piece))
    }

    /// Adds a directory, which may have been opened with `O_PATH`, and everything in it.
    ///
    /// # Errors
    /// If an entry cannot be read whole, or the output fails.
    pub fn write(&mut self, directory: BorrowedFd<'_>) -> io::Result<()> {
        self.write_walk(muster_disk::walk_beneath(open(directory, ".", OFlags::PATH)?))
    }

    /// Like [`Self::write`], but does not need `/proc`. The directory's owner can lead this walk
    /// elsewhere, so the thread must have no more rights than the owner.
    ///
    /// # Errors
    /// If an entry cannot be read whole, or the output fails.
    pub fn write_confined(&mut self, directory: &Path) -> io::Result<()> {
        self.write_walk(muster_disk::walk(directory))
    }

    fn write_walk(&mut self, walk: muster_disk::Walk) -> io::Result<()> {
        for found in walk {
            let muster_disk::WalkEntry { path, relative, metadata } = found?;
            if metadata.is_file() {
                // A pipe that has replaced the file must not block this thread.
                self.require_file(&relative, open(CWD, &path, OFlags::NONBLOCK), Growth::Refused)?;
            } else if let Some(entry) =
                Entry::of(&relative, &path, &metadata).map_err(with_path(&relative))?
            {
                self.add(&entry, &mut io::empty())?;
            }
        }
        Ok(())
    }

    /// Adds some regular files below a directory, which are named `0`, `1` and so on.
    ///
    /// # Errors
    /// If a file cannot be read whole, or the output fails.
    pub fn write_files<'p>(
        &mut self,
        directory: BorrowedFd<'_>,
        paths: impl Iterator<Item = &'p Path>,
    ) -> io::Result<()> {
        let metadata = open(directory, ".", OFlags::PATH)?.metadata()?;
        let top = Entry::with_metadata(Path::new(""), Kind::Directory, &metadata);
        self.add(&top, &mut io::empty())?;
        for (position, path) in paths.enumerate() {
            let name = PathBuf::from(position.to_string());
            let sent = self.put_file(&name, open_file(directory, path), Growth::Refused)?;
            sent.map_err(io::Error::other).map_err(with_path(path))?;
        }
        Ok(())
    }

    /// Adds the files that a reader has chosen, which are named `0`, `1` and so on. The stream goes
    /// on after one that is missing, and says why it is.
    pub(crate) fn write_chosen(
        &mut self,
        files: impl Iterator<Item = io::Result<File>>,
    ) -> io::Result<()> {
        for (position, file) in files.enumerate() {
            let name = PathBuf::from(position.to_string());
            if let Err(reason) = self.put_file(&name, file, Growth::Ignored)? {
                self.put_record(&Record::of_missed(&name, reason))?;
            }
        }
        Ok(())
    }

    /// Adds a file to which a running program may still append.
    pub(crate) fn add_file(&mut self, path: &Path, file: io::Result<File>) -> io::Result<()> {
        self.require_file(path, file, Growth::Ignored)
    }

    fn require_file(
        &mut self,
        path: &Path,
        file: io::Result<File>,
        growth: Growth,
    ) -> io::Result<()> {
        self.put_file(path, file, growth)?.map_err(io::Error::other).map_err(with_path(path))
    }

    /// Writes a file with the size that it has now. The outer error is that of the output.
    fn put_file(
        &mut self,
        path: &Path,
        file: io::Result<File>,
        growth: Growth,
    ) -> io::Result<Result<(), Missed>> {
        let (before, mut file) = match file.and_then(|file| Ok((file.metadata()?, file))) {
            Ok((metadata, _)) if !metadata.is_file() => return Ok(Err(Missed::Changed)),
            Ok(opened) => opened,
            Err(error) => return Ok(Err(error.into())),
        };
        let entry = Entry::with_metadata(path, Kind::File { size: before.len() }, &before);
        self.put_record(&Record::of_entry(&entry))?;

        let hasher_at_start = self.hasher.clone();
        let mut verdict = Ok(());
        let mut remaining = before.len();
        while remaining > 0 {
            let piece = &mut self.buffer[..remaining.min(CHUNK_BYTES as u64) as usize];
            // After a failure, the reader still expects as many bytes, and then discards them.
            verdict = verdict.and_then(|()| {
                file.read_exact(piece).map_err(|error| match error.kind() {
                    io::ErrorKind::UnexpectedEof => Missed::Changed,
                    _ => error.into(),
                })
            });
            self.hasher.update(piece);
            self.output.write_all(piece)?;
            remaining -= piece.len() as u64;
        }

        Ok(verdict.and_then(|()| {
            let is_whole = is_unchanged(&file, &before)?
                || growth == Growth::Ignored
                    && digest_of_start(&file, before.len(), hasher_at_start)?
                        == self.hasher.digest128();
            if is_whole { Ok(()) } else { Err(Missed::Changed) }
        }))
    }

    fn put_record(&mut self, record: &Record) -> io::Result<()> {
        if self.flushed_at.elapsed() > FLUSH_INTERVAL {
            self.output.flush()?;
            self.flushed_at = Instant::now();
        }
        let bytes = record.encode_to_vec();
        self.put(&(bytes.len() as u32).to_le_bytes())?;
        self.put(&bytes)
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hasher.update(bytes);
        self.output.write_all(bytes)
    }
}

fn is_unchanged(file: &File, before: &Metadata) -> io::Result<bool> {
    let after = file.metadata()?;
    Ok(after.len() == before.len() && after.modified()? == before.modified()?)
}

/// Continues a digest with the first bytes of a file.
fn digest_of_start(mut file: &File, size: u64, mut hasher: Xxh3) -> Result<u128, Missed> {
    file.rewind()?;
    let hashed = for_each_piece(&mut io::BufReader::with_capacity(CHUNK_BYTES, file), size, |it| {
        hasher.update(it);
        Ok(())
    });
    hashed.map(|()| hasher.digest128()).or(Err(Missed::Changed))
}

/// Passes exactly `size` bytes to `take`, in pieces of at most [`CHUNK_BYTES`].
pub(super) fn for_each_piece(
    content: &mut dyn BufRead,
    mut size: u64,
    mut take: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    while size > 0 {
        let available = content.fill_buf()?;
        let length = size.min(available.len().min(CHUNK_BYTES) as u64) as usize;
        if length == 0 {
            return Err(incomplete());
        }
        take(&available[..length])?;
        content.consume(length);
        size -= length as u64;
    }
    Ok(())
}

/// Opens a regular file below a directory for reading. Follows no link.
///
/// # Errors
/// If the path leads out of the directory or through a link, or to anything but a regular file.
pub fn open_file(directory: BorrowedFd<'_>, path: &Path) -> io::Result<File> {
    let mut current: Option<File> = None;
    let mut components = path.components().peekable();
    while let Some(component) = components.next() {
        let Component::Normal(name) = component else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let is_last = components.peek().is_none();
        let flags = if is_last { OFlags::NONBLOCK } else { OFlags::PATH | OFlags::DIRECTORY };
        current = Some(open(current.as_ref().map_or(directory, File::as_fd), name, flags)?);
    }

    match current {
        Some(file) if file.metadata()?.is_file() => Ok(file),
        _ => Err(io::Error::other("it is not a regular file")),
    }
}

fn open(parent: BorrowedFd<'_>, name: impl rustix::path::Arg, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}
