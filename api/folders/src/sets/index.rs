//! The list of a data set's files, and selections of their parts.

use std::ops::Range;
use std::path::{Component, Path, PathBuf};

use muster_blobs::Digest;
use muster_proto::v1 as wire;
use prost::Message as _;
use prost::bytes::Bytes;

use super::Error;
use crate::content::{Content, PART_BYTES, Part};
use crate::list::{Entry, EntryKind};

/// The limit for the files and directories of a version.
pub const MAX_ENTRIES: usize = 5_000_000;
/// The limit for an encoded index, which its readers keep in memory.
pub const MAX_INDEX_BYTES: u64 = 512 << 20;
/// What precedes each entry in an encoded `FolderList`.
const ENTRY_KEY: u8 = 0x0a;

/// Files and directories in the order of their paths, each after its parent. Entries are decoded
/// when they are read, so a file takes about 50 bytes and its path. Clones share them.
#[derive(Debug, Clone)]
pub struct Index {
    encoded: Bytes,
    pub files: u64,
    /// The size of all files.
    pub bytes: u64,
}

/// Checks and counts entries in their order.
#[derive(Debug, Default)]
struct Tally {
    last: PathBuf,
    /// The last entry if that is a directory, or else its parent.
    directory: PathBuf,
    entries: usize,
    files: u64,
    bytes: u64,
}

impl Tally {
    fn add(&mut self, Entry { path, kind }: Entry) -> Result<(), Error> {
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        let parent = path.parent().unwrap_or(&path);
        if !is_plain || path <= self.last || !self.directory.starts_with(parent) {
            return Err(Error::InvalidPath(path));
        }

        match kind {
            EntryKind::Link(_) => return Err(Error::SpecialFile(path)),
            EntryKind::Directory => self.directory.clone_from(&path),
            EntryKind::File { content, .. } => {
                parent.clone_into(&mut self.directory);
                self.files += 1;
                self.bytes += content.size();
            }
        }
        self.last = path;
        self.entries += 1;
        if self.entries > MAX_ENTRIES { Err(Error::TooManyFiles) } else { Ok(()) }
    }
}

impl Index {
    /// Reads the index that has a digest.
    ///
    /// # Errors
    /// If the bytes have another digest, or an entry could lead out of the folder.
    pub fn decode(encoded: Vec<u8>, digest: Digest) -> Result<Self, Error> {
        if Digest::of(&encoded) != digest {
            return Err(Error::DamagedIndex);
        }

        let mut tally = Tally::default();
        let mut rest = &encoded[..];
        while !rest.is_empty() {
            tally.add(take_entry(&mut rest).ok_or(Error::DamagedIndex)?)?;
        }
        Ok(Self { encoded: encoded.into(), files: tally.files, bytes: tally.bytes })
    }

    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// Computes the digest that identifies the files.
    pub fn digest(&self) -> Digest {
        Digest::of(&self.encoded)
    }

    /// Returns the entries, each with the offset that [`Self::entry_at`] takes.
    fn entries(&self) -> impl Iterator<Item = (usize, Entry)> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || Some((self.encoded.len() - rest.len(), take_entry(&mut rest)?)))
    }

    pub fn all_entries(&self) -> impl Iterator<Item = Entry> {
        self.entries().map(|(_, entry)| entry)
    }

    pub fn directories(&self) -> impl Iterator<Item = PathBuf> {
        self.entries().filter_map(|(_, it)| (it.kind == EntryKind::Directory).then_some(it.path))
    }

    pub(super) fn entry_at(&self, offset: usize) -> Option<Entry> {
        take_entry(&mut self.encoded.get(offset..)?)
    }

    pub(super) fn listed_files(&self) -> impl Iterator<Item = ListedFile> {
        let mut next_part = 0;
        self.entries().filter_map(move |(offset, Entry { path, kind })| {
            let EntryKind::File { content, mode } = kind else { return None };
            let first_part = next_part;
            next_part += content.digests().len();
            Some(ListedFile { offset, path, content, mode, first_part })
        })
    }

    /// Selects the parts of the file at `path`, or of all files in the directory there.
    pub fn parts_below(&self, path: &Path) -> Parts {
        let mut parts = Parts::default();
        for file in self.listed_files().filter(|file| file.path.starts_with(path)) {
            for (number, _) in file.parts() {
                parts.set(number, true);
            }
        }
        parts
    }

    /// Returns the size of some parts.
    pub fn size_of(&self, parts: &Parts) -> u64 {
        self.listed_files().map(|file| file.among(parts).map(|part| part.size).sum::<u64>()).sum()
    }
}

