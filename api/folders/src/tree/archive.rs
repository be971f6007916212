//! Converts trees to and from tar, for the ends that cannot run Muster's code: browsers, and `sh`
//! in a replica.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Component, Path, PathBuf};

use rustix::fs::Timespec;
use tar::{Builder, EntryType, Header};
use tokio::sync::oneshot;

use super::chunks::{ByteStream, CHUNK_BYTES, ChunkReader, produce, read_stream};
use super::entry::{Entry, Kind};
use super::incomplete;
use super::receive::Receiver;
use super::write::for_each_piece;
use crate::outputs::join;

const BLOCK_BYTES: usize = 512;

/// Writes the entries of a tree as a tar archive. All methods block.
pub struct Archive<W: Write> {
    builder: Builder<W>,
    top: PathBuf,
}

impl<W: Write> Archive<W> {
    /// Starts an archive in which the top of the tree is called `top`.
    pub fn new(output: W, top: PathBuf) -> Self {
        Self { builder: Builder::new(output), top }
    }

    /// Adds an entry with its content.
    ///
    /// # Errors
    /// If the content is shorter than the entry says, or the output fails.
    pub fn add(&mut self, entry: &Entry, content: &mut dyn Read) -> io::Result<()> {
        let path = join(&self.top, &entry.path);
        let mut header = Header::new_gnu();
        header.set_size(entry.size());
        header.set_mode(entry.mode & 0o777);
        header.set_mtime(entry.modified.tv_sec.try_into().unwrap_or(0));
        match &entry.kind {
            Kind::Directory => header.set_entry_type(EntryType::Directory),
            Kind::File { .. } => header.set_entry_type(EntryType::Regular),
            Kind::Link(target) => {
                header.set_entry_type(EntryType::Symlink);
                return self.builder.append_link(&mut header, path, target);
            }
        }

        let mut content = content.take(entry.size());
        self.builder.append_data(&mut header, path, &mut content)?;
        if content.limit() > 0 { Err(incomplete()) } else { Ok(()) }
    }

    /// Ends the archive. With a `marker`, its last entry is an empty file of that name.
    ///
    /// # Errors
    /// If the output fails.
    pub fn finish(mut self, marker: Option<&str>) -> io::Result<()> {
        if let Some(name) = marker {
            self.top = name.into();
            self.add(&Entry::new(PathBuf::new(), Kind::File { size: 0 }, 0o600), &mut io::empty())?;
        }
        self.builder.into_inner()?.flush()
    }
}

/// Converts the stream of a tree into the content of its top if that is a file, and else into an
/// archive. In the first case, the size of the file is sent before the first chunk.
///
/// The last chunk comes only once the stream has been verified.
pub fn for_browser(tree: ByteStream, top: PathBuf) -> (ByteStream, oneshot::Receiver<u64>) {
    let (sender, size) = oneshot::channel();
    let chunks = produce(move |mut output| async move {
        let convert = move |input: &mut ChunkReader| {
            let mut sender = Some(sender);
            let mut unused = Some(&mut output);
            let mut archive = None;
            super::read(input, |entry, content| {
                if let Some(output) = unused.take() {
                    if entry.path.is_empty() && matches!(entry.kind, Kind::File { .. }) {
                        // The caller may not need the size.
                        let _ = sender.take().map(|sender| sender.send(entry.size()));
                        return for_each_piece(content, entry.size(), |it| output.write_all(it));
                    }
                    archive = Some(Archive::new(output, top.clone()));
                }
                archive.as_mut().ok_or_else(super::damaged)?.add(entry, content)
            })?;
            let rest = archive.or(unused.map(|output| Archive::new(output, top)));
            rest.map_or(Ok(()), |archive| archive.finish(None))?;
            output.flush()
        };
        read_stream(tree, convert).await?
    });
    (chunks, size)
}

impl Receiver {
    /// Adds all entries of a tar archive that has one entry at its top. Blocks.
    ///
    /// # Errors
    /// If the archive is incomplete or leads out of its top, or an entry cannot be written.
    pub fn read_archive(&self, input: impl Read) -> io::Result<()> {
        let mut archive = tar::Archive::new(BufReader::with_capacity(CHUNK_BYTES, input));
        let mut top = None;
        for found in archive.entries()? {
            let found = found?;
            let path = below_top(&found.path()?, &mut top)?;
            let target = found.link_name()?.unwrap_or_default().into_owned();
            let header = found.header();
            let entry_type = header.entry_type();
            let kind = match entry_type {
                EntryType::Fifo | EntryType::Char | EntryType::Block => continue,
                EntryType::Directory => Kind::Directory,
                EntryType::Symlink => Kind::Link(target.clone()),
                _ => Kind::File { size: found.size() },
            };
            let modified = Timespec { tv_sec: header.mtime()?.cast_signed(), tv_nsec: 0 };
            let entry = Entry { modified, ..Entry::new(path, kind, header.mode()?) };

            if entry_type == EntryType::Link {
                self.add_hard_link(&entry, &below_top(&target, &mut top)?)?;
            } else {
                let capacity = entry.size().min(CHUNK_BYTES as u64) as usize;
                self.add(&entry, &mut BufReader::with_capacity(capacity, found))?;
            }
        }
        check_end(archive.into_inner())
    }
}

/// Returns a name of an archive without its first component, which all names must share.
fn below_top(name: &Path, top: &mut Option<PathBuf>) -> io::Result<PathBuf> {
    let mut parts = name.components().filter(|part| *part != Component::CurDir);
    let is_plain = parts.clone().all(|part| matches!(part, Component::Normal(_)));
    let first: PathBuf = parts.next().into_iter().collect();
    if !is_plain || *top.get_or_insert_with(|| first.clone()) != first {
        let message = format!("the archive leads out of the copy: {}", name.display());
        return Err(io::Error::other(message));
    }
    Ok(parts.collect())
}

/// Reads what follows the last entry of an archive.
///
/// A tar reader stops without an error at the end of its input, and at the first block of zeros
/// where it expects a header. Neither means that it has seen every file.
fn check_end(rest: impl BufRead) -> io::Result<()> {
    let mut zeros = 0;
    for byte in rest.bytes() {
        if byte? != 0 {
            let message = "the transfer is damaged, probably because a file grew while it was \
                           read; try again when the job has stopped writing";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        zeros += 1;
    }
    // An archive ends with two blocks of zeros, of which the tar reader has consumed one.
    if zeros < BLOCK_BYTES { Err(incomplete()) } else { Ok(()) }
}
