//! Unpacks folders into the working directories in which programs run.

use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use muster_blobs::Digest;

use crate::boot_stamp;
use crate::content::{Content, Stamp};
use crate::error::Error;
use crate::list::{Entry, EntryKind, List};
use crate::parallel;
use crate::store::{Store, files_below};
use crate::unpacked::Unpacked;

impl Store {
    /// Atomically unpacks a folder to a directory that does not exist yet.
    ///
    /// # Errors
    /// If a part is missing, or a file cannot be written.
    pub fn unpack(&self, folder: Digest, to: &Path) -> Result<(), Error> {
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not in the store"))?;
        let new = to.with_extension("new");
        muster_disk::remove_tree(&new).map_err(Error::io(&new))?;
        if let Some(parent) = to.parent() {
            fs::create_dir_all(parent).map_err(Error::io(parent))?;
        }
        let written = match self.take_spare_copy(folder, &new) {
            Some(before) => {
                self.list(before).and_then(|before| self.apply_diff(before.as_ref(), &list, &new))
            }
            None => fs::create_dir(&new)
                .map_err(Error::io(&new))
                .and_then(|()| self.write(list.entries(), &new, Stamp::Copy)),
        };
        let moved = written.and_then(|()| fs::rename(&new, to).map_err(Error::io(to)));
        moved.inspect_err(|_| drop(fs::remove_dir_all(&new)))
    }

    /// Updates an unpacked copy of `before` to `folder`. Files that programs have written are kept
    /// unless they conflict, and nothing is written through a link. An interrupted update can be
    /// repeated.
    pub fn update(&self, before: Digest, folder: Digest, to: &Path) -> Result<(), Error> {
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not in the store"))?;
        self.apply_diff(self.list(before)?.as_ref(), &list, to)
    }

    /// Like [`Store::update`] for a copy of an unknown folder: writes every file of `folder` again.
    pub fn rewrite(&self, folder: Digest, to: &Path) -> Result<(), Error> {
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not in the store"))?;
        self.apply_diff(None, &list, to)
    }

    fn apply_diff(&self, before: Option<&List>, list: &List, to: &Path) -> Result<(), Error> {
        let unpacked = before.map(|before| Unpacked::new(before, to, None));
        let before = before.map_or(&[][..], List::entries);
        let old: HashSet<&Entry> = before.iter().collect();
        let new: HashSet<&Path> = list.entries().iter().map(|entry| &*entry.path).collect();

        // A program may have replaced a directory by a link, which can lead anywhere.
        let is_behind_link = |entry: &Entry| {
            let mut parents = entry.path.ancestors().skip(1);
            parents.any(|parent| !parent.as_os_str().is_empty() && to.join(parent).is_symlink())
        };
        let is_removed = |entry: &&Entry| !new.contains(&*entry.path) && !is_behind_link(entry);

        // Iterate in reverse, so that a directory's contents are removed before the directory.
        for entry in before.iter().rev().filter(is_removed) {
            let path = to.join(&entry.path);
            let Ok(found) = fs::symlink_metadata(&path) else { continue };
            if unpacked.as_ref().is_some_and(|unpacked| unpacked.has(&entry.path, &path, &found)) {
                // A directory that now contains other files is kept.
                let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
            }
        }

        let is_changed = |entry: &&Entry| !old.contains(entry);
        let mut changed = Vec::new();
        for entry in list.entries().iter().filter(is_changed) {
            let path = to.join(&entry.path);
            if is_behind_link(entry) || is_written_alike(entry, &path) {
                continue;
            }
            changed.push(entry.clone());
            match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_dir() && entry.kind != EntryKind::Directory => {
                    fs::remove_dir_all(&path).map_err(Error::io(&path))?;
                }
                Ok(metadata) if !metadata.is_dir() => {
                    fs::remove_file(&path).map_err(Error::io(&path))?;
                }
                _ => {}
            }
        }