fn take_entry(rest: &mut &[u8]) -> Option<Entry> {
    *rest = rest.strip_prefix(&[ENTRY_KEY])?;
    Entry::from_wire(wire::FolderEntry::decode_length_delimited(rest).ok()?).ok()
}

/// A file of an index.
pub(super) struct ListedFile {
    pub(super) offset: usize,
    pub(super) path: PathBuf,
    pub(super) content: Content,
    pub(super) mode: u32,
    first_part: usize,
}

impl ListedFile {
    /// Returns its parts with their numbers in the index.
    pub(super) fn parts(&self) -> impl Iterator<Item = (usize, Part)> {
        (self.first_part..).zip(self.content.parts())
    }

    pub(super) fn among(&self, parts: &Parts) -> impl Iterator<Item = Part> {
        self.parts().filter(|(number, _)| parts.contains(*number)).map(|(_, part)| part)
    }
}

/// Makes an index of entries that are added in the order of their paths.
#[derive(Debug, Default)]
pub struct IndexBuilder {
    encoded: Vec<u8>,
    tally: Tally,
}

impl IndexBuilder {
    pub(super) fn add(&mut self, entry: Entry) -> Result<(), Error> {
        self.encoded.push(ENTRY_KEY);
        self.encoded.extend(entry.to_wire().encode_length_delimited_to_vec());
        if self.encoded.len() as u64 > MAX_INDEX_BYTES {
            return Err(Error::TooManyFiles);
        }
        self.tally.add(entry)
    }

    /// Adds a file and its missing parents. `digests` are those of its [`part_ranges`].
    ///
    /// # Errors
    /// If the path is invalid or out of order, or the index is full.
    pub fn add_file(&mut self, path: &Path, size: u64, digests: Vec<Digest>) -> Result<(), Error> {
        let parents = path.ancestors().skip(1);
        let missing: Vec<_> =
            parents.take_while(|it| !self.tally.directory.starts_with(it)).collect();
        for parent in missing.into_iter().rev() {
            self.add(Entry { path: parent.to_owned(), kind: EntryKind::Directory })?;
        }

        let content = Content::new(digests, size).ok_or_else(|| Error::Changed(path.to_owned()))?;
        self.add(Entry { path: path.to_owned(), kind: EntryKind::File { content, mode: 0o644 } })
    }

    pub fn finish(self) -> Index {
        Index { encoded: self.encoded.into(), files: self.tally.files, bytes: self.tally.bytes }
    }
}

/// Returns where the parts of a file of this size are.
pub fn part_ranges(size: u64) -> impl Iterator<Item = Range<u64>> {
    (0..size).step_by(PART_BYTES as usize).map(move |start| start..size.min(start + PART_BYTES))
}

/// Some parts of an index: one bit for each, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parts(pub Vec<u8>);

impl Parts {
    pub fn contains(&self, number: usize) -> bool {
        self.0.get(number / 8).is_some_and(|byte| byte & (1 << (number % 8)) != 0)
    }

    pub(super) fn set(&mut self, number: usize, is_included: bool) {
        self.0.resize(self.0.len().max(number / 8 + 1), 0);
        let byte = &mut self.0[number / 8];
        *byte = *byte & !(1 << (number % 8)) | (u8::from(is_included) << (number % 8));
    }
}
