//! A store as a cache whose entries are folders.

use std::collections::HashSet;
use std::fs::{self, TryLockError};
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use muster_blobs::Digest;
use muster_disk::{Cache, Entry, assign_shared_sizes};

use crate::error::Error;
use crate::store::{CacheLock, Store, files_below};

/// The folders of a store. Nothing is evicted while any process holds a [`CacheLock`] on it.
#[derive(Debug)]
pub struct FolderCache {
    pub store: Store,
    /// The folders that must be kept, including those that have not arrived completely.
    pub in_use: HashSet<Digest>,
    pub when_busy: WhenBusy,
}

/// What an eviction does while others read or write parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenBusy {
    /// It evicts nothing. For callers that must not be delayed.
    Skip,
    /// It waits until they have finished. The folder that was used last is kept, because it may
    /// have come into use meanwhile. The caller must not hold a [`CacheLock`].
    Wait,
}

impl FolderCache {
    /// Takes the store's lock exclusively. Returns `None` if a busy store is skipped.
    fn lock(&self, when_busy: WhenBusy) -> io::Result<Option<CacheLock>> {
        let file = self.store.lock().map_err(io::Error::other)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) if when_busy == WhenBusy::Wait => file.lock()?,
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(Some(CacheLock::new(file)))
    }

    /// The folders that must not be evicted.
    fn held(&self) -> io::Result<HashSet<Digest>> {
        let mut held = &self.store.kept()? | &self.in_use;
        if self.when_busy == WhenBusy::Wait {
            let complete = self.store.marked("folders")?.into_iter();
            held.extend(complete.max_by_key(|folder| self.last_used(*folder)));
        }
        Ok(held)
    }

    fn last_used(&self, folder: Digest) -> SystemTime {
        let marker = fs::metadata(self.store.marker_path(folder));
        marker.and_then(|marker| marker.modified()).unwrap_or(SystemTime::UNIX_EPOCH)
    }

    /// The folders that are complete or held.
    fn folders(&self) -> io::Result<HashSet<Digest>> {
        Ok(&self.store.marked("folders")? | &self.held()?)
    }

    /// The digests and sizes of a folder's list and parts.
    fn files(&self, folder: Digest) -> Result<Vec<(Digest, u64)>, Error> {
        let Some(list) = self.store.list(folder)? else { return Ok(Vec::new()) };
        let list_size = fs::metadata(self.store.part_path(folder)).map_or(0, |file| file.len());
        Ok(list.parts().chain([(folder, list_size)]).collect())
    }

    /// Deletes those of the `victims` that are still due once the store is locked, and the parts
    /// that no other folder has.
    fn remove(&self, victims: &HashSet<Digest>, is_due: impl Fn(Digest) -> bool) -> io::Result<()> {
        if self.when_busy == WhenBusy::Skip && self.lock(WhenBusy::Skip)?.is_none() {
            return Ok(());
        }

        // Lists never change, so transfers need not wait while those of thousands of runs are read.
        let mut needed = HashSet::new();
        let mut read = &self.folders()? - victims;
        read.retain(|folder| {
            let files = self.files(*folder).unwrap_or_default();
            needed.extend(files.iter().map(|(part, _)| *part));
            !files.is_empty()
        });

        let Some(_lock) = self.lock(self.when_busy)? else { return Ok(()) };
        self.store.drop_copies();
        let held = self.held()?;
        for folder in victims.difference(&held).copied().filter(|folder| is_due(*folder)) {
            let _ = fs::remove_file(self.store.marker_path(folder));
        }

        for folder in &self.folders()? - &read {
            match self.files(folder) {
                Ok(files) => needed.extend(files.into_iter().map(|(part, _)| part)),
                // Any part may belong to this folder.
                Err(Error::Io { source, .. }) if held.contains(&folder) => return Err(source),
                Err(_) => {}
            }
        }

        let needed: HashSet<PathBuf> =
            needed.into_iter().map(|it| self.store.part_path(it)).collect();
        for (path, _) in files_below(&self.store.root().join("parts")) {
            if !needed.contains(&path) {
                let _ = fs::remove_file(path);
            }
        }
        Ok(())
    }
}

impl Cache for FolderCache {
    fn usage(&self) -> u64 {
        let files = ["parts", "ready"].map(|name| files_below(&self.store.root().join(name)));
        files.iter().flatten().map(|(_, size)| size).sum()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let held = self.held()?;
        let entries = self.folders()?.into_iter().map(|folder| Entry {
            id: folder.to_string(),
            size: 0,
            last_used: self.last_used(folder),
            is_held: held.contains(&folder),
        });
        let mut entries: Vec<Entry> = entries.collect();
        assign_shared_sizes(&mut entries, |entry| {
            entry.id.parse().ok().and_then(|folder| self.files(folder).ok()).unwrap_or_default()
        });
        Ok(entries)
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        self.remove(&ids.iter().filter_map(|id| id.parse().ok()).collect(), |_| true)
    }

    fn evict_unused_since(&self, time: SystemTime) -> io::Result<()> {
        let is_unused = |folder: Digest| self.last_used(folder) < time;
        let mut victims = &self.store.marked("folders")? - &self.held()?;
        victims.retain(|folder| is_unused(*folder));
        // A client may find one of them complete, and submit its job, while the lists are read.
        if victims.is_empty() { Ok(()) } else { self.remove(&victims, is_unused) }
    }

    fn remove_leftovers(&self) {
        let Ok(Some(_lock)) = self.lock(WhenBusy::Skip) else { return };
        for leftover in fs::read_dir(self.store.root().join("new")).into_iter().flatten().flatten()
        {
            let _ = muster_disk::remove_tree(&leftover.path());
        }
    }
}
