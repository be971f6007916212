//! Reads the log at start, and distinguishes torn writes from corruption.
//!
//! After a crash, any subset of the blocks that were written since the last completed fsync may be
//! on disk. So there can be intact frames after the first broken one. Each frame records how far
//! the log was durable when it was written. If a later frame says that the broken one was durable,
//! acknowledged data is corrupt, and the log must not be truncated. Otherwise the broken batch was
//! never acknowledged, and the log is truncated there.
//!
//! There is one limitation: corruption of the very last acknowledged batch looks like a torn write,
//! because nothing was written after it.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::error::Error;
use crate::files::{list, write_zeros};
use crate::types::{ClusterId, Index};

use super::frame::{self, FRAME_ALIGNMENT};
use super::image::Image;
use super::record::{self, Record};
use super::segment;

/// The result of reading the log at start.
#[derive(Debug)]
pub(crate) struct Replayed {
    pub(crate) image: Image,
    /// The segments, oldest first. Writing continues in the last one.
    pub(crate) segments: Vec<Segment>,
    /// Where the next frame goes in the last segment.
    pub(crate) offset: u64,
    /// The number of the next batch.
    pub(crate) next_batch: u64,
    /// The CRC of the last batch.
    pub(crate) previous: u32,
    pub(crate) cut: Option<TornWrite>,
}

/// A segment file of the log.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) path: PathBuf,
    pub(crate) head: segment::Head,
    /// The index of the highest valid entry in the segment, or 0 if there is none.
    pub(crate) highest: Index,
}

/// A torn write at the end that was cut off. Nothing in it was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornWrite {
    /// The segment file.
    pub file: PathBuf,
    /// The new end of the log, in bytes.
    pub offset: u64,
    /// How many bytes after that were not zero.
    pub bytes: u64,
}

/// Reads the log in a directory. `None` if there is no segment.
pub(crate) fn replay(dir: &Path, cluster: ClusterId) -> Result<Option<Replayed>, Error> {
    let mut files: Vec<_> =
        list(dir)?.into_iter().filter_map(|path| Some((segment::number(&path)?, path))).collect();
    files.sort();
    let Some((first, _)) = files.first() else { return Ok(None) };
    for ((number, path), expected) in files.iter().zip(*first..) {
        if *number != expected {
            let what = format!("the previous segment {expected} is missing");
            return Err(Error::Damaged { file: path.clone(), offset: 0, what });
        }
    }

    let mut reader = Reader::new(*first > 1);
    let count = files.len();
    let mut files = files.into_iter().peekable();
    let mut next = files.next().map(|(number, path)| read(number, path, cluster)).transpose()?;

    let mut segments = Vec::with_capacity(count);
    while let Some((mut segment, content)) = next {
        next = files.next().map(|(number, path)| read(number, path, cluster)).transpose()?;
        let until = next.as_ref().map(|(after, _)| after.head.first_batch);
        reader.begin(&mut segment)?;
        reader.read_frames(&mut segment, &content, &mut segments, until)?;
        match until {
            Some(until) if reader.next_batch < until => {
                return Err(damaged(&segment, reader.offset, DURABLE_BATCH_DAMAGED));
            }
            Some(_) => {}
            None => reader.finish(&segment, &content)?,
        }
        segments.push(segment);
    }

    let last = segments.last().expect("there is at least one segment");
    reader.image.check().map_err(|what| damaged(last, reader.offset, what))?;
    Ok(Some(Replayed {
        image: reader.image,
        segments,
        offset: reader.offset as u64,
        next_batch: reader.next_batch,
        previous: reader.previous,
        cut: reader.cut,
    }))
}

const DURABLE_BATCH_DAMAGED: &str =
    "a batch is corrupt, and later batches show that it had been durable";

struct Reader {
    image: Image,
    /// The next frame's offset in the current segment.
    offset: usize,
    next_batch: u64,
    previous: u32,
    /// Whether no frame has been read yet, so that the number and CRC of the previous batch are
    /// unknown.
    is_first_frame: bool,
    cut: Option<TornWrite>,
}

impl Reader {
    fn new(is_compacted: bool) -> Self {
        let image = Image::new(is_compacted);
        Self { image, offset: 0, next_batch: 1, previous: 0, is_first_frame: true, cut: None }
    }

