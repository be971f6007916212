//! Copies of folders, in which programs run.

use std::collections::HashSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use muster_blobs::Digest;

use crate::error::Error;
use crate::list::{Entry, List, What};
use crate::store::{Store, files_below};

/// Threads that copy files.
const THREADS: usize = 4;

impl Store {
    /// Writes a folder to a directory that does not exist yet. It is there whole or not at all.
    ///
    /// # Errors
    /// When a part is missing, or cannot be written.
    pub fn unpack(&self, folder: Digest, to: &Path) -> Result<(), Error> {
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not here"))?;
        let new = to.with_extension("new");
        match fs::remove_dir_all(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io(&new)(error));
            }
            _ => {}
        }
        if let Some(parent) = to.parent() {
            fs::create_dir_all(parent).map_err(Error::io(parent))?;
        }
        let written = match self.take_copy(folder, &new) {
            Some(before) => self.change(before, &list, &new),
            None => fs::create_dir(&new)
                .map_err(Error::io(&new))
                .and_then(|()| self.write(list.entries(), &new)),
        };
        let moved = written.and_then(|()| fs::rename(&new, to).map_err(Error::io(to)));
        moved.inspect_err(|_| drop(fs::remove_dir_all(&new)))
    }

    /// Changes what was unpacked of one folder to another one. What programs have written meanwhile stays, unless it is in the
    /// way. May be repeated when it was cut off.
    ///
    /// # Errors
    /// As [`Store::unpack`].
    pub fn update(&self, before: Digest, folder: Digest, to: &Path) -> Result<(), Error> {
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not here"))?;
        self.change(before, &list, to)
    }

    fn change(&self, before: Digest, list: &List, to: &Path) -> Result<(), Error> {
        let before = self.list(before)?;
        let before = before.as_ref().map_or(&[][..], List::entries);
        let old: HashSet<&Entry> = before.iter().collect();
        let new: HashSet<&Path> = list.entries().iter().map(|entry| &*entry.path).collect();
        // What is in a directory goes before it.
        for entry in before.iter().rev().filter(|entry| !new.contains(&*entry.path)) {
            let path = to.join(&entry.path);
            // One that has something else by now stays.
            let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
        }
        let is_changed = |entry: &&Entry| !old.contains(entry);
        let changed: Vec<Entry> = list.entries().iter().filter(is_changed).cloned().collect();
        for entry in &changed {
            let path = to.join(&entry.path);
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_dir() && entry.what != What::Directory => {
                    fs::remove_dir_all(&path).map_err(Error::io(&path))?;
                }
                Ok(found) if !found.is_dir() => fs::remove_file(&path).map_err(Error::io(&path))?,
                _ => {}
            }
        }
        self.write(&changed, to)
    }

    /// Makes a copy for the next job that runs in this folder, or in one that has changed a little, unless all would take
    /// more than `limit` bytes.
    ///
    /// # Errors
    /// As [`Store::unpack`].
    pub fn prepare(&self, folder: Digest, limit: u64) -> Result<(), Error> {
        let ready = self.copies().join(folder.digits());
        if ready.exists() {
            return Ok(());
        }
        let _lease = self.lease()?;
        let list = self.list(folder)?.ok_or(Error::Protocol("the folder is not here"))?;
        let parts: u64 = files_below(&self.root().join("parts")).iter().map(|(_, size)| size).sum();
        let copy: u64 = list.parts().map(|(_, size)| size).sum();
        if parts + copy > limit {
            return Ok(());
        }
        let new = self.new_path();
        fs::create_dir(&new).map_err(Error::io(&new))?;
        let written = self.write(list.entries(), &new);
        self.drop_copies();
        let moved = written.and_then(|()| fs::rename(&new, &ready).map_err(Error::io(&ready)));
        moved.inspect_err(|_| drop(fs::remove_dir_all(&new)))
    }

    fn copies(&self) -> PathBuf {
        self.root().join("ready")
    }

    /// Moves the copy that was made ahead to `to`, and says of which folder it is.
    fn take_copy(&self, folder: Digest, to: &Path) -> Option<Digest> {
        let mut copies: Vec<Digest> = fs::read_dir(self.copies())
            .ok()?
            .filter_map(|copy| format!("sha256:{}", copy.ok()?.file_name().to_str()?).parse().ok())
            .collect();
        copies.sort_by_key(|copy| *copy != folder);
        copies.into_iter().find(|copy| {
            // Without its list nobody knows what to change. Somebody else may take it first.
            matches!(self.list(*copy), Ok(Some(_)))
                && fs::rename(self.copies().join(copy.digits()), to).is_ok()
        })
    }

    /// Deletes the copies that wait for a job.
    pub(crate) fn drop_copies(&self) {
        for copy in fs::read_dir(self.copies()).into_iter().flatten().flatten() {
            let gone = self.new_path();
            // Nobody takes half of one.
            if fs::rename(copy.path(), &gone).is_ok() {
                let _ = fs::remove_dir_all(gone);
            }
        }
    }

    /// Writes entries. Directories may be there.
    fn write(&self, entries: &[Entry], to: &Path) -> Result<(), Error> {
        let mut files = Vec::new();
        for entry in entries {
            let path = to.join(&entry.path);
            match &entry.what {
                What::Directory => fs::create_dir_all(&path).map_err(Error::io(&path))?,
                What::Link(target) => symlink(target, &path).map_err(Error::io(&path))?,
                What::File { .. } => files.push(entry),
            }
        }
        let next = AtomicUsize::new(0);
        let work = || {
            while let Some(entry) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                self.copy(entry, &to.join(&entry.path))?;
            }
            Ok(())
        };
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS);
        thread::scope(|scope| {
            let others: Vec<_> = (1..threads).map(|_| scope.spawn(work)).collect();
            let panicked = |_| Err(Error::Protocol("a thread that copies has panicked"));
            let mut done = work();
            for other in others {
                done = done.and(other.join().unwrap_or_else(panicked));
            }
            done
        })
    }

    fn copy(&self, entry: &Entry, to: &Path) -> Result<(), Error> {
        let What::File { content, mode } = &entry.what else { return Ok(()) };
        let copied = match content.digests() {
            [part] => fs::copy(self.place(*part), to),
            parts => self.join(parts, to),
        };
        let copied = copied.map_err(Error::io(to))?;
        if copied != content.size() {
            return Err(Error::io(to)(io::Error::other("a part of it is missing")));
        }
        fs::set_permissions(to, Permissions::from_mode(*mode)).map_err(Error::io(to))
    }

    /// Writes parts one after another.
    fn join(&self, parts: &[Digest], to: &Path) -> io::Result<u64> {
        let mut file = File::create(to)?;
        let copy = |part: &Digest| io::copy(&mut File::open(self.place(*part))?, &mut file);
        parts.iter().map(copy).sum()
    }
}
