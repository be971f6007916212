//! The encoding of state rows in snapshots and in the record store.
//!
//! A record's value starts with the index that wrote it (8 bytes, big-endian). A snapshot is a
//! header (format version, digest) followed by length-prefixed rows.

use bytes::{BufMut, Bytes, BytesMut};
use muster_state::{CodecError, Index, State, Write};
use muster_store::{Record, RecordWrite};
use thiserror::Error;

/// The version of the snapshot format.
const FORMAT_VERSION: u32 = 1;

/// Why a snapshot cannot be read. Each message continues a sentence whose subject is the snapshot.
#[derive(Debug, Error)]
pub enum SnapshotError {
    #[error("has format {0}, and this version of Muster reads {FORMAT_VERSION}")]
    Format(u32),
    #[error("ends too early")]
    Truncated,
    #[error("cannot be read: {0}")]
    Codec(#[from] CodecError),
    #[error("has another digest than the state that was written")]
    Digest,
}

/// Encodes a row as a record.
pub(crate) fn record(version: Index, write: &Write) -> Record {
    Record {
        table: write.table,
        key: Bytes::copy_from_slice(&write.key),
        value: value(version, write.value.as_deref().unwrap_or_default()),
    }
}

/// Encodes a change of a row as a record write.
pub(crate) fn record_write(version: Index, write: &Write) -> RecordWrite {
    RecordWrite {
        table: write.table,
        key: Bytes::copy_from_slice(&write.key),
        value: write.value.as_deref().map(|bytes| value(version, bytes)),
    }
}

fn value(version: Index, bytes: &[u8]) -> Bytes {
    let mut value = BytesMut::with_capacity(8 + bytes.len());
    value.put_u64(version.0);
    value.put_slice(bytes);
    value.freeze()
}

/// Decodes a record. Returns `None` if the value is too short to hold a version.
pub(crate) fn row(record: &Record) -> Option<(Index, Write)> {
    let (version, value) = record.value.split_at_checked(8)?;
    let version = u64::from_be_bytes(version.try_into().ok()?);
    let write =
        Write { table: record.table, key: record.key.to_vec(), value: Some(value.to_vec()) };
    Some((Index(version), write))
}

/// Encodes a snapshot as a sequence of chunks.
pub fn snapshot_chunks(state: &State) -> impl Iterator<Item = Vec<u8>> + '_ {
    let mut header = BytesMut::new();
    let digest = state.digest().to_string();
    header.put_u32(FORMAT_VERSION);
    header.put_u8(u8::try_from(digest.len()).expect("a digest is 32 characters"));
    header.put_slice(digest.as_bytes());
    let rows = state.export().map(|(version, write)| {
        let value = write.value.unwrap_or_default();
        let mut row = BytesMut::with_capacity(value.len() + write.key.len() + 32);
        row.put_u64(version.0);
        row.put_u8(write.table);
        row.put_u32(length(&write.key));
        row.put_slice(&write.key);
        row.put_u32(length(&value));
        row.put_slice(&value);
        row.to_vec()
    });
    std::iter::once(header.to_vec()).chain(rows)
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a record is smaller than a Raft entry, which is capped")
}

/// Decodes a snapshot.
pub fn from_snapshot(applied: Index, bytes: &[u8]) -> Result<State, SnapshotError> {
    let mut reader = Reader(bytes);
    let format = reader.u32()?;
    if format != FORMAT_VERSION {
        return Err(SnapshotError::Format(format));
    }
    let digest_length = usize::from(reader.take(1)?[0]);
    let digest = reader.take(digest_length)?.to_vec();
    let mut damage = None;
    let rows = std::iter::from_fn(|| {
        let row = (!reader.0.is_empty()).then(|| reader.row())?;
        row.map_err(|error| damage = Some(error)).ok()
    });
    let state = State::import(applied, rows)?;
    if let Some(error) = damage {
        return Err(error);
    }
    if state.digest().to_string().as_bytes() == &digest[..] {
        Ok(state)
    } else {
        Err(SnapshotError::Digest)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], SnapshotError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(SnapshotError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn row(&mut self) -> Result<(Index, Write), SnapshotError> {
        let version = Index(self.u64()?);
        let table = self.take(1)?[0];
        let key = self.block()?;
        Ok((version, Write { table, key, value: Some(self.block()?) }))
    }

    fn u32(&mut self) -> Result<u32, SnapshotError> {
        let bytes = self.take(4)?.try_into().map_err(|_| SnapshotError::Truncated)?;
        Ok(u32::from_be_bytes(bytes))
    }

    fn u64(&mut self) -> Result<u64, SnapshotError> {
        let bytes = self.take(8)?.try_into().map_err(|_| SnapshotError::Truncated)?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn block(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let length = usize::try_from(self.u32()?).map_err(|_| SnapshotError::Truncated)?;
        Ok(self.take(length)?.to_vec())
    }
}

#[cfg(test)]
mod tests {

    use muster_model::{NodeName, Resources, Timestamp};
    use muster_state::{Body, Command, Policy, RegisterNode, decide};

    use super::*;

    fn state() -> State {
        let mut state = State::new();
        for (index, name) in (5..).zip(["a", "b", "c"]) {
            let body = Body::RegisterNode(RegisterNode {
                version: "0".into(),
                ..RegisterNode::new(
                    NodeName::new(name).unwrap(),
                    "10.0.0.1".into(),
                    Resources::new().with("cpu", 4000),
                )
            });
            let command = Command { request: None, at: Timestamp(index), body };
            let decision = decide(&state, &Policy::default(), &command);
            state.apply(Index(index), &decision.changes);
        }
        state
    }

    #[test]
    fn a_snapshot_brings_the_same_state_back() {
        let state = state();
        let bytes: Vec<u8> = snapshot_chunks(&state).flatten().collect();
        assert_eq!(from_snapshot(Index(7), &bytes).unwrap(), state);
    }

    #[test]
    fn a_snapshot_that_was_cut_or_changed_is_refused() {
        let bytes: Vec<u8> = snapshot_chunks(&state()).flatten().collect();
        for cut in 0..bytes.len() {
            assert!(from_snapshot(Index(7), &bytes[..cut]).is_err(), "cut at {cut}");
        }
        for at in (0..bytes.len()).step_by(3) {
            let mut changed = bytes.clone();
            changed[at] ^= 0x40;
            assert!(from_snapshot(Index(7), &changed).is_err(), "changed at {at}");
        }
    }

    #[test]
    fn records_bring_the_same_state_back() {
        let state = state();
        let records: Vec<Record> = state.export().map(|(v, write)| record(v, &write)).collect();
        let imported = State::import(state.applied(), records.iter().filter_map(row)).unwrap();
        assert_eq!(imported, state);
    }
}
