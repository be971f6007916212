//! Bases: unpacked folders that never change, so that all jobs of a folder can share one.
//!
//! A base is a directory `DIGEST-UID-SUFFIX` with the folder as its only entry. It is the lower
//! layer of overlays, and the copies of finished jobs have hard links to its files.

mod links;

use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use muster_blobs::Digest;

pub use self::links::{fill_layer, link_unchanged, remove_whiteouts, unlink_from_base};
use crate::boot_stamp;
use crate::content::Stamp;
use crate::error::Error;
use crate::list::{Entry, EntryKind, List};
use crate::store::Store;

/// A file with more links gets a successor, because ext4 allows only 65,000.
const MAX_LINKS: u64 = 30_000;

/// Which base is wanted.
#[derive(Debug, Clone, Copy)]
pub struct Base<'a> {
    /// The digest of the folder.
    pub folder: Digest,
    /// The entries of the folder.
    pub list: &'a List,
    /// The name of the folder in the base.
    pub name: &'a Path,
    /// The owner of the files.
    pub uid: u32,
    /// The group of the files.
    pub gid: u32,
}

impl Base<'_> {
    /// Returns the path of the base in the directory `bases`, and unpacks it if it is missing or
    /// damaged. Files that the latest other base has too are linked instead of written.
    ///
    /// # Errors
    /// If a part is missing from the store, or a file cannot be written.
    pub fn find_or_unpack(&self, store: &Store, bases: &Path) -> Result<PathBuf, Error> {
        let prefix = format!("{}-{}-", self.folder.digits(), self.uid);
        let mut latest: Option<(i64, PathBuf)> = None;
        for entry in muster_disk::entries(bases).map_err(Error::io(bases))? {
            // Without the stamp, a base is incomplete or a power cut may have torn it.
            let Ok(metadata) = entry.metadata() else { continue };
            if !boot_stamp::is_set(&metadata) || metadata.uid() != self.uid {
                continue;
            }
            let is_namesake = entry.file_name().to_string_lossy().starts_with(&prefix);
            if is_namesake && self.is_intact(&entry.path().join(self.name)) {
                return Ok(entry.path());
            }
            latest = latest.max(Some((metadata.mtime(), entry.path())));
        }

        let new = tempfile::Builder::new().prefix(&prefix).tempdir_in(bases);
        let new = new.map_err(Error::io(bases))?;
        let donor = latest.and_then(|(_, base)| fs::read_dir(base).ok()?.next()?.ok());
        self.unpack(store, donor.map(|folder| folder.path()).as_deref(), new.path())?;
        boot_stamp::set(new.path());
        Ok(new.keep())
    }

    fn unpack(&self, store: &Store, donor: Option<&Path>, base: &Path) -> Result<(), Error> {
        let root = base.join(self.name);
        fs::create_dir(&root).map_err(Error::io(&root))?;

        let mut written = Vec::new();
        for entry in self.list.entries() {
            let path = root.join(&entry.path);
            if entry.kind == EntryKind::Directory {
                fs::create_dir(&path).map_err(Error::io(&path))?;
            }
            let is_linked = donor.is_some_and(|donor| self.link_from(donor, entry, &path));
            if !is_linked {
                written.push(entry.clone());
            }
        }
        store.write(&written, &root, Stamp::Base)?;

        let created = fs::metadata(base).map_err(Error::io(base))?;
        if created.uid() != self.uid || created.gid() != self.gid {
            let entries = written.iter().map(|entry| root.join(&entry.path));
            for path in entries.chain([root.clone(), base.to_owned()]) {
                lchown(&path, Some(self.uid), Some(self.gid)).map_err(Error::io(&path))?;
            }
        }
        Ok(())
    }

    /// Links a file of another base to `path` if it is the same. Returns whether it has.
    fn link_from(&self, donor: &Path, entry: &Entry, path: &Path) -> bool {
        let EntryKind::File { content, .. } = &entry.kind else { return false };
        let source = donor.join(&entry.path);
        let is_behind_link = || {
            let mut parents = source.ancestors().skip(1).take_while(|parent| *parent != donor);
            parents.any(Path::is_symlink)
        };
        fs::symlink_metadata(&source).is_ok_and(|found| self.is_as_unpacked(entry, &found))
            && !is_behind_link()
            && content.is_in(&source)
            && fs::hard_link(&source, path).is_ok()
    }

    /// Someone may have edited a file through the copy of a finished job.
    fn is_intact(&self, root: &Path) -> bool {
        let is_there = |entry: &Entry| {
            let found = fs::symlink_metadata(root.join(&entry.path));
            found.is_ok_and(|found| self.is_as_unpacked(entry, &found))
        };
        root.is_dir() && self.list.entries().iter().all(is_there)
    }

    fn is_as_unpacked(&self, entry: &Entry, found: &Metadata) -> bool {
        let EntryKind::File { content, mode } = &entry.kind else { return true };
        found.is_file()
            && found.len() == content.size()
            && found.mode() & 0o7777 == *mode
            && (found.uid(), found.gid()) == (self.uid, self.gid)
            && found.nlink() < MAX_LINKS
            && content.stamp_of(found) == Some(Stamp::Base)
    }
}
