//! Splits parts into messages on the sending side, and reassembles them into a store on the
//! receiving side.

use std::fs::{self, File};
use std::io::{self, Cursor, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use muster_blobs::{Digest, Hasher};
use muster_proto::v1 as wire;

use crate::content::Part;
use crate::error::Error;
use crate::store::{CacheLock, Store};

/// The maximum payload of a message.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
/// The most messages that are passed between threads at once.
const MAX_BATCH_MESSAGES: usize = 256;

/// Messages that are passed between threads together. Waking a thread for each small file would
/// take longer than reading or writing it.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) messages: Vec<wire::FolderPart>,
    bytes: usize,
}

impl Batch {
    pub(crate) fn push(&mut self, message: wire::FolderPart) {
        self.bytes += message.data.len();
        self.messages.push(message);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= MAX_MESSAGE_BYTES || self.messages.len() >= MAX_BATCH_MESSAGES
    }
}

/// Reads one part as a sequence of messages.
pub(crate) struct PartSender {
    part: Digest,
    path: PathBuf,
    bytes: Box<dyn Read + Send + Sync>,
    size: u64,
    remaining: u64,
    has_started: bool,
}

impl PartSender {
    /// Reads a part from a file, which may have grown since it was hashed.
    pub(crate) fn new(path: &Path, part: Part) -> Result<Self, Error> {
        let mut file = File::open(path).map_err(Error::io(path))?;
        if part.offset > 0 {
            file.seek(SeekFrom::Start(part.offset)).map_err(Error::io(path))?;
        }
        let Part { digest: part, size, .. } = part;
        let path = path.to_owned();
        let bytes = Box::new(file);
        Ok(Self { part, path, bytes, size, remaining: size, has_started: false })
    }

    /// Reads a part from memory.
    pub(crate) fn from_bytes(part: Digest, bytes: Arc<[u8]>) -> Self {
        let size = bytes.len() as u64;
        let bytes = Box::new(Cursor::new(bytes));
        Self { part, path: PathBuf::new(), bytes, size, remaining: size, has_started: false }
    }

    /// Returns the next message. If the file has been truncated, the part ends early and the
    /// receiver detects that.
    pub(crate) fn next(&mut self) -> Result<Option<wire::FolderPart>, Error> {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if self.remaining == 0 && !is_first {
            return Ok(None);
        }
        let length = self.remaining.min(MAX_MESSAGE_BYTES as u64);
        let mut data = Vec::with_capacity(length as usize);
        let read = (&mut self.bytes).take(length).read_to_end(&mut data);
        let read = read.map_err(Error::io(&self.path))? as u64;
        self.remaining = if read < length { 0 } else { self.remaining - read };
        Ok(Some(wire::FolderPart {
            digest: if is_first { self.part.to_bytes() } else { Vec::new() },
            size: if is_first { self.size } else { 0 },
            data: data.into(),
            folder: None,
        }))
    }
}

/// Writes incoming parts to a store. An incomplete part is discarded when the receiver is dropped.
pub struct PartReceiver {
    store: Store,
    current: Option<IncompletePart>,
    _lease: CacheLock,
}

struct IncompletePart {
    digest: Digest,
    remaining: u64,
    hasher: Hasher,
    path: PathBuf,
    file: File,
    is_stored: bool,
}

impl PartReceiver {
    /// Creates a receiver. The store evicts nothing while it exists.
    ///
    /// # Errors
    /// If the store cannot be locked.
    pub fn new(store: &Store) -> Result<Self, Error> {
        Ok(Self { store: store.clone(), current: None, _lease: store.lease()? })
    }

    /// Returns the digest of the part that is still incomplete, if there is one.
    pub fn current(&self) -> Option<Digest> {
        self.current.as_ref().map(|current| current.digest)
    }

    /// Processes a message, and returns the digest of the part that it completes, if any. Blocks.
    ///
    /// # Errors
    /// If a part does not match its digest, or cannot be written.
    pub fn take(&mut self, message: &wire::FolderPart) -> Result<Option<Digest>, Error> {
        if !message.digest.is_empty() {
            if let Some(incomplete) = &self.current {
                return Err(Error::Changed(incomplete.digest));
            }
            let digest = Digest::from_sha256(&message.digest);
            let digest = digest.ok_or(Error::Protocol("a part needs a SHA-256"))?;
            let (path, file) = self.store.create_temp_file()?;
            let remaining = message.size;
            let hasher = Hasher::default();
            self.current =
                Some(IncompletePart { digest, remaining, hasher, path, file, is_stored: false });
        }

        let Some(current) = &mut self.current else {
            return Err(Error::Protocol("received data that belongs to no part"));
        };
        let Some(remaining) = current.remaining.checked_sub(message.data.len() as u64) else {
            return Err(Error::Changed(current.digest));
        };

        current.remaining = remaining;
        current.append(&message.data).map_err(Error::io(&current.path))?;
        if remaining > 0 {
            return Ok(None);
        }

        let Some(mut complete) = self.current.take() else { return Ok(None) };
        let hasher = std::mem::take(&mut complete.hasher);
        if hasher.finish() != complete.digest {
            return Err(Error::Changed(complete.digest));
        }

        self.store.put(&complete.path, &complete.file, complete.digest)?;
        complete.is_stored = true;
        Ok(Some(complete.digest))
    }
}

impl IncompletePart {
    /// Hashes and writes bytes. Both take about as long, so two threads share a large message.
    fn append(&mut self, data: &[u8]) -> io::Result<()> {
        let Self { hasher, file, .. } = self;
        if data.len() < MAX_MESSAGE_BYTES {
            hasher.update(data);
            return file.write_all(data);
        }
        thread::scope(|scope| {
            scope.spawn(|| hasher.update(data));
            file.write_all(data)
        })
    }
}

impl Drop for IncompletePart {
    fn drop(&mut self) {
        if !self.is_stored {
            let _ = fs::remove_file(&self.path);
        }
    }
}
