//! A digest of the whole state that every change updates in constant time.
//!
//! The digest is the sum of the hashes of all records, so it does not depend on the order of
//! writes, and a put or delete only adds or subtracts one hash. Two members with equal digests at
//! the same index hold the same state. The hash need not be cryptographic, because members trust
//! each other and only accidental divergence has to be detected.

use derive_more::Display;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::change::Write;
use crate::table::Index;

/// The digest of a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Display)]
#[display("{_0:016x}{_1:016x}")]
pub struct Digest(pub u64, pub u64);

impl Digest {
    /// Adds a record's hash.
    pub(crate) fn add(&mut self, hash: u128) {
        self.set(self.value().wrapping_add(hash));
    }

    /// Subtracts a record's hash.
    pub(crate) fn subtract(&mut self, hash: u128) {
        self.set(self.value().wrapping_sub(hash));
    }

    fn value(self) -> u128 {
        (u128::from(self.0) << 64) | u128::from(self.1)
    }

    fn set(&mut self, value: u128) {
        *self = Self((value >> 64) as u64, value as u64);
    }
}

/// The hash of one record.
pub(crate) fn hash(version: Index, write: &Write) -> u128 {
    let mut hasher = Xxh3::new();
    hasher.update(&[write.table]);
    hasher.update(&(write.key.len() as u32).to_le_bytes());
    hasher.update(&write.key);
    hasher.update(&version.0.to_le_bytes());
    hasher.update(write.value.as_deref().unwrap_or_default());
    hasher.digest128()
}
