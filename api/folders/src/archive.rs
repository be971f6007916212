//! Writes stored files as a tar archive.

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;

use muster_blobs::Digest;
use tar::{Builder, EntryType, Header};

use crate::content::Part;
use crate::list::{Entry, EntryKind, List};
use crate::sets::Index;
use crate::store::Store;

const DIRECTORY_MODE: u32 = 0o755;

impl Store {
    /// Writes the file or directory `path` of a folder as an archive, whose one entry at the top is
    /// called `name`. Blocks.
    ///
    /// # Errors
    /// If a part is missing, or `output` fails.
    pub fn write_archive(
        &self,
        list: &List,
        path: &Path,
        name: &Path,
        output: impl Write,
    ) -> io::Result<()> {
        let read = |part: Part| fs::read(self.part_path(part.digest));
        write_entries(list.entries().iter().cloned(), read, path, name, output)
    }
}

impl Index {
    /// Like [`Store::write_archive`]. `input` has the bytes of [`Self::parts_below`] that path.
    ///
    /// # Errors
    /// If a part is missing or damaged, or `output` fails.
    pub fn write_archive(
        &self,
        mut input: impl Read,
        path: &Path,
        name: &Path,
        output: impl Write,
    ) -> io::Result<()> {
        let read = |part: Part| {
            let mut bytes = vec![0; part.size as usize];
            input.read_exact(&mut bytes).map(|()| bytes)
        };
        write_entries(self.all_entries(), read, path, name, output)
    }
}

fn write_entries(
    entries: impl Iterator<Item = Entry>,
    mut read: impl FnMut(Part) -> io::Result<Vec<u8>>,
    path: &Path,
    name: &Path,
    output: impl Write,
) -> io::Result<()> {
    let mut archive = Builder::new(output);
    if path.as_os_str().is_empty() {
        let mut header = header(EntryType::Directory, DIRECTORY_MODE, 0);
        archive.append_data(&mut header, name, io::empty())?;
    }

    for entry in entries {
        let Ok(inside) = entry.path.strip_prefix(path) else { continue };
        let path: std::path::PathBuf = name.iter().chain(inside).collect();
        match &entry.kind {
            EntryKind::Directory => {
                let mut header = header(EntryType::Directory, DIRECTORY_MODE, 0);
                archive.append_data(&mut header, path, io::empty())?;
            }
            EntryKind::Link(target) => {
                archive.append_link(&mut header(EntryType::Symlink, 0o777, 0), path, target)?;
            }
            EntryKind::File { content, mode } => {
                let parts = Parts { read: &mut read, remaining: content.parts(), current: None };
                let mut header = header(EntryType::Regular, *mode, content.size());
                archive.append_data(&mut header, path, parts)?;
            }
        }
    }
    archive.into_inner()?.flush()
}

fn header(kind: EntryType, mode: u32, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    header.set_mtime(now.as_secs());
    header
}

/// Reads the parts of a file one after the other.
struct Parts<'a, I> {
    read: &'a mut dyn FnMut(Part) -> io::Result<Vec<u8>>,
    remaining: I,
    current: Option<io::Cursor<Vec<u8>>>,
}

impl<I: Iterator<Item = Part>> Read for Parts<'_, I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(part) = &mut self.current
                && let length @ 1.. = part.read(buffer)?
            {
                return Ok(length);
            }
            let Some(next) = self.remaining.next() else { return Ok(0) };

            let bytes = (self.read)(next)?;
            if Digest::of(&bytes) != next.digest {
                return Err(io::Error::other(format!(
                    "the stored part {} is damaged",
                    next.digest
                )));
            }
            self.current = Some(io::Cursor::new(bytes));
        }
    }
}
