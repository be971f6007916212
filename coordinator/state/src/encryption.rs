//! The encryption of Secrets at rest.
//!
//! A Secret, and the [`Contents`] of a gang that uses one, are encrypted when they are decided, so
//! the log, snapshots and records only ever hold the [`Ciphertext`]. Each member decrypts a record
//! when it applies it, and readers of the state see plain values. A record whose key the member
//! lacks is *unreadable*: it applies like any other, and has the same digest everywhere.
//!
//! Keys are not part of the replicated state, which only names them.

mod commands;
mod records;

use std::collections::BTreeSet;
use std::sync::Arc;

use derive_more::Display;
use muster_model::{GangPhase, JobId, MissingRef, ObjectKey, Reason, ReplicaPhase, Timestamp};
use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::codec;
use crate::contents::{KeyCache, missing_refs};
use crate::record::{Contents, Job, Object};
use crate::state::State;
use crate::table::Index;

pub use commands::EncryptionCommand;
pub(crate) use commands::decide;
pub use records::{MISSING_KEY_ANNOTATION, UNREADABLE_TYPE};
pub(crate) use records::{decrypt_contents, decrypt_object, protect_contents, protect_object};

/// The resource whose objects are encrypted.
const SECRETS: &str = "secrets";

/// The public name of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct KeyId(pub String);

/// Authenticated encryption with a fixed set of keys. Equal arguments must give equal results, so
/// that decisions stay deterministic.
pub trait Cipher: Send + Sync {
    /// Encrypts `plain`, and binds it to `context`. Returns `None` if the key is missing.
    fn encrypt(&self, key: &KeyId, context: &[u8], plain: &[u8]) -> Option<Vec<u8>>;

    /// Returns `None` if the key is missing, or the data or its context has changed.
    fn decrypt(&self, key: &KeyId, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>>;
}

/// The keys that one member has. They do not count when states are compared.
#[derive(derive_more::Debug, Clone, Default)]
#[debug("Keys")]
pub struct Keys(Option<Arc<dyn Cipher>>);

impl Keys {
    pub fn new(cipher: impl Cipher + 'static) -> Self {
        Self(Some(Arc::new(cipher)))
    }
}

impl PartialEq for Keys {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Keys {}

/// The encrypted form of a record's confidential field.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[debug("Ciphertext({}, {} bytes)", self.key, self.bytes.len())]
pub struct Ciphertext {
    key: KeyId,
    #[serde(with = "codec::bytes")]
    bytes: Vec<u8>,
    /// The part of a Secret that is not confidential, as JSON. Without the key, it still says who
    /// owns the Secret and what delays its deletion.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    outline: String,
    /// Whether this member has decrypted the record.
    #[serde(skip)]
    is_readable: bool,
}

/// The singleton record of a cluster that encrypts its Secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encryption {
    /// The key with which Secrets are written.
    pub key: KeyId,
    /// When it became that key.
    pub since: Timestamp,
    /// The keys that it has replaced, the oldest first. Members delete those that nothing needs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_keys: Vec<KeyId>,
    pub phase: EncryptionPhase,
}

/// How far the records are from having the current key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptionPhase {
    /// No record has ever been written without the current key.
    Initial,
    /// Some readable records are plain, or have another key.
    Rewriting,
    /// The records have the current key, but the files of members may hold their earlier forms.
    Rewritten,
}

impl Encryption {
    /// Returns the record of a cluster that starts with `key`.
    pub fn initial(key: KeyId, since: Timestamp) -> Self {
        Self { key, since, former_keys: Vec::new(), phase: EncryptionPhase::Initial }
    }
}

/// A record with a field that may be encrypted.
trait Protected {
    fn ciphertext(&self) -> Option<&Ciphertext>;

    /// Whether the record has values of a Secret.
    fn is_confidential(&self) -> bool;

    fn is_unreadable(&self) -> bool {
        self.ciphertext().is_some_and(|ciphertext| !ciphertext.is_readable)
    }

    /// Whether the record can be encrypted with `key`, and is not yet.
    fn awaits(&self, key: &KeyId) -> bool {
        match self.ciphertext() {
            Some(ciphertext) => ciphertext.is_readable && ciphertext.key != *key,
            None => self.is_confidential(),
        }
    }
}

impl Object {
    /// Returns the key of an encrypted Secret.
    pub fn encryption_key(&self) -> Option<&KeyId> {
        self.encrypted.as_ref().map(|ciphertext| &ciphertext.key)
    }

    /// Returns the key that this member lacks to read a Secret. `json` then has no data.
    pub fn missing_key(&self) -> Option<&KeyId> {
        if self.is_unreadable() { self.encryption_key() } else { None }
    }
}

impl State {
    /// Returns how Secrets are encrypted, or `None` if they are not.
    pub fn encryption(&self) -> Option<&Encryption> {
        self.tables().encryption.get(&())
    }

    /// Returns the Secrets of all namespaces.
    pub fn secrets(&self) -> impl Iterator<Item = (&ObjectKey, &Object)> {
        self.objects_of(SECRETS)
    }

    /// Returns the Secrets that this member cannot decrypt.
    pub fn unreadable_secrets(&self) -> impl Iterator<Item = (&ObjectKey, &Object)> {
        self.secrets().filter(|(_, secret)| secret.is_unreadable())
    }

