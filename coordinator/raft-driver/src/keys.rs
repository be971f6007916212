//! The keys with which Secrets are encrypted, and the directory in which a member keeps them.
//!
//! Each key is a file `ID.key` with 32 bytes in hexadecimal. The id is derived from the key, so a
//! file cannot stand in for another key, and copying a key back never overwrites a newer one.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, write_atomic_private};
use muster_state::{Cipher, KeyId, Keys};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use thiserror::Error;

const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 8;
const EXTENSION: &str = "key";
/// More than any key file has.
const MAX_FILE_BYTES: u64 = 1024;

/// Why a key cannot be read or stored.
#[derive(Debug, Error)]
pub enum KeyError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: io::Error },
    #[error("{0} is not an intact key; copy it again from another member or from your own copy")]
    Damaged(PathBuf),
}

fn file_error(path: &Path) -> impl FnOnce(io::Error) -> KeyError {
    let path = path.to_owned();
    move |source| KeyError::File { path, source }
}

/// A key. `Debug` shows only its id.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; KEY_BYTES]);

impl Key {
    /// Creates a random key.
    pub fn generate() -> Self {
        let mut bytes = [0; KEY_BYTES];
        SystemRandom::new().fill(&mut bytes).expect("the kernel provides random numbers");
        Self(bytes)
    }

    /// Returns `None` unless `bytes` has the length of a key.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// Returns the secret, for sending it to another member.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    pub fn id(&self) -> KeyId {
        KeyId(hex::encode(&self.derive("id").as_ref()[..ID_BYTES]))
    }

    fn derive(&self, purpose: &str) -> hmac::Tag {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        hmac::sign(&key, format!("muster secrets v1 {purpose}").as_bytes())
    }

    fn aead(&self) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, self.derive("encryption").as_ref());
        LessSafeKey::new(key.expect("a SHA-256 tag is as long as an AES-256 key"))
    }

    /// Derives the nonce from the message, so that only equal messages share one. Decisions have no
    /// randomness, and a counter would repeat after a lost entry or a restore.
    fn nonce(&self, context: &[u8], plain: &[u8]) -> [u8; NONCE_LEN] {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.derive("nonce").as_ref());
        let mut mac = hmac::Context::with_key(&key);
        mac.update(&(context.len() as u64).to_be_bytes());
        mac.update(context);
        mac.update(plain);
        *mac.sign().as_ref().first_chunk().expect("a tag is longer than a nonce")
    }

    fn parse(text: &str) -> Option<Self> {
        let digits = text.trim_start_matches('\u{feff}').trim();
        Self::from_bytes(&hex::decode(digits).ok()?)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

/// A set of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Keyring(BTreeMap<KeyId, Key>);

impl Keyring {
    pub fn insert(&mut self, key: Key) {
        self.0.insert(key.id(), key);
    }

    pub fn remove(&mut self, id: &KeyId) {
        self.0.remove(id);
    }

    pub fn get(&self, id: &KeyId) -> Option<&Key> {
        self.0.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&KeyId, &Key)> {
        self.0.iter()
    }

    /// Returns the keys in the form in which the state uses them.
    pub fn to_keys(&self) -> Keys {
        Keys::new(self.clone())
    }
}

/// A ciphertext is the nonce, the data encrypted with AES-256-GCM, and the tag.
impl Cipher for Keyring {
    fn encrypt(&self, key: &KeyId, context: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
        let key = self.get(key)?;
        let nonce = key.nonce(context, plain);
        let mut data = plain.to_vec();
        let unique = Nonce::assume_unique_for_key(nonce);
        key.aead().seal_in_place_append_tag(unique, Aad::from(context), &mut data).ok()?;
        Some([&nonce[..], &data].concat())
    }

    fn decrypt(&self, key: &KeyId, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, data) = encrypted.split_first_chunk()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let mut data = data.to_vec();
        let plain = self.get(key)?.aead().open_in_place(nonce, Aad::from(context), &mut data);
        plain.ok().map(|plain| plain.to_vec())
    }
}

/// The directory of a member's keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDirectory(pub PathBuf);

