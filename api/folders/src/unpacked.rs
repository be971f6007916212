//! Tells the entries of a copy that are as they were unpacked from those that a job has written.

use std::fs::Metadata;
use std::path::Path;
use std::time::SystemTime;

use crate::list::{Entry, EntryKind, List};

/// What a copy was made from.
#[derive(Debug)]
pub(crate) struct Unpacked<'a> {
    list: &'a List,
    /// Old versions and file systems with coarse times leave no stamps. Without them, a file that
    /// was written again with the same content passes for an untouched one.
    has_stamps: bool,
    /// When the stamps were last known to be right.
    verified: Option<SystemTime>,
}

impl<'a> Unpacked<'a> {
    pub(crate) fn new(list: &'a List, copy: &Path, verified: Option<SystemTime>) -> Self {
        let has_stamp = |entry: &Entry| {
            let EntryKind::File { content, .. } = &entry.kind else { return false };
            let found = copy.join(&entry.path).symlink_metadata();
            found.is_ok_and(|found| content.stamp_of(&found).is_some())
        };
        Self { list, has_stamps: list.entries().iter().any(has_stamp), verified }
    }

    /// Whether the entry at `absolute`, which has `path` in the copy, is as it was unpacked.
    pub(crate) fn has(&self, path: &Path, absolute: &Path, metadata: &Metadata) -> bool {
        match self.list.get(path) {
            None => false,
            Some(EntryKind::Directory) => metadata.is_dir(),
            Some(EntryKind::Link(_)) => self.list.has(path, absolute),
            Some(EntryKind::File { content, .. }) => {
                let is_rewritten = self.has_stamps && content.stamp_of(metadata).is_none();
                let is_untouched = |time| content.is_untouched_since(metadata, time);
                metadata.is_file()
                    && !is_rewritten
                    && (self.verified.is_some_and(is_untouched) || content.is_in(absolute))
            }
        }
    }
}
