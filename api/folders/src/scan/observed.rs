//! Brings the code that a run in place has executed from its node to the coordinator. Only recent
//! files travel, because the submission has brought the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Digest;

use super::Scan;
use super::secrets::{REDACTED, file_without_secrets};
use crate::content::Content;
use crate::error::Error;
use crate::list::{Entry, EntryKind, List};
use crate::store::Store;
use crate::writer::FolderWriter;

/// The limit for the contents that are read at the start, and again for those that changed later.
const MAX_TEXT_BYTES: usize = 1_000_000;
const MAX_RECENT_FILES: usize = 200;

/// The sources of a project when a run has started.
#[derive(Debug)]
pub struct SourcesAtStart {
    list: List,
    encoded_list: Arc<[u8]>,
    texts: Vec<Vec<u8>>,
}

impl SourcesAtStart {
    /// # Errors
    /// As [`Scan::read_sources`].
    pub fn read(root: &Path, cache_file: &Path) -> Result<Self, Error> {
        // Finding what is left out lists each folder again, and only the submission reports it.
        let scan = Scan::read_sources_with(root, cache_file, |_| Vec::new())?;
        let locations = scan.locations.values();
        let mut files = Vec::from_iter(locations.map(|it| (Reverse(it.changed), &it.path)));
        files.sort();

        let redacted = scan.texts.values().map(|text| text.to_vec());
        let recent =
            files.iter().take(MAX_RECENT_FILES).filter_map(|(_, path)| fs::read(path).ok());
        let mut room = MAX_TEXT_BYTES;
        let texts = redacted.chain(recent).filter(|text| take_room(&mut room, text)).collect();
        Ok(Self { list: List::decode(&scan.list)?, encoded_list: scan.list, texts })
    }

    /// Returns the relative paths of the files.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        let files = self.list.entries().iter().filter(|entry| content_of(entry).is_some());
        files.map(|entry| entry.path.as_path())
    }

    pub fn has(&self, path: &Path) -> bool {
        self.list.get(path).is_some()
    }

    /// Returns the encoded list and the recent contents, with some files replaced or removed.
    /// A file whose new text cannot be recorded stays as it was, and also stays in `changes`.
    ///
    /// # Errors
    /// If the list is invalid.
    pub fn with(
        &self,
        changes: &mut BTreeMap<PathBuf, Option<String>>,
    ) -> Result<(Vec<u8>, Vec<Vec<u8>>), Error> {
        let mut texts = self.texts.clone();
        if changes.is_empty() {
            return Ok((self.encoded_list.to_vec(), texts));
        }

        let mut room = MAX_TEXT_BYTES;
        let mut entries = Vec::new();
        for mut entry in self.list.entries().iter().cloned() {
            match (changes.get(&entry.path), &mut entry.kind) {
                (Some(None), _) => {
                    changes.remove(&entry.path);
                    continue;
                }
                (Some(Some(text)), EntryKind::File { content, .. }) => {
                    if let Some(text) = file_without_secrets(&entry.path, text, |_| REDACTED.into())
                        && take_room(&mut room, text.as_bytes())
                        && let Some(new) = content_with(text.as_bytes())
                    {
                        *content = new;
                        texts.push(text.into_bytes());
                        changes.remove(&entry.path);
                    }
                }
                _ => {}
            }
            entries.push(entry);
        }
        Ok((List::new(entries)?.encode(), texts))
    }
}

fn take_room(room: &mut usize, text: &[u8]) -> bool {
    room.checked_sub(text.len()).inspect(|left| *room = *left).is_some()
}

fn content_with(bytes: &[u8]) -> Option<Content> {
    let parts = if bytes.is_empty() { Vec::new() } else { vec![Digest::of(bytes)] };
    Content::new(parts, bytes.len() as u64)
}

fn content_of(entry: &Entry) -> Option<&Content> {
    match &entry.kind {
        EntryKind::File { content, .. } => Some(content),
        _ => None,
    }
}

/// The code of a run in the coordinator's store.
#[derive(Debug)]
pub struct StoredCode {
    pub digest: Digest,
    list: List,
    /// The files whose contents have not arrived. They are left out.
    pub lacking: BTreeSet<String>,
}

impl StoredCode {
    /// Stores the result of [`SourcesAtStart::with`], without the files in `left_out`. Blocks.
    ///
    /// # Errors
    /// If the list is invalid, or the store cannot be written.
    pub fn new(
        store: &Store,
        list: &[u8],
        texts: &[Vec<u8>],
        left_out: &[String],
    ) -> Result<Self, Error> {
        let writer = FolderWriter::new(store)?;
        for text in texts {
            writer.store_part(text)?;
        }

        let has_parts = |it: &Content| it.parts().all(|part| store.has(part.digest, part.size));
        let mut entries = List::decode(list)?.entries().to_vec();
        let is_left_out = |entry: &Entry| left_out.iter().any(|path| entry.path.starts_with(path));
        entries.retain(|entry| content_of(entry).is_none() || !is_left_out(entry));
        let (entries, lacking): (Vec<Entry>, Vec<Entry>) =
            entries.into_iter().partition(|entry| content_of(entry).is_none_or(has_parts));
        let list = List::new(entries)?;
        let digest = writer.store_part(&list.encode())?;
        // This marks the folder as complete.
        store.missing(digest)?;
        let lacking = lacking.iter().map(|entry| entry.path.display().to_string()).collect();
        Ok(Self { digest, list, lacking })
    }

    /// Returns the files that have another content in a folder that has them too.
    pub fn differences(&self, other: &List) -> BTreeSet<String> {
        let differs = |entry: &&Entry| match other.get(&entry.path) {
            Some(EntryKind::File { content, .. }) => content_of(entry) != Some(content),
            _ => false,
        };
        self.list.entries().iter().filter(differs).map(|it| it.path.display().to_string()).collect()
    }
}
