//! Parts on their way: files at one end, messages in between, and a store at the other.

use std::fs::{self, File};
use std::io::{Cursor, Read, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::{Digest, Hasher};
use muster_proto::v1 as wire;

use crate::content::Part;
use crate::error::Error;
use crate::store::{Lease, Store};

/// Bytes of a message.
const PIECE: usize = 1 << 20;

/// A part, message by message.
pub(crate) struct Sender {
    part: Digest,
    path: PathBuf,
    bytes: Box<dyn Read + Send + Sync>,
    size: u64,
    left: u64,
    is_begun: bool,
}

impl Sender {
    /// One that lies in a file, which may have grown since.
    pub(crate) fn new(path: &Path, part: Part) -> Result<Self, Error> {
        let mut file = File::open(path).map_err(Error::io(path))?;
        file.seek(SeekFrom::Start(part.offset)).map_err(Error::io(path))?;
        let Part { digest: part, size, .. } = part;
        let (path, bytes) = (path.to_owned(), Box::new(file));
        Ok(Self { part, path, bytes, size, left: size, is_begun: false })
    }

    /// One that is at hand.
    pub(crate) fn of(part: Digest, bytes: Arc<[u8]>) -> Self {
        let (size, bytes) = (bytes.len() as u64, Box::new(Cursor::new(bytes)));
        Self { part, path: PathBuf::new(), bytes, size, left: size, is_begun: false }
    }

    /// The next message. A file that has become shorter ends early, which the other side sees.
    pub(crate) fn next(&mut self) -> Result<Option<wire::FolderPart>, Error> {
        let is_first = !std::mem::replace(&mut self.is_begun, true);
        if self.left == 0 && !is_first {
            return Ok(None);
        }
        let length = self.left.min(PIECE as u64);
        let mut data = Vec::with_capacity(length as usize);
        let read = (&mut self.bytes).take(length).read_to_end(&mut data);
        let read = read.map_err(Error::io(&self.path))? as u64;
        self.left = if read < length { 0 } else { self.left - read };
        Ok(Some(wire::FolderPart {
            digest: if is_first { self.part.to_bytes() } else { Vec::new() },
            size: if is_first { self.size } else { 0 },
            data: data.into(),
            folder: None,
        }))
    }
}

/// Puts parts into a store as they come. What is begun when it is dropped is gone.
pub struct Receiver {
    store: Store,
    current: Option<Current>,
    _lease: Lease,
}

struct Current {
    digest: Digest,
    left: u64,
    hasher: Hasher,
    path: PathBuf,
    file: File,
}

impl Receiver {
    /// For a store, which deletes nothing meanwhile.
    ///
    /// # Errors
    /// When the store cannot be used.
    pub fn new(store: &Store) -> Result<Self, Error> {
        Ok(Self { store: store.clone(), current: None, _lease: store.lease()? })
    }

    /// The part of which bytes have not come yet.
    #[must_use]
    pub fn current(&self) -> Option<Digest> {
        self.current.as_ref().map(|current| current.digest)
    }

    /// Takes a message. Answers the part that is whole with it. Blocks.
    ///
    /// # Errors
    /// When a part is not what it is called, or cannot be written.
    pub fn take(&mut self, message: &wire::FolderPart) -> Result<Option<Digest>, Error> {
        if !message.digest.is_empty() {
            if let Some(cut) = &self.current {
                return Err(Error::Changed(cut.digest));
            }
            let digest = Digest::from_sha256(&message.digest);
            let digest = digest.ok_or(Error::Protocol("a part needs a SHA-256"))?;
            let (path, file) = self.store.new_file()?;
            let (left, hasher) = (message.size, Hasher::default());
            self.current = Some(Current { digest, left, hasher, path, file });
        }
        let Some(current) = &mut self.current else {
            return Err(Error::Protocol("bytes have come that belong to no part"));
        };
        let Some(left) = current.left.checked_sub(message.data.len() as u64) else {
            return Err(Error::Changed(current.digest));
        };
        current.left = left;
        current.hasher.update(&message.data);
        current.file.write_all(&message.data).map_err(Error::io(&current.path))?;
        if left > 0 {
            return Ok(None);
        }
        let Some(mut whole) = self.current.take() else { return Ok(None) };
        let hasher = std::mem::take(&mut whole.hasher);
        if hasher.finish() != whole.digest {
            return Err(Error::Changed(whole.digest));
        }
        self.store.put(&whole.path, whole.digest)?;
        Ok(Some(whole.digest))
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        // It is there unless the part was put in its place.
        let _ = fs::remove_file(&self.path);
    }
}
