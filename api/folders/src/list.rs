//! The list of a folder's entries, and its encoding.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Component, Path, PathBuf};

use muster_blobs::Digest;
use muster_proto::v1 as wire;
use muster_proto::v1::folder_entry::What as Wire;
use prost::Message as _;

use crate::content::Content;
use crate::error::Error;

/// The entries of a folder, sorted by path. Every entry's parent is a directory that precedes it,
/// so no entry can lead out of the folder.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct List(Vec<Entry>);

/// A file, directory or symbolic link in a folder.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The path relative to the folder.
    pub path: PathBuf,
    /// The type of the entry, with its content or target.
    pub kind: EntryKind,
}

/// The type of an entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A directory.
    Directory,
    /// A regular file.
    File {
        /// The size and the digests of its parts.
        content: Content,
        /// The permission bits, as in chmod.
        mode: u32,
    },
    /// A symbolic link and its target.
    Link(OsString),
}

impl Entry {
    pub(crate) fn from_wire(entry: wire::FolderEntry) -> Result<Self, Error> {
        let kind = match entry.what {
            Some(Wire::File(file)) => {
                let digests: Option<Vec<_>> =
                    file.digests.chunks(32).map(Digest::from_sha256).collect();
                let content = digests.and_then(|digests| Content::new(digests, file.size));
                let content =
                    content.ok_or_else(|| Error::List("a file without its digests".into()))?;
                EntryKind::File { content, mode: file.mode & 0o777 }
            }
            Some(Wire::Link(to)) => EntryKind::Link(OsString::from_vec(to)),
            Some(Wire::Directory(_)) => EntryKind::Directory,
            None => return Err(Error::List("an entry of an unknown kind".into())),
        };
        Ok(Self { path: OsString::from_vec(entry.path).into(), kind })
    }

    pub(crate) fn to_wire(&self) -> wire::FolderEntry {
        let bytes = |text: &OsStr| text.as_bytes().to_vec();
        let kind = match &self.kind {
            EntryKind::Directory => Wire::Directory(true),
            EntryKind::Link(to) => Wire::Link(bytes(to)),
            EntryKind::File { content, mode } => Wire::File(wire::FolderFile {
                digests: content.digests().iter().flat_map(|part| part.to_bytes()).collect(),
                size: content.size(),
                mode: *mode,
            }),
        };
        wire::FolderEntry { path: bytes(self.path.as_os_str()), what: Some(kind) }
    }
}

impl List {
    /// Sorts and validates entries.
    ///
    /// # Errors
    /// If a path is invalid, occurs twice, or has a parent that is not a directory.
    pub fn new(mut entries: Vec<Entry>) -> Result<Self, Error> {
        entries.sort_by(|left, right| left.path.cmp(&right.path));
        let mut directories = HashSet::from([Path::new("")]);
        let mut last = None;
        for Entry { path, kind } in &entries {
            let invalid = |reason: &str| Err(Error::List(format!("{}: {reason}", path.display())));
            if path.as_os_str().is_empty()
                || path.components().any(|component| !matches!(component, Component::Normal(_)))
                || path.as_os_str().as_bytes().contains(&0)
            {
                return invalid("invalid path");
            }
            if last == Some(path) {
                return invalid("the path occurs twice");
            }
            if !path.parent().is_some_and(|parent| directories.contains(parent)) {
                return invalid("its parent is not a directory");
            }
            if *kind == EntryKind::Directory {
                directories.insert(path);
            }
            last = Some(path);
        }
        Ok(Self(entries))
    }

