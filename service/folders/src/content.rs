//! The bytes of a file, in parts of equal size: of a large file only those travel that have changed.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use muster_blobs::{Digest, Hasher};

/// The bytes of a part; the last one of a file may have fewer.
const PART: u64 = 4 << 20;
/// Bytes that are hashed at a time. Parts consist of whole ones.
const PIECE: usize = 256 << 10;

/// What a file has.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Content {
    digests: Vec<Digest>,
    size: u64,
}

/// A part of a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part {
    pub(crate) digest: Digest,
    /// Where in the file it begins.
    pub(crate) offset: u64,
    pub(crate) size: u64,
}

impl Content {
    /// What a file has now.
    pub(crate) fn of_file(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let (mut hasher, mut digests) = (Hasher::default(), Vec::new());
        let (mut piece, mut size) = (vec![0; PIECE], 0);
        loop {
            let mut length = 0;
            while length < PIECE
                && let read @ 1.. = file.read(&mut piece[length..])?
            {
                length += read;
            }
            hasher.update(&piece[..length]);
            size += length as u64;
            let is_end = length < PIECE;
            if size % PART == 0 && length > 0 || is_end && size % PART != 0 {
                digests.push(std::mem::take(&mut hasher).finish());
            }
            if is_end {
                return Ok(Self { digests, size });
            }
        }
    }

    /// With these digests, one for each part.
    pub(crate) fn new(digests: Vec<Digest>, size: u64) -> Option<Self> {
        (digests.len() as u64 == size.div_ceil(PART)).then_some(Self { digests, size })
    }

    /// How many bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn digests(&self) -> &[Digest] {
        &self.digests
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = Part> {
        let offsets = (0..self.size).step_by(PART as usize);
        self.digests.iter().zip(offsets).map(|(digest, offset)| Part {
            digest: *digest,
            offset,
            size: PART.min(self.size - offset),
        })
    }
}
