//! Splits files into parts of equal size, so that only the changed parts of a large file
//! are transferred.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_blobs::{Digest, Hasher};
use muster_disk::Touch as _;

use crate::parallel;

/// The size of a part. The last part of a file may be smaller.
pub(crate) const PART_BYTES: u64 = 4 << 20;
/// The size of the read buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// A file whose status changed more than this many seconds after its stamp may have been rewritten
/// by a program that restores modification times.
const MAX_STAMP_DELAY_SECONDS: i64 = 2;

/// The size of a file and the digests of its parts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Content {
    digests: Vec<Digest>,
    size: u64,
}

/// What kind of unpacked file has a stamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stamp {
    /// One that a job may write to.
    Copy,
    /// One in a [base](crate::base), which is never written to.
    Base,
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
        let file = File::open(path)?;
        let whole_parts: Vec<u64> = (0..file.metadata()?.len() / PART_BYTES).collect();
        let hashed = parallel::try_map(&whole_parts, |index| hash_part(&file, *index))?;
        let mut hashed = hashed.into_iter();

        // The file may have grown or shrunk, so it ends with the first part that is not whole.
        let mut digests = Vec::new();
        let mut size = 0;
        loop {
            let part = hashed.next().map_or_else(|| hash_part(&file, size / PART_BYTES), Ok)?;
            if part.size > 0 {
                digests.push(part.digest);
            }
            size += part.size;
            if part.size < PART_BYTES {
                return Ok(Self { digests, size });
            }
        }
    }

    /// Returns `None` unless there is exactly one digest per part.
    pub(crate) fn new(digests: Vec<Digest>, size: u64) -> Option<Self> {
        (digests.len() as u64 == size.div_ceil(PART_BYTES)).then_some(Self { digests, size })
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Marks a new file as having this content, so that [`Self::is_in`] need not read it. The stamp
    /// is the fraction of a second in the modification time, which any write replaces.
    pub(crate) fn stamp(&self, file: &File, stamp: Stamp) -> io::Result<()> {
        // The previous second keeps the time out of the future.
        let second = u64::try_from(file.metadata()?.ctime() - 1).unwrap_or_default();
        file.touch(UNIX_EPOCH + Duration::new(second, self.stamp_nanoseconds(stamp)))
    }

    /// Returns whether a file has this content.
    pub(crate) fn is_in(&self, path: &Path) -> bool {
        std::fs::metadata(path).is_ok_and(|file| {
            file.len() == self.size
                && (self.has_stamp(&file) || Self::of_file(path).is_ok_and(|read| read == *self))
        })
    }

    /// Returns whether a file is as it was unpacked, given that it was so at `time`.
    pub(crate) fn is_untouched_since(&self, file: &Metadata, time: SystemTime) -> bool {
        let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        file.len() == self.size
            && self.stamp_of(file).is_some()
            && u64::try_from(file.ctime()).is_ok_and(|changed| changed < seconds)
    }

    fn has_stamp(&self, file: &Metadata) -> bool {
        let is_prompt = |time: i64| time.saturating_sub(file.mtime()) <= MAX_STAMP_DELAY_SECONDS;
        // A new link changes the status of a base's file. What a job can write to is a later copy.
        let birth = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let birth = birth.and_then(|time| i64::try_from(time.as_secs()).ok());
        match self.stamp_of(file) {
            Some(Stamp::Copy) => is_prompt(file.ctime()),
            Some(Stamp::Base) => is_prompt(birth.unwrap_or(file.ctime())),
            None => false,
        }
    }

    /// Returns the stamp in a file's modification time.
    pub(crate) fn stamp_of(&self, file: &Metadata) -> Option<Stamp> {
        let is_set = |stamp: &Stamp| file.mtime_nsec() == i64::from(self.stamp_nanoseconds(*stamp));
        [Stamp::Copy, Stamp::Base].into_iter().find(is_set)
    }

    /// The result is odd, so that a file system with coarser times never shows a stamp.
    fn stamp_nanoseconds(&self, stamp: Stamp) -> u32 {
        let bytes = self.digests.iter().flat_map(|digest| digest.to_bytes());
        let hash = bytes.fold(0, |hash, byte| (hash * 257 + u64::from(byte)) % 1_000_000_000);
        match stamp {
            Stamp::Copy => hash as u32 | 1,
            Stamp::Base => (hash as u32 | 1) ^ 2,
        }
    }

    pub fn digests(&self) -> &[Digest] {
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

/// Hashes one part of a file. Its size is zero if the file ends before it.
fn hash_part(file: &File, index: u64) -> io::Result<Part> {
    let offset = index * PART_BYTES;
    let mut hasher = Hasher::default();
    let mut buffer = [0; BUFFER_BYTES];
    let mut size = 0;
    while size < PART_BYTES {
        let wanted = BUFFER_BYTES.min((PART_BYTES - size) as usize);
        let length = file.read_at(&mut buffer[..wanted], offset + size)?;
        if length == 0 {
            break;
        }
        hasher.update(&buffer[..length]);
        size += length as u64;
    }
    Ok(Part { digest: hasher.finish(), offset, size })
}