        self.write(&changed, to, Stamp::Copy)
    }

    /// Unpacks a spare copy ahead of time, for the next job that uses this folder or a similar one.
    /// Does nothing if the store would then exceed `limit` bytes.
    pub fn prepare(&self, folder: Digest, limit: u64) -> Result<(), Error> {
        let ready = self.spare_copies_dir().join(folder.digits());
        if is_intact(&ready) {
            return Ok(());
        }
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not in the store"))?;
        let parts: u64 = files_below(&self.root().join("parts")).iter().map(|(_, size)| size).sum();
        let copy: u64 = list.parts().map(|(_, size)| size).sum();
        if parts + copy > limit {
            return Ok(());
        }
        let new = self.temp_path();
        fs::create_dir(&new).map_err(Error::io(&new))?;
        let written = self.write(list.entries(), &new, Stamp::Copy);
        boot_stamp::set(&new);
        self.drop_copies();
        let moved = written.and_then(|()| fs::rename(&new, &ready).map_err(Error::io(&ready)));
        moved.inspect_err(|_| drop(fs::remove_dir_all(&new)))
    }

    fn spare_copies_dir(&self) -> PathBuf {
        self.root().join("ready")
    }

    /// Moves a spare copy to `to`, preferring one of `folder`. Returns the digest of the folder
    /// that it contains.
    fn take_spare_copy(&self, folder: Digest, to: &Path) -> Option<Digest> {
        let mut copies: Vec<Digest> = fs::read_dir(self.spare_copies_dir())
            .ok()?
            .filter_map(|copy| format!("sha256:{}", copy.ok()?.file_name().to_str()?).parse().ok())
            .collect();
        copies.sort_by_key(|copy| *copy != folder);
        copies.into_iter().find(|copy| {
            // A copy cannot be updated without its list. The rename fails if another process takes
            // it first.
            let path = self.spare_copies_dir().join(copy.digits());
            is_intact(&path)
                && matches!(self.list(*copy), Ok(Some(_)))
                && fs::rename(&path, to).is_ok()
        })
    }

    /// Deletes all spare copies.
    pub(crate) fn drop_copies(&self) {
        for copy in fs::read_dir(self.spare_copies_dir()).into_iter().flatten().flatten() {
            let discarded = self.temp_path();
            // Rename first, so that no process takes a half-deleted copy.
            if fs::rename(copy.path(), &discarded).is_ok() {
                let _ = fs::remove_dir_all(discarded);
            }
        }
    }

    /// Creates `entries` below `to`. Directories may already exist.
    pub(crate) fn write(&self, entries: &[Entry], to: &Path, stamp: Stamp) -> Result<(), Error> {
        let mut files = Vec::new();
        for entry in entries {
            let path = to.join(&entry.path);
            match &entry.kind {
                EntryKind::Directory => fs::create_dir_all(&path).map_err(Error::io(&path))?,
                EntryKind::Link(target) => symlink(target, &path).map_err(Error::io(&path))?,
                EntryKind::File { content, mode } => files.push((path, content, *mode)),
            }
        }

        parallel::try_map(&files, |(path, content, mode)| {
            self.copy(content, *mode, path, stamp).map_err(Error::io(path))
        })?;
        Ok(())
    }

    /// Concatenates the parts of a file.
    fn copy(&self, content: &Content, mode: u32, to: &Path, stamp: Stamp) -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(to)?;
        let mut copied = 0;
        for part in content.digests() {
            copied += io::copy(&mut File::open(self.part_path(*part))?, &mut file)?;
        }
        if copied != content.size() {
            return Err(io::Error::other("a part of it is missing"));
        }

        // Without stamps, files are compared by their content.
        let _ = content.stamp(&file, stamp);
        file.set_permissions(Permissions::from_mode(mode))
    }
}

/// Whether a program has written the file of an entry, which the user has then fetched. It must not
/// be unpacked, because it would stop being an output.
fn is_written_alike(entry: &Entry, path: &Path) -> bool {
    let EntryKind::File { content, mode } = &entry.kind else { return false };
    // An agent takes the rights of the group away before an update.
    fs::symlink_metadata(path).is_ok_and(|found| {
        found.is_file()
            && found.permissions().mode() & 0o700 == mode & 0o700
            && content.stamp_of(&found).is_none()
            && content.is_in(path)
    })
}

/// Returns whether a spare copy exists, and no power cut can have torn it.
fn is_intact(spare_copy: &Path) -> bool {
    fs::metadata(spare_copy).is_ok_and(|metadata| boot_stamp::is_set(&metadata))
}
