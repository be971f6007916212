//! A copy that arrives from a client or another node.

use std::fs;

use muster_folders::sets::{Index, Receiver};

use super::{Error, INDEX_FILE, SIZES_FILE, Sizes, Slot};
use crate::store::{CacheLock, FILES_DIR, Staging, age};

/// How many of the latest other versions are searched for equal files.
const MAX_DONORS: usize = 8;
/// What a file takes on the disk beyond its size, at most.
const BLOCK_BYTES: u64 = 4096;

/// The result of [`Slot::reserve`].
pub enum Reserved {
    Complete(CacheLock),
    Missing(Box<Reservation>),
}

/// The exclusive right to write a copy.
pub struct Reservation {
    slot: Slot,
    _staging: Staging,
}

/// A partial copy. It stays for the next attempt if this is dropped, or the process is killed.
pub struct Incoming {
    reservation: Reservation,
    pub receiver: Receiver,
    /// The size of the parts that were missing at first.
    pub missing_bytes: u64,
}

impl Slot {
    /// Waits until no other thread writes the copy.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn reserve(&self) -> Result<Reserved, Error> {
        let staging = self.store.stage(self.digest)?;
        Ok(match self.lease() {
            Some(lease) => Reserved::Complete(lease),
            None => {
                Reserved::Missing(Box::new(Reservation { slot: self.clone(), _staging: staging }))
            }
        })
    }
}

impl Reservation {
    /// Takes what earlier attempts and other versions have, and makes room for the rest.
    ///
    /// # Errors
    /// If the disk is too small, or cannot be written.
    pub fn begin(self, index: &Index) -> Result<Incoming, Error> {
        let slot = &self.slot;
        let partial = slot.partial();
        let is_new = !partial.exists();
        muster_disk::create_private_dir(&partial)?;
        fs::write(partial.join(INDEX_FILE), index.encoded())?;
        let files = partial.join(FILES_DIR);
        let mut receiver = Receiver::new(index.clone(), files)?;

        let mut donors = slot.all.slots(Some(&slot.id))?;
        donors.sort_by_cached_key(|donor| age(&donor.entry().join(INDEX_FILE)));
        let donors = donors.iter().filter_map(|it| Some((it.lease()?, it.index().ok()?)));
        let mut own_bytes = index.bytes;
        let mut missing_bytes = index.size_of(receiver.missing());
        for (lease, other) in donors.take(MAX_DONORS) {
            receiver.link_from(&other, &lease.files);
            let remaining = index.size_of(receiver.missing());
            own_bytes -= missing_bytes - remaining;
            missing_bytes = remaining;

            // Reading another index would cost more than it can save.
            if missing_bytes < index.encoded().len() as u64 {
                break;
            }
        }

        let parts: u64 = receiver.missing().0.iter().map(|bits| u64::from(bits.count_ones())).sum();
        if let Err(error) = slot.all.make_room(missing_bytes + parts * BLOCK_BYTES) {
            if is_new {
                slot.store.trash().discard(&partial)?;
            }
            return Err(error);
        }

        let sizes = Sizes { files: index.files, bytes: index.bytes, own_bytes };
        fs::write(partial.join(SIZES_FILE), serde_json::json!(sizes).to_string())?;
        Ok(Incoming { reservation: self, receiver, missing_bytes })
    }
}

impl Incoming {
    /// Flushes the copy to the disk, and lets jobs use it. The receiver must have got all parts.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn commit(self) -> Result<CacheLock, Error> {
        let Slot { store, digest, .. } = &self.reservation.slot;
        Ok(store.commit_directory(&self.reservation.slot.partial(), *digest)?)
    }
}