    /// Decodes a list.
    ///
    /// # Errors
    /// If the bytes are not a valid list.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let list =
            wire::FolderList::decode(bytes).map_err(|error| Error::List(error.to_string()))?;
        Self::new(list.entries.into_iter().map(Entry::from_wire).collect::<Result<_, _>>()?)
    }

    /// Encodes the list. The digest of the result identifies the folder.
    pub fn encode(&self) -> Vec<u8> {
        wire::FolderList { entries: self.0.iter().map(Entry::to_wire).collect() }.encode_to_vec()
    }

    /// Returns the entries, sorted by path.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// Returns what the list has at `path`.
    pub fn get(&self, path: &Path) -> Option<&EntryKind> {
        let found = self.0.binary_search_by(|entry| (*entry.path).cmp(path));
        found.ok().map(|index| &self.0[index].kind)
    }

    /// Returns the list of one directory.
    #[must_use]
    pub fn below(&self, directory: &Path) -> Self {
        let inside = |entry: &Entry| {
            let path = entry.path.strip_prefix(directory).ok()?;
            path.file_name().map(|_| Entry { path: path.to_owned(), kind: entry.kind.clone() })
        };
        Self(self.0.iter().filter_map(inside).collect())
    }

    /// Returns those of the `paths` at which the list has no file or link. A directory that has
    /// none stands for all paths in it.
    pub fn lacking(&self, paths: &[String]) -> Vec<String> {
        let files = self.0.iter().filter(|entry| entry.kind != EntryKind::Directory);
        let filled: HashSet<&Path> = files.flat_map(|entry| entry.path.ancestors()).collect();
        let mut seen = HashSet::new();
        let mut lacking = Vec::new();
        for path in paths.iter().map(Path::new).filter(|path| !filled.contains(path)) {
            let empty =
                path.ancestors().filter(|it| !filled.contains(it) && self.get(it).is_some());
            let outermost = empty.last().unwrap_or(path);
            if seen.insert(outermost) {
                lacking.push(outermost.display().to_string());
            }
        }
        lacking
    }

    /// Returns a digest of the path and the content of a file.
    pub fn fingerprint(&self, path: &Path) -> Option<Digest> {
        let EntryKind::File { content, .. } = self.get(path)? else { return None };
        let mut bytes = Digest::of(path.as_os_str().as_encoded_bytes()).to_bytes();
        bytes.extend(content.digests().iter().flat_map(|part| part.to_bytes()));
        Some(Digest::of(&bytes))
    }

    /// Returns whether the list's entry at `path` matches what is on disk at `disk_path`.
    pub fn has(&self, path: &Path, disk_path: &Path) -> bool {
        match self.get(path) {
            None => false,
            Some(EntryKind::Directory) => disk_path.is_dir(),
            Some(EntryKind::Link(to)) => {
                std::fs::read_link(disk_path).is_ok_and(|actual| actual == **to)
            }
            Some(EntryKind::File { content, .. }) => content.is_in(disk_path),
        }
    }

    /// Returns the distinct parts of all files, with their sizes.
    pub fn parts(&self) -> impl Iterator<Item = (Digest, u64)> {
        let mut seen = HashSet::new();
        let files = self.0.iter().filter_map(|entry| match &entry.kind {
            EntryKind::File { content, .. } => Some(content),
            _ => None,
        });
        let parts = files.flat_map(Content::parts).map(|part| (part.digest, part.size));
        parts.filter(move |(digest, _)| seen.insert(*digest))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(path: &str) -> Entry {
        let content = Content::new(vec![Digest::of(b"x")], 1).unwrap();
        let kind = EntryKind::File { content, mode: 0o644 };
        Entry { path: path.into(), kind }
    }

    #[test]
    fn nothing_in_a_list_leads_out_of_its_folder() {
        let link = Entry { path: "a".into(), kind: EntryKind::Link("/etc".into()) };
        for (entries, reason) in [
            (vec![file("/etc/passwd")], "invalid path"),
            (vec![file("../x")], "invalid path"),
            (vec![file("")], "invalid path"),
            (vec![file("x"), file("x")], "twice"),
            (vec![link, file("a/passwd")], "not a directory"),
            (vec![file("a/b")], "not a directory"),
        ] {
            let error = List::new(entries).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    proptest! {
        #[test]
        fn bytes_from_elsewhere_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(list) = List::decode(&bytes) {
                prop_assert_eq!(List::decode(&list.encode()).unwrap(), list);
            }
        }

        #[test]
        fn a_list_stays_what_it_is(names in proptest::collection::btree_set("[a-z]{1,3}", 0..20)) {
            let mut entries = vec![Entry { path: "dir.d".into(), kind: EntryKind::Directory }];
            entries.extend(names.iter().map(|name| file(&format!("dir.d/{name}"))));
            entries.push(Entry { path: "link".into(), kind: EntryKind::Link("dir.d".into()) });
            let list = List::new(entries).unwrap();
            prop_assert_eq!(List::decode(&list.encode()).unwrap(), list);
        }
    }
}
