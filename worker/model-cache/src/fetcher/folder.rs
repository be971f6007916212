//! The folder that receives a model. All writes go through it, so that its limits always apply.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{Read, Write as _};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::Ordering;

use super::{EXPECTED_BYTES, Error, MAX_FILES, WRITTEN_BYTES};
use crate::task::Destination;

const BUFFER_BYTES: usize = 1 << 18;
const MAX_DEPTH: usize = 64;

/// It never holds a symbolic link, so a path without `..` stays inside.
pub(super) struct Folder {
    to: Destination,
    max_bytes: Cell<u64>,
    bytes: Cell<u64>,
    entries: Cell<usize>,
}

impl Folder {
    pub(super) fn new(to: Destination) -> Self {
        Self { max_bytes: Cell::new(to.max_bytes), to, bytes: Cell::new(0), entries: Cell::new(0) }
    }

    /// Announces the sizes of the files to come, and refuses them at once if they cannot fit.
    pub(super) fn expect(&self, sizes: impl Iterator<Item = u64>) -> Result<(), Error> {
        let total = sizes.fold(0, u64::saturating_add);
        EXPECTED_BYTES.store(total, Ordering::Relaxed);
        if total > self.max_bytes.get() {
            Err(Error::NoSpace(self.max_bytes.get()))
        } else {
            Ok(())
        }
    }

    /// Returns the full path of an entry.
    pub(super) fn path(&self, name: &Path) -> Result<PathBuf, Error> {
        let is_plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
        if !name.components().all(is_plain) || name.components().count() > MAX_DEPTH {
            return Err(Error::Escapes(name.to_owned()));
        }
        Ok(self.to.folder.join(name))
    }

    /// Counts a new entry, and creates the folders above it.
    pub(super) fn add(&self, name: &Path) -> Result<PathBuf, Error> {
        let path = self.path(name)?;
        let new_parents = path.ancestors().skip(1).take_while(|parent| !parent.exists()).count();
        self.entries.set(self.entries.get() + 1 + new_parents);
        if self.entries.get() > MAX_FILES {
            return Err(Error::TooManyFiles);
        }
        fs::create_dir_all(path.parent().unwrap_or(&path))?;
        Ok(path)
    }

    pub(super) fn create(&self, name: &Path) -> Result<File, Error> {
        File::create(self.add(name)?).map_err(|source| Error::File { path: name.into(), source })
    }

    /// Keeps at most `limit` of a file's bytes, and returns the file with their number. Reading
    /// starts at its beginning, and writing appends.
    pub(super) fn continue_file(&self, name: &Path, limit: u64) -> Result<(File, u64), Error> {
        let opened = File::options().read(true).append(true).create(true).open(self.add(name)?);
        let file = opened.map_err(|source| Error::File { path: name.into(), source })?;
        let kept = file.metadata()?.len().min(limit);
        file.set_len(kept)?;
        self.bytes.set(self.bytes.get() + kept);
        Ok((file, kept))
    }

    /// Counts the space that the files of an earlier attempt take as available.
    pub(super) fn credit_existing(&self) {
        self.max_bytes.set(self.to.max_bytes + muster_disk::usage(&self.to.folder));
    }

    pub(super) fn clear(&self) -> Result<(), Error> {
        for entry in fs::read_dir(&self.to.folder)? {
            muster_disk::remove_tree(&entry?.path())?;
        }
        Ok(())
    }

    pub(super) fn write(&self, file: &mut File, bytes: &[u8]) -> Result<(), Error> {
        self.bytes.set(self.bytes.get() + bytes.len() as u64);
        if self.bytes.get() > self.max_bytes.get() {
            return Err(Error::NoSpace(self.max_bytes.get()));
        }
        WRITTEN_BYTES.store(self.bytes.get(), Ordering::Relaxed);
        Ok(file.write_all(bytes)?)
    }

    /// Writes a file, and returns its size.
    pub(super) fn copy(&self, name: &Path, mut content: impl Read) -> Result<u64, Error> {
        let mut file = self.create(name)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        let mut size = 0;
        while let length @ 1.. = content.read(&mut buffer)? {
            self.write(&mut file, &buffer[..length])?;
            size += length as u64;
        }
        Ok(size)
    }
}
