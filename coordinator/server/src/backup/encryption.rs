//! Encrypts a backup with a key that its owner provides.
//!
//! ```text
//!   "MUSTEREB"  version (4 bytes)  salt (32 bytes)  key check (16 bytes)
//!   chunks: 64 KiB of the backup and a tag (16 bytes); the last one is shorter, possibly empty
//! ```
//!
//! HKDF-SHA256 derives the file's key and the check from the owner's key and the random salt. Each
//! chunk is encrypted with ChaCha20-Poly1305. Its nonce is its number and whether it is the last,
//! so chunks cannot be reordered, dropped or cut off. This is the STREAM construction.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use thiserror::Error;

use super::format::Damage;

const MAGIC: &[u8; 8] = b"MUSTEREB";
const FORMAT_VERSION: u32 = 1;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

/// The key is not stretched, so it must be too long to be a password.
const MIN_KEY_BYTES: usize = 32;
const MAX_KEY_BYTES: usize = 4096;
const CREATE_ADVICE: &str = "create one with `(umask 077; openssl rand -base64 32 > backup.key)`";

/// Why a file is no key for backups.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BackupKeyError {
    #[error("the key file {path} cannot be read: {kind}")]
    Read { path: PathBuf, kind: io::ErrorKind },
    #[error("every user can read the key file {0}; run chmod 600 {0}")]
    Public(PathBuf),
    #[error(
        "a key has {MIN_KEY_BYTES} to {MAX_KEY_BYTES} random bytes, and {0} does not; \
         {CREATE_ADVICE}"
    )]
    Length(PathBuf),
}

/// The owner's key for backups.
#[derive(derive_more::Debug, Clone)]
#[debug("BackupKey")]
pub struct BackupKey(Vec<u8>);

impl BackupKey {
    /// Reads a key file. White space around a text does not count, so that an editor or a password
    /// manager does not change the key.
    ///
    /// # Errors
    /// See [`BackupKeyError`].
    pub fn read(path: &Path) -> Result<Self, BackupKeyError> {
        let failed =
            |error: io::Error| BackupKeyError::Read { path: path.to_owned(), kind: error.kind() };
        let file = File::open(path).map_err(failed)?;
        // The group may read it, as it does a Secret that is mounted in a pod.
        let metadata = file.metadata().map_err(failed)?;
        if metadata.is_file() && metadata.permissions().mode() & 0o004 != 0 {
            return Err(BackupKeyError::Public(path.to_owned()));
        }

        let mut bytes = Vec::new();
        file.take(MAX_KEY_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(failed)?;
        let key = match str::from_utf8(&bytes) {
            Ok(text) => text.trim_start_matches('\u{feff}').trim().as_bytes(),
            Err(_) => &bytes,
        };
        if key.len() < MIN_KEY_BYTES || bytes.len() > MAX_KEY_BYTES {
            return Err(BackupKeyError::Length(path.to_owned()));
        }
        Ok(Self(key.to_vec()))
    }

    /// Returns a name for some content that tells nothing about it without this key.
    pub(super) fn conceal(&self, content: Digest) -> Digest {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        Digest::of(hmac::sign(&key, format!("muster backup v1 name {content}").as_bytes()).as_ref())
    }

    /// Returns the key of one file, and its check.
    fn derive(&self, salt: &[u8]) -> (LessSafeKey, [u8; CHECK_BYTES]) {
        const FITS: &str = "HKDF can derive 32 bytes";
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"muster backup v1 key"], &CHACHA20_POLY1305).expect(FITS);

        let mut check = [0; 32];
        let derived = secret.expand(&[b"muster backup v1 check"], HKDF_SHA256).expect(FITS);
        derived.fill(&mut check).expect(FITS);
        (LessSafeKey::new(UnboundKey::from(key)), *check.first_chunk().expect(FITS))
    }
}

fn nonce(chunk: u64, is_last: bool) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[3..11].copy_from_slice(&chunk.to_be_bytes());
    nonce[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(nonce)
}

/// Encrypts a backup piece by piece.
#[derive(derive_more::Debug)]
#[debug("BackupEncryptor")]
pub struct BackupEncryptor {
    key: LessSafeKey,
    chunks: u64,
    /// Plain bytes that do not fill a chunk yet.
    pending: Vec<u8>,
    /// Bytes of the file that have not been returned yet.
    output: Vec<u8>,
}

impl BackupEncryptor {
    pub fn new(key: &BackupKey) -> Self {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).expect("the kernel provides random numbers");
        let (key, check) = key.derive(&salt);
        let output = [&MAGIC[..], &FORMAT_VERSION.to_be_bytes(), &salt, &check].concat();
        Self { key, chunks: 0, pending: Vec::new(), output }
    }

    /// Takes the next bytes of the backup, and returns the next bytes of the file.
    pub fn update(&mut self, mut plain: &[u8]) -> Vec<u8> {
        while let Some((head, rest)) = plain.split_at_checked(CHUNK_BYTES - self.pending.len()) {
            self.pending.extend_from_slice(head);
            self.seal_pending(false);
            plain = rest;
        }
        self.pending.extend_from_slice(plain);
        std::mem::take(&mut self.output)
    }

    /// Returns the end of the file.
    pub fn finish(mut self) -> Vec<u8> {
        self.seal_pending(true);
        self.output
    }

    fn seal_pending(&mut self, is_last: bool) {
        let nonce = nonce(self.chunks, is_last);
        let sealed = self.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut self.pending);
        sealed.expect("a chunk is within the cipher's limit");
        self.output.append(&mut self.pending);
        self.chunks += 1;
    }
}

