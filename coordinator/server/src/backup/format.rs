//! The file format of a backup.
//!
//! ```text
//!   "MUSTERBK"  version (4 bytes)  header length (4 bytes)  header (JSON)
//!   the state, as in a snapshot, with its Secrets decrypted
//! ```
//!
//! The header and the state each carry a digest, so that a file that was truncated or modified is
//! detected. Numbers are big-endian.

use muster_blobs::Digest;
use muster_driver::Clock;
use muster_state::{Index, State};
use serde::{Deserialize, Serialize};
use thiserror::Error;

const MAGIC: &[u8; 8] = b"MUSTERBK";
const FORMAT_VERSION: u32 = 1;
/// The approximate size of the chunks in which a backup is streamed.
const CHUNK_BYTES: usize = 256 << 10;

/// The ways in which a backup file can be invalid.
#[derive(Debug, Error)]
pub enum Damage {
    #[error("is not a Muster backup")]
    NotABackup,
    #[error("is truncated: it is not a complete backup")]
    Truncated,
    #[error("has format {0}, and this version of Muster reads {FORMAT_VERSION}")]
    Format(u32),
    #[error("is damaged: {0}")]
    Header(#[from] serde_json::Error),
    #[error("is damaged: its header does not match its checksum")]
    Checksum,
    #[error("is damaged or truncated: its state {0}")]
    State(#[from] muster_driver::SnapshotError),
    #[error("is encrypted")]
    Encrypted,
    #[error("is not an encrypted backup")]
    NotEncrypted,
    #[error("was encrypted with another key, or its first bytes are damaged")]
    WrongKey,
    #[error("is damaged or truncated: its encrypted data fails authentication")]
    Authentication,
}

impl Damage {
    pub(super) fn advice(&self) -> &'static str {
        match self {
            Self::Encrypted | Self::WrongKey => "name its key with --key-file",
            Self::NotEncrypted => "omit --key-file, or name another backup",
            _ => "name another backup",
        }
    }
}

/// The header that precedes the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// A damaged name of the checksum must not pass for a header without one.
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    pub(super) cluster: String,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) taken_ms: u64,
    version: String,
    /// The digest of the other fields. Old backups lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<String>,
}

impl Header {
    pub(super) fn new(state: &State, cluster: &str, term: u64) -> Self {
        Self {
            cluster: cluster.to_owned(),
            index: state.applied().0,
            term,
            taken_ms: Clock.now().0,
            version: env!("CARGO_PKG_VERSION").into(),
            checksum: None,
        }
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a header is plain data")
    }

    fn digest(&self) -> String {
        Digest::of(&Self { checksum: None, ..self.clone() }.to_json()).digits()
    }
}

/// Encodes a backup of `state` as a sequence of chunks. The state must be
/// [decrypted](State::decrypted), or the backup would need the keys of the cluster.
pub(crate) fn encode_chunks(
    state: &State,
    cluster: &str,
    term: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let mut header = Header::new(state, cluster, term);
    header.checksum = Some(header.digest());

    let mut rows =
        std::iter::once(encode_header(&header)).chain(muster_driver::snapshot_chunks(state));
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES {
            let Some(row) = rows.next() else { break };
            chunk.extend(row);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}

fn encode_header(header: &Header) -> Vec<u8> {
    let json = header.to_json();
    let mut bytes = MAGIC.to_vec();
    bytes.extend(FORMAT_VERSION.to_be_bytes());
    bytes.extend(u32::try_from(json.len()).expect("a header is short").to_be_bytes());
    bytes.extend(json);
    bytes
}

/// Decodes and verifies a backup.
pub(super) fn decode(bytes: &[u8]) -> Result<(Header, State), Damage> {
    if MAGIC.starts_with(bytes) {
        return Err(Damage::Truncated);
    }
    let rest = bytes.strip_prefix(MAGIC).ok_or(Damage::NotABackup)?;
    let (version, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let version = u32::from_be_bytes(*version);
    if version != FORMAT_VERSION {
        return Err(Damage::Format(version));
    }

    let (length, rest) = rest.split_first_chunk::<4>().ok_or(Damage::Truncated)?;
    let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| Damage::NotABackup)?;
    let (header, rows) = rest.split_at_checked(length).ok_or(Damage::Truncated)?;
    let header: Header = serde_json::from_slice(header)?;
    if header.checksum.as_ref().is_some_and(|checksum| *checksum != header.digest()) {
        return Err(Damage::Checksum);
    }

    let state = muster_driver::from_snapshot(Index(header.index), rows)?;
    Ok((header, state))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::state;

    fn backup() -> Vec<u8> {
        encode_chunks(&state(), "cluster", 3).flatten().collect()
    }

    #[test]
    fn a_backup_that_is_truncated_at_any_length_or_extended_is_refused() {
        let bytes = backup();
        assert_eq!(decode(&bytes).unwrap().1.digest(), state().digest());

        for length in 0..bytes.len() {
            let damage = decode(&bytes[..length]).map(drop).expect_err("it is truncated");
            assert!(damage.to_string().contains("truncated"), "{length}: {damage}");
        }
        assert!(decode(&[&bytes[..], &[0]].concat()).is_err());
    }

    #[test]
    fn a_backup_with_any_flipped_bit_is_refused() {
        let bytes = backup();
        for position in 0..bytes.len() {
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[position] ^= 1 << bit;
                assert!(decode(&changed).is_err(), "bit {bit} of byte {position}");
            }
        }
    }

    #[test]
    fn a_backup_of_an_earlier_version_needs_no_checksum() {
        let state = state();
        let mut bytes = encode_header(&Header::new(&state, "cluster", 3));
        bytes.extend(muster_driver::snapshot_chunks(&state).flatten());
        assert_eq!(decode(&bytes).unwrap().0.cluster, "cluster");
    }
}
