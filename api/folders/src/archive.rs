//! Writes stored files as a tar archive.

use std::fs;
use std::io::{self, Read, Write};
use std::path::Path;

use muster_blobs::Digest;
use tar::{Builder, EntryType, Header};

use crate::list::{EntryKind, List};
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
        let mut archive = Builder::new(output);
        if path.as_os_str().is_empty() {
            let mut header = header(EntryType::Directory, DIRECTORY_MODE, 0);
            archive.append_data(&mut header, name, io::empty())?;
        }

        for entry in list.entries() {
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
                    let parts = Parts { store: self, remaining: content.digests(), current: None };
                    let mut header = header(EntryType::Regular, *mode, content.size());
                    archive.append_data(&mut header, path, parts)?;
                }
            }
        }
        archive.into_inner()?.flush()
    }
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
struct Parts<'a> {
    store: &'a Store,
    remaining: &'a [Digest],
    current: Option<io::Cursor<Vec<u8>>>,
}

impl Read for Parts<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(part) = &mut self.current
                && let length @ 1.. = part.read(buffer)?
            {
                return Ok(length);
            }
            let Some((next, rest)) = self.remaining.split_first() else { return Ok(0) };

            let bytes = fs::read(self.store.part_path(*next))?;
            if Digest::of(&bytes) != *next {
                return Err(io::Error::other(format!("the stored part {next} is damaged")));
            }
            self.current = Some(io::Cursor::new(bytes));
            self.remaining = rest;
        }
    }
}