/// Encrypts the chunks of a backup, if there is a key.
pub(super) fn encrypt_chunks(
    mut chunks: impl Iterator<Item = Vec<u8>>,
    key: Option<&BackupKey>,
) -> impl Iterator<Item = Vec<u8>> {
    let mut encryptor = key.map(BackupEncryptor::new);
    std::iter::from_fn(move || match (chunks.next(), &mut encryptor) {
        (Some(chunk), Some(encryptor)) => Some(encryptor.update(&chunk)),
        (Some(chunk), None) => Some(chunk),
        (None, _) => encryptor.take().map(BackupEncryptor::finish),
    })
}

/// Returns the plain backup in a file, which must be encrypted if and only if there is a key.
pub(super) fn decrypt(file: Vec<u8>, key: Option<&BackupKey>) -> Result<Vec<u8>, Damage> {
    match (file.strip_prefix(MAGIC), key) {
        (None, None) => Ok(file),
        (None, Some(_)) => Err(Damage::NotEncrypted),
        (Some(_), None) => Err(Damage::Encrypted),
        (Some(rest), Some(key)) => decrypt_chunks(rest, key),
    }
}

fn decrypt_chunks(bytes: &[u8], key: &BackupKey) -> Result<Vec<u8>, Damage> {
    let (version, rest) = bytes.split_first_chunk().ok_or(Damage::Truncated)?;
    let version = u32::from_be_bytes(*version);
    if version != FORMAT_VERSION {
        return Err(Damage::Format(version));
    }
    let (salt, rest) = rest.split_at_checked(SALT_BYTES).ok_or(Damage::Truncated)?;
    let (stored_check, mut rest) = rest.split_at_checked(CHECK_BYTES).ok_or(Damage::Truncated)?;
    let (key, check) = key.derive(salt);
    if stored_check != check {
        return Err(Damage::WrongKey);
    }

    let mut plain = Vec::with_capacity(rest.len());
    for number in 0.. {
        let is_last = rest.len() < CHUNK_BYTES + TAG_BYTES;
        let (chunk, following) = rest.split_at(rest.len().min(CHUNK_BYTES + TAG_BYTES));
        let mut chunk = chunk.to_vec();
        let opened = key.open_in_place(nonce(number, is_last), Aad::empty(), &mut chunk);
        plain.extend_from_slice(opened.map_err(|_| Damage::Authentication)?);
        if is_last {
            break;
        }
        rest = following;
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    const HEAD_BYTES: usize = MAGIC.len() + 4 + SALT_BYTES + CHECK_BYTES;

    fn key() -> BackupKey {
        BackupKey(vec![1; 32])
    }

    fn encrypt(plain: &[u8], piece_bytes: usize) -> Vec<u8> {
        let pieces = plain.chunks(piece_bytes).map(<[u8]>::to_vec);
        encrypt_chunks(pieces, Some(&key())).flatten().collect()
    }

    #[test]
    fn every_length_around_the_chunks_comes_back() {
        for length in [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 3 * CHUNK_BYTES] {
            let plain: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            for piece_bytes in [1000, CHUNK_BYTES, 5 * CHUNK_BYTES] {
                assert_eq!(decrypt(encrypt(&plain, piece_bytes), Some(&key())).unwrap(), plain);
            }
        }
        assert_ne!(encrypt(b"same", 4), encrypt(b"same", 4));
    }

    #[test]
    fn a_changed_cut_extended_or_reordered_file_is_refused() {
        let is_refused = |file: &[u8]| decrypt(file.to_vec(), Some(&key())).is_err();
        let small = encrypt(b"a small backup", 5);
        for at in 0..small.len() {
            let mut changed = small.clone();
            changed[at] ^= 1 << (at % 8);
            assert!(is_refused(&changed), "byte {at}");
            assert!(is_refused(&small[..at]), "cut at {at}");
        }
        assert!(is_refused(&[&small[..], &[0]].concat()));

        let large = encrypt(&vec![0; 2 * CHUNK_BYTES], CHUNK_BYTES);
        let (head, body) = large.split_at(HEAD_BYTES);
        let chunks: Vec<&[u8]> = body.chunks(CHUNK_BYTES + TAG_BYTES).collect();
        for order in [&[0, 1][..], &[0], &[0, 2], &[1, 0, 2], &[0, 0, 2]] {
            let body: Vec<&[u8]> = order.iter().map(|number| chunks[*number]).collect();
            assert!(is_refused(&[head, &body.concat()].concat()), "{order:?}");
        }
    }

    #[test]
    fn a_wrong_a_missing_and_a_needless_key_are_told_apart() {
        let file = encrypt(b"backup", 6);
        let other = BackupKey(vec![2; 32]);
        assert!(matches!(decrypt(file.clone(), Some(&other)), Err(Damage::WrongKey)));
        assert!(matches!(decrypt(file, None), Err(Damage::Encrypted)));
        assert!(matches!(decrypt(b"MUSTERBK".into(), Some(&other)), Err(Damage::NotEncrypted)));
    }

    #[test]
    fn a_key_file_is_private_and_long_and_its_line_ending_does_not_count() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        let read = |content: &[u8], mode| {
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            BackupKey::read(&path).map(|key| key.0)
        };

        let text = "k".repeat(44);
        assert_eq!(read(format!("\u{feff}{text}\r\n").as_bytes(), 0o640).unwrap(), text.as_bytes());
        let binary = [b" ".as_slice(), &[0xff; 31]].concat();
        assert_eq!(read(&binary, 0o600).unwrap(), binary);
        assert!(matches!(read(text.as_bytes(), 0o644), Err(BackupKeyError::Public(_))));
        assert!(matches!(read(b"password\n", 0o600), Err(BackupKeyError::Length(_))));
    }
}