    /// Checks that an object is not a Secret whose key this member lacks.
    ///
    /// # Errors
    /// It is one.
    pub fn check_readable(&self, object: &ObjectKey) -> Result<(), Reason> {
        let secret = self.tables().objects.get(object);
        let Some(key) = secret.and_then(Object::missing_key) else { return Ok(()) };
        Err(Reason::SecretUnreadable { object: object.clone(), key: key.to_string() })
    }

    /// Returns the current key, and every other that a record is encrypted with.
    pub fn keys_in_use(&self) -> BTreeSet<&KeyId> {
        let of_secrets = self.secrets().filter_map(|(_, secret)| secret.ciphertext());
        let contents = self.tables().contents.iter();
        let of_contents = contents.filter_map(|(_, contents)| contents.ciphertext());
        let used = of_secrets.chain(of_contents).map(|ciphertext| &ciphertext.key);
        used.chain(self.encryption().map(|encryption| &encryption.key)).collect()
    }

    /// Whether [`EncryptionCommand::Rewrite`] has work to do.
    pub fn needs_rewrite(&self) -> bool {
        let Some(Encryption { key, phase, .. }) = self.encryption() else { return false };
        *phase == EncryptionPhase::Rewriting
            || self.secrets().any(|(_, secret)| secret.awaits(key))
            || self.tables().contents.iter().any(|(_, contents)| contents.awaits(key))
    }

    /// Returns the index before which entries and snapshots may hold Secrets that are plain or have
    /// a former key. `None` if there are no such files, or the rewrite has not finished.
    pub fn purge_index(&self) -> Option<Index> {
        if self.encryption()?.phase != EncryptionPhase::Rewritten {
            return None;
        }
        self.tables().encryption.version(&())
    }

    /// Whether replicas of a job cannot be prepared, because their values are unreadable.
    pub(crate) fn has_unreadable_contents(&self, job: &Job) -> bool {
        if let Some(contents) = self.tables().contents.get(&job.id) {
            return contents.is_unreadable();
        }
        if job.gang.parallelism.is_none() || self.encryption().is_none() {
            return false;
        }

        // Such replicas start while others run, and read the current Secrets.
        let missing = missing_refs(job, |key| self.tables().objects.get(key), &mut KeyCache::new());
        missing.iter().any(|missing| matches!(missing, MissingRef::Unreadable { .. }))
    }

    /// Returns the placed jobs for which [`EncryptionCommand::EvictUnreadable`] has work to do.
    pub fn jobs_with_unreadable_contents(&self) -> Vec<JobId> {
        let is_preparing = |id: JobId, phase: GangPhase| match phase {
            GangPhase::Preparing => true,
            GangPhase::Running => self.replicas_of(id).any(|(_, replica)| {
                replica.phase == ReplicaPhase::Assigned && !replica.is_stopping_index()
            }),
            _ => false,
        };
        let gangs = self.tables().gangs.iter();
        let preparing = gangs.filter(|(id, gang)| is_preparing(**id, gang.phase));
        let jobs = preparing.filter_map(|(id, _)| self.job(*id));
        jobs.filter(|job| self.has_unreadable_contents(job)).map(|job| job.id).collect()
    }

    /// Gives this member other keys, and decrypts the records that were unreadable. Versions and
    /// the digest do not change.
    pub fn set_keys(&mut self, keys: Keys) {
        let before = self.clone();
        self.replace_keys(keys);

        for (key, secret) in before.unreadable_secrets() {
            self.rewrite_in_place(&Change::Object(key.clone(), Some(Arc::new(secret.clone()))));
        }
        for (job, contents) in before.tables().contents.iter() {
            if contents.is_unreadable() {
                self.rewrite_in_place(&Change::Contents(*job, Some(Arc::new(contents.clone()))));
            }
        }
    }

    /// Returns a copy for a backup, which needs no key: its readable records are plain.
    #[must_use]
    pub fn decrypted(&self) -> Self {
        let mut plain = self.clone();
        for (key, secret) in self.secrets() {
            if secret.encrypted.is_some() && !secret.is_unreadable() {
                let secret = Object { encrypted: None, ..secret.clone() };
                plain.rewrite_in_place(&Change::Object(key.clone(), Some(Arc::new(secret))));
            }
        }
        for (job, contents) in self.tables().contents.iter() {
            if contents.encrypted.is_some() && !contents.is_unreadable() {
                let contents = Contents { encrypted: None, ..contents.clone() };
                plain.rewrite_in_place(&Change::Contents(*job, Some(Arc::new(contents))));
            }
        }
        plain
    }

    /// Encrypts the state of a backup with a new key, before any member stores it. Returns `None`
    /// if the backup's cluster did not encrypt its Secrets, or `keys` lacks the key.
    pub fn encrypted_with(&self, keys: Keys, encryption: Encryption) -> Option<Self> {
        self.encryption()?;
        let mut encrypted = self.clone();
        encrypted.replace_keys(keys.clone());

        let key = &encryption.key;
        for (name, secret) in self.secrets().filter(|(_, secret)| secret.awaits(key)) {
            let secret = records::encrypt_object(&keys, key, name, secret.clone())?;
            encrypted.rewrite_in_place(&Change::Object(name.clone(), Some(Arc::new(secret))));
        }
        for (job, contents) in self.tables().contents.iter() {
            if contents.awaits(key) {
                let contents = records::encrypt_contents(&keys, key, *job, &contents.objects)?;
                encrypted.rewrite_in_place(&Change::Contents(*job, Some(Arc::new(contents))));
            }
        }

        encrypted.rewrite_in_place(&Change::Encryption((), Some(Arc::new(encryption))));
        Some(encrypted)
    }
}