    fn begin(&mut self, segment: &mut Segment) -> Result<(), Error> {
        self.offset = segment::HEAD_BYTES;
        if self.is_first_frame {
            self.next_batch = segment.head.first_batch;
        }
        if segment.head.first_batch == self.next_batch {
            Ok(())
        } else {
            Err(damaged(segment, 0, "the segment does not follow the previous one"))
        }
    }

    /// Reads frames as long as they are intact and consecutive, up to batch `until`.
    fn read_frames(
        &mut self,
        segment: &mut Segment,
        content: &[u8],
        before: &mut [Segment],
        until: Option<u64>,
    ) -> Result<(), Error> {
        while until.is_none_or(|until| self.next_batch < until) {
            let rest = content.get(self.offset..).unwrap_or_default();
            let Some(frame) = frame::read(rest, segment.head.salt) else { return Ok(()) };
            let follows = frame.head.number == self.next_batch
                && (self.is_first_frame || frame.head.previous == self.previous);
            if !follows {
                return Ok(());
            }
            let records = record::read_all(frame.payload)
                .ok_or_else(|| damaged(segment, self.offset, "a batch that cannot be read"))?;
            for record in records {
                track_highest(&record, segment, before);
                self.image.apply(record).map_err(|what| damaged(segment, self.offset, what))?;
            }
            self.is_first_frame = false;
            self.offset += frame.length;
            self.next_batch += 1;
            self.previous = frame.crc;
        }
        Ok(())
    }

    /// Checks what follows the last intact frame: nothing, a torn write, or corruption.
    fn finish(&mut self, segment: &Segment, content: &[u8]) -> Result<(), Error> {
        let rest = content.get(self.offset..).unwrap_or_default();
        let missing = segment.head.capacity.saturating_sub(content.len() as u64);
        if missing == 0 && segment::is_zeroed(rest) {
            return Ok(());
        }

        for at in (0..rest.len()).step_by(FRAME_ALIGNMENT) {
            let later = frame::read(&rest[at..], segment.head.salt);
            if later.is_some_and(|later| later.head.durable >= self.next_batch) {
                return Err(damaged(segment, self.offset, DURABLE_BATCH_DAMAGED));
            }
        }

        let bytes = rest.iter().filter(|byte| **byte != 0).count() as u64;

        // Remaining blocks could be mistaken for frames later.
        let offset = self.offset as u64;
        let length = segment.head.capacity.saturating_sub(offset).max(rest.len() as u64);
        let mut file = File::options()
            .write(true)
            .open(&segment.path)
            .map_err(Error::io("open", &segment.path))?;
        file.seek(SeekFrom::Start(offset))
            .and_then(|_| write_zeros(&mut file, length))
            .map_err(Error::io("truncate", &segment.path))?;
        file.sync_all().map_err(Error::sync(&segment.path))?;

        if bytes > 0 {
            let cut = TornWrite { file: segment.path.clone(), offset, bytes };
            warn!(
                file = %cut.file.display(),
                offset,
                bytes,
                "removed a torn write from the end of the log"
            );
            self.cut = Some(cut);
        }

        Ok(())
    }
}

/// Tracks the highest entry of each segment, so that whole segments can be deleted.
fn track_highest(record: &Record, segment: &mut Segment, before: &mut [Segment]) {
    let segments = before.iter_mut().chain([&mut *segment]);
    match record {
        Record::Entry(entry) => {
            let overwritten = Index(entry.index.0.saturating_sub(1));
            segments.for_each(|segment| segment.highest = segment.highest.min(overwritten));
            segment.highest = entry.index;
        }
        Record::Reset(_) => segments.for_each(|segment| segment.highest = Index(0)),
        _ => {}
    }
}

fn read(number: u64, path: PathBuf, cluster: ClusterId) -> Result<(Segment, Vec<u8>), Error> {
    let mut content = Vec::new();
    File::open(&path)
        .and_then(|mut file| file.read_to_end(&mut content))
        .map_err(Error::io("read", &path))?;
    let head = segment::Head::read(&path, &content, cluster)?;
    if head.number != number {
        let what = format!("the file is segment {} under another name", head.number);
        return Err(Error::Damaged { file: path, offset: 32, what });
    }
    Ok((Segment { path, head, highest: Index(0) }, content))
}

fn damaged(segment: &Segment, offset: usize, what: &str) -> Error {
    Error::Damaged { file: segment.path.clone(), offset: offset as u64, what: what.to_owned() }
}
