//! What a folder consists of.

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

/// The entries of a folder, by path. What is in a directory comes behind it, and nothing lies below anything else, so that no
/// entry leads out of the folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List(Vec<Entry>);

/// One entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Relative to the folder.
    pub path: PathBuf,
    /// What is there.
    pub what: What,
}

/// What an entry is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum What {
    /// A directory.
    Directory,
    /// A file.
    File {
        /// Its bytes.
        content: Content,
        /// Who may read, write and run it, as in chmod.
        mode: u32,
    },
    /// A symbolic link, and where it leads.
    Link(OsString),
}

impl List {
    /// The list of these entries, in any order.
    ///
    /// # Errors
    /// When they cannot be those of one folder.
    pub(crate) fn new(mut entries: Vec<Entry>) -> Result<Self, Error> {
        entries.sort_by(|one, other| one.path.cmp(&other.path));
        let mut directories = HashSet::from([Path::new("")]);
        let mut last = None;
        for Entry { path, what } in &entries {
            let wrong = |why: &str| Err(Error::List(format!("{}: {why}", path.display())));
            if path.as_os_str().is_empty()
                || path.components().any(|one| !matches!(one, Component::Normal(_)))
                || path.as_os_str().as_bytes().contains(&0)
            {
                return wrong("this is no path in a folder");
            }
            if last == Some(path) {
                return wrong("it is there twice");
            }
            if !path.parent().is_some_and(|parent| directories.contains(parent)) {
                return wrong("it lies below something that is no directory");
            }
            if *what == What::Directory {
                directories.insert(path);
            }
            last = Some(path);
        }
        Ok(Self(entries))
    }

    /// Reads the part that is the list.
    ///
    /// # Errors
    /// When it is none.
    pub fn decode(bytes: &[u8]) -> Result<Self, Error> {
        let list =
            wire::FolderList::decode(bytes).map_err(|error| Error::List(error.to_string()))?;
        let entry = |entry: wire::FolderEntry| {
            let what = match entry.what {
                Some(Wire::File(file)) => {
                    let digests: Option<Vec<_>> =
                        file.digests.chunks(32).map(Digest::from_sha256).collect();
                    let content = digests.and_then(|digests| Content::new(digests, file.size));
                    let content =
                        content.ok_or_else(|| Error::List("a file without its digests".into()))?;
                    What::File { content, mode: file.mode & 0o777 }
                }
                Some(Wire::Link(to)) => What::Link(OsString::from_vec(to)),
                Some(Wire::Directory(_)) => What::Directory,
                None => return Err(Error::List("an entry of an unknown kind".into())),
            };
            Ok(Entry { path: OsString::from_vec(entry.path).into(), what })
        };
        Self::new(list.entries.into_iter().map(entry).collect::<Result<_, _>>()?)
    }

    /// The part that says all of this.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let bytes = |text: &OsStr| text.as_bytes().to_vec();
        let entry = |entry: &Entry| {
            let what = match &entry.what {
                What::Directory => Wire::Directory(true),
                What::Link(to) => Wire::Link(bytes(to)),
                What::File { content, mode } => Wire::File(wire::FolderFile {
                    digests: content.digests().iter().flat_map(|part| part.to_bytes()).collect(),
                    size: content.size(),
                    mode: *mode,
                }),
            };
            wire::FolderEntry { path: bytes(entry.path.as_os_str()), what: Some(what) }
        };
        wire::FolderList { entries: self.0.iter().map(entry).collect() }.encode_to_vec()
    }

    /// The entries.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// Whether the folder has at a path what there is in `place`.
    #[must_use]
    pub fn has(&self, path: &Path, place: &Path) -> bool {
        let found = self.0.binary_search_by(|entry| (*entry.path).cmp(path));
        match found.ok().map(|at| &self.0[at].what) {
            None => false,
            Some(What::Directory) => place.is_dir(),
            Some(What::Link(to)) => std::fs::read_link(place).is_ok_and(|now| now == **to),
            Some(What::File { content, .. }) => {
                std::fs::metadata(place).is_ok_and(|file| file.len() == content.size())
                    && Content::of_file(place).is_ok_and(|now| now == *content)
            }
        }
    }

    /// The parts that its files consist of, with their sizes, each once.
    pub fn parts(&self) -> impl Iterator<Item = (Digest, u64)> {
        let mut seen = HashSet::new();
        let files = self.0.iter().filter_map(|entry| match &entry.what {
            What::File { content, .. } => Some(content),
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
        let what = What::File { content, mode: 0o644 };
        Entry { path: path.into(), what }
    }

    #[test]
    fn nothing_in_a_list_leads_out_of_its_folder() {
        let link = Entry { path: "a".into(), what: What::Link("/etc".into()) };
        for (entries, why) in [
            (vec![file("/etc/passwd")], "no path"),
            (vec![file("../x")], "no path"),
            (vec![file("")], "no path"),
            (vec![file("x"), file("x")], "twice"),
            (vec![link, file("a/passwd")], "no directory"),
            (vec![file("a/b")], "no directory"),
        ] {
            let error = List::new(entries).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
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
            let mut entries = vec![Entry { path: "dir.d".into(), what: What::Directory }];
            entries.extend(names.iter().map(|name| file(&format!("dir.d/{name}"))));
            entries.push(Entry { path: "link".into(), what: What::Link("dir.d".into()) });
            let list = List::new(entries).unwrap();
            prop_assert_eq!(List::decode(&list.encode()).unwrap(), list);
        }
    }
}
