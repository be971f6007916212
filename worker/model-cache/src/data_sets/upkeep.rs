//! Which copies stay: the coordinator's orders, and eviction.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::time::{Duration, SystemTime};

use muster_disk::{Cache, Entry, FileSystem, Touch as _};
use muster_proto::v1::{DataSetCopies, DataSetCopy, DataSetId};

use super::{DataSetStore, Error, INDEX_FILE, KEPT_FILE, Slot, UNKNOWN_FILE, UPLOADED_FILE};
use crate::store::{Store, USERS_DIR, age, lock_unused};

/// An order to remove a copy may be meant for an earlier version with the same files.
const UPLOAD_GRACE: Duration = Duration::from_secs(600);
/// How long an interrupted transfer can be continued.
const PARTIAL_LIFETIME: Duration = Duration::from_secs(86_400);
/// A coordinator that was restored from a backup does not know the latest versions.
const UNKNOWN_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

impl Slot {
    fn is_kept(&self) -> bool {
        !matches!(self.entry().join(KEPT_FILE).try_exists(), Ok(false))
    }

    fn mark(&self, name: &str) -> io::Result<()> {
        File::create(self.entry().join(name))?.touch(SystemTime::now())
    }

    fn unmark(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.entry().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// This may become the only copy, so a power cut must undo neither its commit nor its mark.
    fn mark_kept(&self) -> io::Result<()> {
        self.unmark(UNKNOWN_FILE)?;
        if !self.is_kept() {
            File::open(self.store.path("entries"))?.sync_all()?;
            self.mark(KEPT_FILE)?;
            File::open(self.entry())?.sync_all()?;
        }
        Ok(())
    }

    /// Protects a leased copy until its version is recorded.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn keep_uploaded(&self) -> io::Result<()> {
        self.mark(UPLOADED_FILE)?;
        self.mark_kept()
    }

    /// Protects the copy from eviction. Returns whether it is complete.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn keep(&self) -> io::Result<bool> {
        let Some(_lease) = self.lease() else { return Ok(false) };
        self.mark_kept()?;
        self.unmark(UPLOADED_FILE)?;
        Ok(true)
    }

    /// Lets the copy be evicted, because other nodes keep the version.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn release(&self) -> io::Result<()> {
        self.unmark(KEPT_FILE)?;
        self.unmark(UNKNOWN_FILE)?;
        self.unmark(UPLOADED_FILE)?;
        self.expire_partial()
    }

    /// Deletes the copy, unless it is in use.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn remove(&self) -> io::Result<()> {
        let uploaded = self.entry().join(UPLOADED_FILE);
        self.discard_if(|| !uploaded.exists() || age(&uploaded) > UPLOAD_GRACE)?;
        self.expire_partial()
    }

    /// Deletes a copy that has long belonged to no version. The time counts from the first call,
    /// because the cluster may have been down for long before it was restored.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn expire(&self) -> io::Result<()> {
        let unknown = self.entry().join(UNKNOWN_FILE);
        if let Some(_lease) = self.lease()
            && !unknown.try_exists()?
        {
            self.mark(UNKNOWN_FILE)?;
        }
        self.discard_if(|| age(&unknown) > UNKNOWN_LIFETIME)?;
        self.expire_partial()
    }

    fn discard_if(&self, is_due: impl FnOnce() -> bool) -> io::Result<()> {
        match lock_unused(&self.entry()) {
            Some(_lock) if is_due() => self.store.trash().discard(&self.entry()),
            _ => Ok(()),
        }
    }

    fn expire_partial(&self) -> io::Result<()> {
        let is_old = || age(&self.partial().join(INDEX_FILE)) > PARTIAL_LIFETIME;
        if is_old() {
            let _staging = self.store.stage(self.digest)?;
            if is_old() && lock_unused(&self.partial()).is_some() {
                self.store.trash().discard(&self.partial())?;
            }
        }
        Ok(())
    }

    fn cache_id(&self) -> String {
        format!("{}/{}/{}", self.id.namespace, self.id.name, self.digest)
    }
}