impl KeyDirectory {
    /// Returns the intact keys, and what is wrong with the others. A missing directory has none.
    pub fn load(&self) -> (Keyring, Vec<KeyError>) {
        match fs::read_dir(&self.0) {
            Ok(entries) => self.load_entries(entries.map(|entry| Ok(entry?.path()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Default::default(),
            Err(error) => (Keyring::default(), vec![file_error(&self.0)(error)]),
        }
    }

    fn load_entries(
        &self,
        entries: impl Iterator<Item = io::Result<PathBuf>>,
    ) -> (Keyring, Vec<KeyError>) {
        let mut keyring = Keyring::default();
        let mut problems = Vec::new();
        for entry in entries {
            let key = match entry {
                Ok(path) if path.extension().is_none_or(|found| found != EXTENSION) => continue,
                Ok(path) => read_key(&path),
                Err(error) => Err(file_error(&self.0)(error)),
            };
            match key {
                Ok(key) => keyring.insert(key),
                Err(problem) => problems.push(problem),
            }
        }
        (keyring, problems)
    }

    /// Stores a key durably, readable by its owner only.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn store(&self, key: &Key) -> Result<(), KeyError> {
        if !self.0.is_dir() {
            let created = muster_disk::create_private_dir(&self.0);
            // The directory's own name must be as durable as the key in it.
            let synced = created.and_then(|()| File::open(self.0.join(".."))?.sync_all());
            synced.map_err(file_error(&self.0))?;
        }

        let path = self.path(&key.id());
        let text = hex::encode(key.0) + "\n";
        write_atomic_private(&path, text.as_bytes(), Durability::Synced).map_err(file_error(&path))
    }

    /// Deletes a key, if it is there.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn remove(&self, id: &KeyId) -> Result<(), KeyError> {
        let path = self.path(id);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(file_error(&path)(error)),
            _ => Ok(()),
        }
    }

    fn path(&self, id: &KeyId) -> PathBuf {
        self.0.join(format!("{id}.{EXTENSION}"))
    }
}

fn read_key(path: &Path) -> Result<Key, KeyError> {
    let file = File::open(path).map_err(file_error(path))?;
    let mut bytes = Vec::new();
    (&file).take(MAX_FILE_BYTES).read_to_end(&mut bytes).map_err(file_error(path))?;

    let key = str::from_utf8(&bytes).ok().and_then(Key::parse);
    let key = key.filter(|key| path.file_stem().is_some_and(|stem| *stem == *key.id().0));
    let key = key.ok_or_else(|| KeyError::Damaged(path.to_owned()))?;

    // A copy may have a wider mode. Refusing it would make the Secrets unreadable.
    if file.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0) {
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_cannot_be_listed_is_a_problem() {
        let entries = [Ok("keys/README".into()), Err(io::Error::other("bad sector"))];
        let (_, problems) = KeyDirectory("keys".into()).load_entries(entries.into_iter());
        assert!(matches!(&problems[..], [only] if only.to_string().contains("bad sector")));
    }

    fn keyring_of(key: &Key) -> Keyring {
        let mut keyring = Keyring::default();
        keyring.insert(key.clone());
        keyring
    }

    #[test]
    fn only_the_same_key_context_and_bytes_decrypt() {
        let key = Key::generate();
        let id = key.id();
        let keyring = keyring_of(&key);
        let encrypted = keyring.encrypt(&id, b"a", b"hunter2").unwrap();
        assert_eq!(keyring.decrypt(&id, b"a", &encrypted).unwrap(), b"hunter2");

        assert_eq!(keyring.decrypt(&id, b"b", &encrypted), None);
        assert_eq!(keyring_of(&Key::generate()).decrypt(&id, b"a", &encrypted), None);
        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            assert_eq!(keyring.decrypt(&id, b"a", &changed), None, "byte {at}");
            assert_eq!(keyring.decrypt(&id, b"a", &encrypted[..at]), None, "cut at {at}");
        }
        assert_ne!(key.nonce(b"a", b"bc"), key.nonce(b"ab", b"c"));
    }

    /// Stored data depends on these values. Python's `hmac` and `cryptography` give the same.
    #[test]
    fn the_format_is_stable() {
        let key = Key([7; KEY_BYTES]);
        assert_eq!(key.id().0, "cb21e63c76f27b10");
        let encrypted = keyring_of(&key).encrypt(&key.id(), b"context", b"hunter2").unwrap();
        assert_eq!(
            hex::encode(&encrypted),
            "00055f328df34c5a80925792d830eb189bc9f81c05205ea77c70d28c4f0fc159989c33"
        );
    }

    #[test]
    fn a_directory_keeps_keys_private_and_reports_damaged_ones() {
        let folder = tempfile::tempdir().unwrap();
        let directory = KeyDirectory(folder.path().join("a/keys"));
        assert!(matches!(directory.load(), (keys, problems)
            if keys == Keyring::default() && problems.is_empty()));

        let key = Key::generate();
        directory.store(&key).unwrap();
        let path = directory.path(&key.id());
        let edited = format!("\u{feff}{}\r\n", hex::encode(key.0).to_uppercase());
        fs::write(&path, edited).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert_eq!(directory.load().0, keyring_of(&key));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

        for damaged in ["", "é", "abc", &hex::encode(Key::generate().0), &"€".repeat(30)] {
            fs::write(&path, damaged).unwrap();
            let (keys, problems) = directory.load();
            assert_eq!(keys, Keyring::default());
            assert!(matches!(problems[..], [KeyError::Damaged(_)]), "{problems:?}");
        }
    }
}
