//! Finds the parts that a directory lacks, and writes them as they arrive.

use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use muster_blobs::Hasher;

use super::index::ListedFile;
use super::{Error, Index, Parts};
use crate::content::{Content, Part, Stamp};
use crate::list::EntryKind;

/// A node's copy that is being filled. All accounts can read it, and versions share its files
/// through hard links. Nobody else may write there. All methods block.
#[derive(Debug)]
pub struct Receiver {
    index: Index,
    root: PathBuf,
    missing: Parts,
}

impl Receiver {
    /// Prepares `root`. Whatever an earlier attempt has left there is verified and used.
    ///
    /// # Errors
    /// If the directory cannot be read or written.
    pub fn new(index: Index, root: PathBuf) -> Result<Self, Error> {
        let is_resumed = root.exists();
        for path in std::iter::once(PathBuf::new()).chain(index.directories()) {
            let path = root.join(path);
            fs::create_dir_all(&path)
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)))
                .map_err(Error::file(&path))?;
        }

        let mut receiver = Self { index: index.clone(), root, missing: Parts::default() };
        for listed in index.listed_files() {
            receiver.compare(&listed, is_resumed).map_err(Error::file(&listed.path))?;
        }
        Ok(receiver)
    }

    /// Notes the missing parts of a file, or completes it if there are none.
    fn compare(&mut self, listed: &ListedFile, is_resumed: bool) -> io::Result<()> {
        let path = self.root.join(&listed.path);
        let found = if is_resumed && path.exists() { Some(Content::of_file(&path)?) } else { None };
        let mut present = found.iter().flat_map(Content::digests);
        for (number, part) in listed.parts() {
            self.missing.set(number, present.next() != Some(&part.digest));
        }

        if found.as_ref() == Some(&listed.content) {
            return seal(listed, &File::open(&path)?);
        }
        if let Some(found) = &found {
            fs::set_permissions(&path, Permissions::from_mode(0o644))?;
            self.open(listed)?.set_len(found.size().min(listed.content.size()))?;
        }
        if listed.among(&self.missing).next().is_none() {
            seal(listed, &self.open(listed)?)?;
        }
        Ok(())
    }

    /// Links the missing files that the read-only directory of another index has, under any path.
    pub fn link_from(&mut self, other: &Index, other_root: &Path) {
        let hasher = RandomState::new();
        let key = |file: &ListedFile| hasher.hash_one((&file.content, file.mode));
        let offsets: HashMap<u64, usize> =
            other.listed_files().map(|file| (key(&file), file.offset)).collect();

        for listed in self.index.listed_files() {
            if listed.among(&self.missing).next().is_some()
                && let Some(donor) = offsets.get(&key(&listed)).and_then(|at| other.entry_at(*at))
                && let EntryKind::File { content, mode } = &donor.kind
                && (content, *mode) == (&listed.content, listed.mode)
                && let source = other_root.join(&donor.path)
                && source.symlink_metadata().is_ok_and(|it| is_as_received(content, &source, &it))
                && fs::hard_link(&source, self.root.join(&listed.path)).is_ok()
            {
                for (number, _) in listed.parts() {
                    self.missing.set(number, false);
                }
            }
        }
    }

    /// The parts that [`Self::receive`] expects.
    pub fn missing(&self) -> &Parts {
        &self.missing
    }

    /// Reads the missing parts. After an error, it can be called for those that remain.
    ///
    /// # Errors
    /// If the input ends early or has other bytes, or a file cannot be written.
    pub fn receive(&mut self, input: &mut impl BufRead) -> Result<(), Error> {
        for listed in self.index.listed_files() {
            if listed.among(&self.missing).next().is_none() {
                continue;
            }

            let file = self.open(&listed).map_err(Error::file(&listed.path))?;
            for (number, part) in listed.parts() {
                if self.missing.contains(number) {
                    write_part(input, &file, part, &listed.path)?;
                    self.missing.set(number, false);
                }
            }
            seal(&listed, &file).map_err(Error::file(&listed.path))?;
        }
        Ok(())
    }

    fn open(&self, listed: &ListedFile) -> io::Result<File> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(listed.mode & 0o111 | 0o644);
        options.open(self.root.join(&listed.path))
    }
}

fn seal(listed: &ListedFile, file: &File) -> io::Result<()> {
    file.set_permissions(Permissions::from_mode(listed.mode & 0o111 | 0o444))?;
    listed.content.stamp(file, Stamp::Base)
}

/// Whether a read-only file still has its content. It is read only if it has lost its stamp.
pub(super) fn is_as_received(content: &Content, path: &Path, found: &Metadata) -> bool {
    found.is_file()
        && found.len() == content.size()
        && (content.stamp_of(found) == Some(Stamp::Base) || content.is_in(path))
}

fn write_part(input: &mut impl BufRead, file: &File, part: Part, path: &Path) -> Result<(), Error> {
    let mut hasher = Hasher::default();
    let mut written = 0;
    while written < part.size {
        let Ok(available @ [_, ..]) = input.fill_buf() else { return Err(Error::Interrupted) };
        let length = available.len().min((part.size - written) as usize);
        hasher.update(&available[..length]);
        file.write_all_at(&available[..length], part.offset + written)
            .map_err(Error::file(path))?;
        input.consume(length);
        written += length as u64;
    }
    if hasher.finish() == part.digest { Ok(()) } else { Err(Error::Changed(path.to_owned())) }
}
