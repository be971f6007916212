//! Splits files into parts of equal size, so that only the changed parts of a large file
//! are transferred.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use muster_blobs::{Digest, Hasher};

/// The size of a part. The last part of a file may be smaller.
const PART_BYTES: u64 = 4 << 20;
/// The size of the read buffer. It must divide [`PART_BYTES`].
const BUFFER_BYTES: usize = 256 << 10;

/// The size of a file and the digests of its parts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Content {
    digests: Vec<Digest>,
    size: u64,
}

/// A part of a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub(crate) digest: Digest,
    /// The offset of the part in its file.
    pub(crate) offset: u64,
    pub(crate) size: u64,
}

impl Content {
    /// Reads and hashes a file.
    pub(crate) fn of_file(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let (mut hasher, mut digests) = (Hasher::default(), Vec::new());
        let (mut buffer, mut size) = (vec![0; BUFFER_BYTES], 0);
        loop {
            let mut length = 0;
            while length < BUFFER_BYTES
                && let read @ 1.. = file.read(&mut buffer[length..])?
            {
                length += read;
            }
            hasher.update(&buffer[..length]);
            size += length as u64;
            let is_end = length < BUFFER_BYTES;
            if size % PART_BYTES == 0 && length > 0 || is_end && size % PART_BYTES != 0 {
                digests.push(std::mem::take(&mut hasher).finish());
            }
            if is_end {
                return Ok(Self { digests, size });
            }
        }
    }

    /// Returns `None` unless there is exactly one digest per part.
    pub(crate) fn new(digests: Vec<Digest>, size: u64) -> Option<Self> {
        (digests.len() as u64 == size.div_ceil(PART_BYTES)).then_some(Self { digests, size })
    }

    /// Returns the size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn digests(&self) -> &[Digest] {
        &self.digests
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = Part> {
        let offsets = (0..self.size).step_by(PART_BYTES as usize);
        self.digests.iter().zip(offsets).map(|(digest, offset)| Part {
            digest: *digest,
            offset,
            size: PART_BYTES.min(self.size - offset),
        })
    }
}