impl DataSetStore {
    /// Describes the copies of one data set, or of all.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn copies(&self, only: Option<&DataSetId>) -> io::Result<DataSetCopies> {
        let mut copies = Vec::new();
        for slot in self.slots(only)? {
            let mut copy = DataSetCopy { id: Some(slot.id.clone()), ..DataSetCopy::default() };
            if let Some(sizes) = slot.sizes()? {
                copy.is_complete = true;
                copy.is_kept = slot.is_kept();
                copy.files = sizes.files;
                copy.bytes = sizes.bytes;
            }
            copies.push(copy);
        }
        Ok(DataSetCopies { copies, spare_bytes: self.spare()? + self.usage() })
    }

    /// Estimates the size of the copies that are never evicted, by the namespaces and names of the
    /// data sets.
    pub fn kept_bytes_by_set(&self) -> BTreeMap<(String, String), u64> {
        let mut sets = BTreeMap::new();
        for (slot, bytes) in self.estimate_sizes().into_iter().flatten() {
            if slot.is_kept() {
                *sets.entry((slot.id.namespace, slot.id.name)).or_default() += bytes;
            }
        }
        sets
    }

    /// Returns the complete copies with their sizes, without a walk over their files. Shared files
    /// count for the version that is evicted last.
    fn estimate_sizes(&self) -> io::Result<Vec<(Slot, u64)>> {
        let mut slots = self.slots(None)?;
        slots.sort_by_cached_key(|slot| (!slot.is_kept(), age(&slot.entry().join(USERS_DIR))));

        // By data set, the bytes that its first copy has counted although others brought them.
        let mut counted = BTreeMap::new();
        let mut copies = Vec::new();
        for slot in slots {
            let Some(sizes) = slot.sizes()? else { continue };
            let set = slot.store.path("");
            let (bytes, rest) = match counted.get(&set) {
                None => (sizes.bytes, sizes.bytes - sizes.own_bytes),
                Some(&ahead) => {
                    let overlap = sizes.own_bytes.min(ahead);
                    (sizes.own_bytes - overlap, ahead - overlap)
                }
            };
            counted.insert(set, rest);
            copies.push((slot, bytes));
        }
        Ok(copies)
    }

    fn spare(&self) -> io::Result<u64> {
        Ok(FileSystem::of(&self.root)?.spare())
    }

    /// Evicts cached copies until `needed` bytes are free, unless that is hopeless.
    pub(super) fn make_room(&self, needed: u64) -> Result<(), Error> {
        let mut unused = self.entries()?;
        unused.retain(|entry| !entry.is_held);
        loop {
            let free = self.spare()?;
            if free >= needed {
                return Ok(());
            }

            let spare = free + unused.iter().map(|entry| entry.size).sum::<u64>();
            match unused.pop() {
                Some(oldest) if spare >= needed => self.evict(&[oldest.id])?,
                _ => return Err(Error::NoRoom { needed, spare }),
            }
        }
    }
}

/// Kept copies are data like claims, and do not count against the budget of the caches.
impl Cache for DataSetStore {
    fn usage(&self) -> u64 {
        let copies = self.estimate_sizes().into_iter().flatten();
        copies.filter(|(slot, _)| !slot.is_kept()).map(|(_, bytes)| bytes).sum()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let cached = self.estimate_sizes()?.into_iter().filter(|(slot, _)| !slot.is_kept());
        let describe = |(slot, size): (Slot, u64)| Entry {
            id: slot.cache_id(),
            size,
            last_used: SystemTime::now() - age(&slot.entry().join(USERS_DIR)),
            is_held: lock_unused(&slot.entry()).is_none(),
        };
        Ok(cached.map(describe).collect())
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        for slot in self.slots(None)?.iter().filter(|slot| ids.contains(&slot.cache_id())) {
            slot.discard_if(|| !slot.is_kept())?;
        }
        Ok(())
    }

    fn remove_leftovers(&self) {
        for set in muster_disk::entries(&self.root).into_iter().flatten() {
            for leftover in Store::new(set.path()).trash().leftovers() {
                leftover.delete();
            }
        }
    }
}
