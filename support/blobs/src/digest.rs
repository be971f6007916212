//! The hashes by which blobs are named and verified.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::str::FromStr;

use ring::digest::{Context, SHA256, SHA512};
use serde::{Deserialize, Serialize};

/// The hash of a blob. As text it is the algorithm, a colon, and the hash in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Digest {
    Sha256([u8; 32]),
    /// Muster only verifies these, in images that use them.
    Sha512([u8; 64]),
}

/// Why a text is not a digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseDigestError {
    #[error("a digest begins with sha256: or sha512:")]
    Algorithm,
    #[error("the hash of a digest has 64 hexadecimal digits for sha256, 128 for sha512")]
    Hash,
}

/// Computes a digest incrementally. The default algorithm is SHA-256.
#[derive(Clone)]
pub struct Hasher(Context);

impl Digest {
    /// The SHA-256 of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        let mut hasher = Hasher::default();
        hasher.update(bytes);
        hasher.finish()
    }

    /// The SHA-256 of a file of any size.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn of_file(path: &Path) -> io::Result<Self> {
        Self::of_reader(File::open(path)?)
    }

    /// The SHA-256 of all that a reader has left.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn of_reader(reader: impl Read) -> io::Result<Self> {
        let mut hasher = Hasher::default();
        hasher.update_from(reader, |_| {})?;
        Ok(hasher.finish())
    }

    /// Reads a raw hash, whose length determines the algorithm.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_sha256(bytes).or_else(|| bytes.try_into().ok().map(Self::Sha512))
    }

    /// Reads a raw SHA-256 hash.
    pub fn from_sha256(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self::Sha256)
    }

    /// The raw hash, as it is sent in messages.
    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            Self::Sha256(hash) => hash.to_vec(),
            Self::Sha512(hash) => hash.to_vec(),
        }
    }

    /// The hash in hexadecimal, without the algorithm.
    pub fn digits(self) -> String {
        let nibbles = self.to_bytes().into_iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)).collect()
    }

    /// The first 32 digits, for file names that must be short.
    pub fn short(self) -> String {
        self.digits()[..32].to_owned()
    }

    /// A hasher with this digest's algorithm.
    pub fn hasher(self) -> Hasher {
        match self {
            Self::Sha256(_) => Hasher::default(),
            Self::Sha512(_) => Hasher(Context::new(&SHA512)),
        }
    }
}

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (digits, length) = match text.split_once(':') {
            Some(("sha256", digits)) => (digits, 64),
            Some(("sha512", digits)) => (digits, 128),
            _ => return Err(ParseDigestError::Algorithm),
        };
        if digits.len() != length {
            return Err(ParseDigestError::Hash);
        }
        let nibble = |digit: u8| match digit {
            b'0'..=b'9' => Some(digit - b'0'),
            b'a'..=b'f' => Some(digit - b'a' + 10),
            _ => None,
        };
        let bytes = digits
            .as_bytes()
            .chunks(2)
            .map(|pair| Some((nibble(pair[0])? << 4) | nibble(pair[1])?));
        let bytes: Option<Vec<u8>> = bytes.collect();
        bytes.and_then(|bytes| Self::from_bytes(&bytes)).ok_or(ParseDigestError::Hash)
    }
}

impl TryFrom<String> for Digest {
    type Error = ParseDigestError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let algorithm = match self {
            Self::Sha256(_) => "sha256",
            Self::Sha512(_) => "sha512",
        };
        write!(f, "{algorithm}:{}", self.digits())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Adds all that a reader has, and returns its length. `progress` gets the length of each read.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn update_from(
        &mut self,
        mut reader: impl Read,
        progress: impl Fn(u64),
    ) -> io::Result<u64> {
        let mut buffer = vec![0; 1 << 16];
        let mut bytes = 0;
        while let length @ 1.. = reader.read(&mut buffer)? {
            self.update(&buffer[..length]);
            bytes += length as u64;
            progress(length as u64);
        }
        Ok(bytes)
    }

    pub fn finish(self) -> Digest {
        Digest::from_bytes(self.0.finish().as_ref()).expect("the algorithm is SHA-256 or SHA-512")
    }
}

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_algorithms_parse_print_and_verify() {
        for text in [
            "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
            "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a\
             2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f",
        ] {
            let digest: Digest = text.parse().unwrap();
            let mut hasher = digest.hasher();
            hasher.update(b"abc");
            assert_eq!(hasher.finish().to_string(), text);
            assert_eq!(digest.short(), text[7..39]);
        }
    }

    #[test]
    fn malformed_digests_are_rejected() {
        assert_eq!("md5:00".parse::<Digest>(), Err(ParseDigestError::Algorithm));
        for digits in ["A".repeat(64), "é".repeat(32), "0".repeat(63), "0".repeat(128)] {
            assert_eq!(format!("sha256:{digits}").parse::<Digest>(), Err(ParseDigestError::Hash));
        }
    }
}
