//! Reads a folder that is stored as parts as the entries of a [tree](crate::tree).

use std::fs;
use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};

use muster_blobs::Digest;

use crate::content::Part;
use crate::list::{Entry, EntryKind, List};
use crate::sets::Index;
use crate::store::Store;
use crate::tree::{self, Kind, Writer};

const DIRECTORY_MODE: u32 = 0o755;

impl Store {
    /// Writes the stream of the file or directory `path` of a folder. Blocks.
    ///
    /// # Errors
    /// If a part is missing or damaged, or `output` fails.
    pub fn write_tree(&self, list: &List, path: &Path, output: impl Write) -> io::Result<()> {
        let read = |part: Part| fs::read(self.part_path(part.digest));
        Writer::with(output, |writer| {
            visit(list.entries().iter().cloned(), read, path, |entry, it| writer.add(entry, it))
        })
    }
}

impl Index {
    /// Passes the entries at `path` to `take`, which must read their whole contents. `input` has
    /// the bytes of [`Self::parts_below`] that path. Blocks.
    ///
    /// # Errors
    /// If a part is missing or damaged, or `take` fails.
    pub fn read_tree(
        &self,
        mut input: impl Read,
        path: &Path,
        take: impl FnMut(&tree::Entry, &mut dyn BufRead) -> io::Result<()>,
    ) -> io::Result<()> {
        let read = |part: Part| {
            let mut bytes = vec![0; part.size as usize];
            input.read_exact(&mut bytes).map(|()| bytes)
        };
        visit(self.all_entries(), read, path, take)
    }
}

fn visit(
    entries: impl Iterator<Item = Entry>,
    mut read: impl FnMut(Part) -> io::Result<Vec<u8>>,
    top: &Path,
    mut take: impl FnMut(&tree::Entry, &mut dyn BufRead) -> io::Result<()>,
) -> io::Result<()> {
    let root = Entry { path: PathBuf::new(), kind: EntryKind::Directory };
    for Entry { path, kind } in std::iter::once(root).chain(entries) {
        let Ok(inside) = path.strip_prefix(top) else { continue };
        let entry = |kind, mode| tree::Entry::new(inside.to_owned(), kind, mode);
        match kind {
            EntryKind::Directory => {
                take(&entry(Kind::Directory, DIRECTORY_MODE), &mut io::empty())?
            }
            EntryKind::Link(to) => take(&entry(Kind::Link(to.into()), 0o777), &mut io::empty())?,
            EntryKind::File { content, mode } => {
                let current = io::Cursor::default();
                let mut parts = Parts { read: &mut read, remaining: content.parts(), current };
                take(&entry(Kind::File { size: content.size() }, mode), &mut parts)?;
            }
        }
    }
    Ok(())
}

/// Reads and verifies the parts of a file one after the other.
struct Parts<'a, I> {
    read: &'a mut dyn FnMut(Part) -> io::Result<Vec<u8>>,
    remaining: I,
    current: io::Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = Part>> BufRead for Parts<'_, I> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.current.fill_buf()?.is_empty()
            && let Some(next) = self.remaining.next()
        {
            let bytes = (self.read)(next)?;
            if Digest::of(&bytes) != next.digest {
                let message = format!("the stored part {} is damaged", next.digest);
                return Err(io::Error::other(message));
            }
            self.current = io::Cursor::new(bytes);
        }
        self.current.fill_buf()
    }

    fn consume(&mut self, amount: usize) {
        self.current.consume(amount);
    }
}

impl<I: Iterator<Item = Part>> Read for Parts<'_, I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
