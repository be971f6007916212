//! The write-ahead log: append-only, in segments.
//!
//! ```text
//!   wal/0000000000000004.wal                                    wal/spare-7   wal/spare-8
//!   +------+---------+---------+---------+---------------+      +---------+   +---------+
//!   | head | batch   | batch   | batch   | 0 0 0 0 0 0 0 |      | 0 0 0 0 |   | 0 0 0 0 |
//!   +------+---------+---------+---------+---------------+      +---------+   +---------+
//!            |                             ^ next write           preallocated by a thread
//!            '-- begins with a checkpoint of base and hard state,
//!                so that the log can be read from any segment on
//! ```
//!
//! - One [`Batch`] is one write, one CRC and at most one fdatasync, so commits are cheap when a
//!   batch has many entries. Segments are filled with zeros beforehand, so that fdatasync has no
//!   metadata to write.
//! - A segment is started only when the previous one is durable. Files are synced before they are
//!   renamed.
//! - Opening truncates a torn write and refuses corruption; see [`replay`]. What is cut is
//!   overwritten with zeros.
//! - A full disk is detected when a segment is preallocated, before anything is written. The log
//!   stops after a failed fsync.
//! - Compaction writes a mark, then deletes whole segments, oldest first.

mod frame;
mod image;
mod record;
mod replay;
mod segment;
mod segment_pool;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use tracing::warn;

use crate::error::Error;
use crate::files::{disk_full, free_bytes, is_copy_on_write, is_full, make_dir, sync_dir};
use crate::types::{Batch, ClusterId, Entry, HardState, Index, Position, Term};

use image::Terms;
use replay::Segment;
pub use replay::TornWrite;
use segment_pool::{SegmentPool, SpareSegment};

/// The largest batch in bytes.
const MAX_BATCH_BYTES: usize = 1 << 30;

/// The smallest segment in bytes.
pub(crate) const MIN_SEGMENT_BYTES: u64 = 4096;

/// The contents of an opened log.
#[derive(Debug)]
pub(crate) struct Contents {
    /// Whether the log was initialised by a reset.
    pub(crate) is_initialized: bool,
    pub(crate) hard_state: HardState,
    pub(crate) entries: VecDeque<Entry>,
    pub(crate) cut: Option<TornWrite>,
}

/// The log of one member.
#[derive(Debug)]
pub(crate) struct Wal {
    dir: PathBuf,
    cluster: ClusterId,
    segment_bytes: u64,
    /// Full segments, oldest first.
    full: VecDeque<Segment>,
    active: Active,
    next_batch: u64,
    /// The last batch's CRC.
    previous: u32,
    /// Every batch up to this number is durable.
    durable: u64,
    /// Whether the log was initialised by a reset.
    is_initialized: bool,
    base: Position,
    last: Index,
    hard_state: HardState,
    terms: Terms,
    pool: SegmentPool,
    /// The batch being written; reused to save allocations.
    buffer: Vec<u8>,
    /// Set after an error that leaves the contents of the disk unknown.
    stopped: bool,
}

/// The segment that is written to.
#[derive(Debug)]
struct Active {
    file: File,
    segment: Segment,
    offset: u64,
    /// A failed write may have left data up to this offset. The next write overwrites it.
    dirty: u64,
}

/// What a frame contains.
enum Content<'a> {
    Batch(Batch<'a>),
    Compact(Position),
}

impl Wal {
    pub(crate) fn open(
        dir: &Path,
        cluster: ClusterId,
        segment_bytes: u64,
    ) -> Result<(Self, Contents), Error> {
        make_dir(dir)?;
        let replayed = match replay::replay(dir, cluster)? {
            Some(replayed) => replayed,
            None => {
                create_first(dir, cluster, segment_bytes)?;
                replay::replay(dir, cluster)?.expect("the first segment was just created")
            }
        };

        let mut full: VecDeque<_> = replayed.segments.into();
        let segment = full.pop_back().expect("a log has at least one segment");
        let file = File::options()
            .read(true)
            .write(true)
            .open(&segment.path)
            .map_err(Error::io("open", &segment.path))?;

        // If the process that wrote it was killed, the data may only be in the page cache so far.
        file.sync_all().map_err(Error::sync(&segment.path))?;
        sync_dir(dir)?;
        let image = replayed.image;
        let terms = Terms::of(&image);
        let last = image.last().index;

        let active = Active { file, segment, offset: replayed.offset, dirty: replayed.offset };
        let mut wal = Self {
            dir: dir.to_owned(),
            cluster,
            segment_bytes,
            full,
            active,
            next_batch: replayed.next_batch,
            previous: replayed.previous,
            durable: replayed.next_batch - 1,
            is_initialized: image.is_initialized,
            base: image.base,
            last,
            hard_state: image.hard_state,
            terms,
            pool: SegmentPool::start(dir, segment_bytes)?,
            buffer: Vec::new(),
            stopped: false,
        };

        // Finish the deletions, in case the process crashed after writing a compaction mark.
        wal.delete_compacted();
        let contents = Contents {
            is_initialized: image.is_initialized,
            hard_state: image.hard_state,
            entries: image.entries,
            cut: replayed.cut,
        };

        Ok((wal, contents))
    }

    pub(crate) fn is_initialized(&self) -> bool {
        self.is_initialized
    }

    pub(crate) fn base(&self) -> Position {
        self.base
    }

    pub(crate) fn bytes(&self) -> u64 {
        let full: u64 = self.full.iter().map(|segment| segment.head.capacity).sum();
        full + self.active.offset
    }

    pub(crate) fn preallocated_bytes(&self) -> u64 {
        let in_active = self.active.segment.head.capacity - self.active.offset;
        let bytes = match self.pool.ready() {
            // Entries may not take the last spare segment, and wait if there is none.
            0 => 0,
            1 => in_active,
            _ => self.segment_bytes,
        };
        if is_copy_on_write(&self.dir) {
            return bytes.min(free_bytes(&self.dir).unwrap_or(0));
        }
        bytes.saturating_sub(MIN_SEGMENT_BYTES)
    }

    pub(crate) fn preallocate(&self) -> bool {
        self.pool.refill()
    }

    pub(crate) fn last(&self) -> Position {
        let term = self.terms.at(self.last).unwrap_or_default();
        Position::new(self.last, term)
    }

    /// The term at an index from base to last.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index < self.base.index || index > self.last {
            return None;
        }
        self.terms.at(index)
    }

    pub(crate) fn append(&mut self, batch: &Batch<'_>) -> Result<(), Error> {
        self.check(batch)?;
        let sync = batch.sync || batch.reset.is_some();
        let reserved = usize::from(!batch.entries.is_empty());
        self.write(&Content::Batch(*batch), reserved, sync)?;
        if let Some(at) = batch.reset {
            (self.is_initialized, self.base, self.last) = (true, at, at.index);
            self.terms.reset(at);
            self.cap_highest(Index(0));
        }
        if let (Some(first), Some(last)) = (batch.entries.first(), batch.entries.last()) {
            if first.index <= self.last {
                self.cap_highest(Index(first.index.0 - 1));
            }
            batch.entries.iter().for_each(|entry| self.terms.append(entry.position()));
            self.last = last.index;
            self.active.segment.highest = last.index;
        }
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        if batch.reset.is_some() {
            self.delete_compacted();
        }
        Ok(())
    }

    /// Drops entries up to and including `to`, which must be between base and last.
    pub(crate) fn compact(&mut self, to: Index) -> Result<(), Error> {
        if to <= self.base.index {
            return Ok(());
        }
        let term = self.term_at(to).ok_or_else(|| {
            Error::Refused(format!("cannot compact up to {to}: the log ends at {}", self.last))
        })?;
        let to = Position::new(to, term);
        self.write(&Content::Compact(to), 0, true)?;
        self.base = to;
        self.terms.compact(to);
        self.delete_compacted();
        Ok(())
    }

    /// Continues in a new segment, so that compaction can delete everything written so far.
    pub(crate) fn start_segment(&mut self) -> Result<(), Error> {
        if self.stopped {
            return Err(Error::Stopped);
        }
        if self.active.offset > segment::HEAD_BYTES as u64 {
            self.buffer.clear();
            self.begin_segment(1)?;
        }
        // The old segments may go only once the new one has its checkpoint.
        let batch = Batch { hard_state: Some(self.hard_state), ..Batch::default() };
        self.write(&Content::Batch(batch), 0, true)
    }

    fn check(&self, batch: &Batch<'_>) -> Result<(), Error> {
        let (base, last) = match batch.reset {
            Some(at) => (at.index, at.index),
            None => (self.base.index, self.last),
        };
        if !self.is_initialized && batch.reset.is_none() {
            return Err(Error::Refused("the log is not initialised".to_owned()));
        }

        let Some(first) = batch.entries.first() else { return Ok(()) };
        if first.index <= base || first.index > last.next() {
            let index = first.index;
            return Err(Error::Refused(format!(
                "entry {index} does not fit a log from {base} to {last}"
            )));
        }

        let mut bytes = 0;
        for (entry, expected) in batch.entries.iter().zip(first.index.0..) {
            if entry.index.0 != expected {
                let index = entry.index;
                return Err(Error::Refused(format!("entry {index} instead of {expected}")));
            }
            bytes += record::ENTRY_BYTES + entry.data.len() + entry.context.len();
        }

        if bytes > MAX_BATCH_BYTES {
            return Err(Error::Refused(format!(
                "a batch of {bytes} bytes is over the limit of {MAX_BATCH_BYTES}"
            )));
        }

        Ok(())
    }

    /// Writes one frame. Leaves at least `reserved` segments in the pool if it needs a new one.
    fn write(&mut self, content: &Content<'_>, reserved: usize, sync: bool) -> Result<(), Error> {
        if self.stopped {
            return Err(Error::Stopped);
        }
        self.wait_for_reserve(reserved)?;
        self.encode(content);
        let room = self.active.segment.head.capacity - self.active.offset;
        if frame::length_of(self.buffer.len() - frame::HEAD_BYTES) as u64 > room {
            self.begin_segment(reserved)?;
            self.encode(content);
        }
        let head =
            frame::Head { number: self.next_batch, previous: self.previous, durable: self.durable };
        let crc = frame::seal(&mut self.buffer, self.active.segment.head.salt, head);
        let end = self.active.offset + self.buffer.len() as u64;
        // Overwrites what an earlier failed write may have left after the end.
        self.buffer.resize((self.active.dirty.max(end) - self.active.offset) as usize, 0);
        if let Err(error) = self.active.file.write_all_at(&self.buffer, self.active.offset) {
            self.active.dirty = self.active.offset + self.buffer.len() as u64;
            // On a copy-on-write file system, preallocated zeros do not reserve space.
            return Err(self.failed("write to", error, self.buffer.len() as u64));
        }
        (self.active.offset, self.active.dirty) = (end, end);
        (self.next_batch, self.previous) = (self.next_batch + 1, crc);
        if sync { self.sync() } else { Ok(()) }
    }

    /// Encodes the content into the buffer, after space for the head and, at the start of a
    /// segment, a checkpoint.
    fn encode(&mut self, content: &Content<'_>) {
        let buffer = &mut self.buffer;
        buffer.clear();
        buffer.resize(frame::HEAD_BYTES, 0);
        if self.active.offset == segment::HEAD_BYTES as u64 {
            record::put_checkpoint(buffer, self.base, self.hard_state);
        }
        match content {
            Content::Compact(to) => record::put_compact(buffer, *to),
            Content::Batch(batch) => {
                if let Some(at) = batch.reset {
                    record::put_reset(buffer, at);
                }
                batch.entries.iter().for_each(|entry| record::put_entry(buffer, entry));
                if let Some(state) = batch.hard_state {
                    record::put_hard_state(buffer, state);
                }
            }
        }
    }

    fn sync(&mut self) -> Result<(), Error> {
        if let Err(error) = self.active.file.sync_data() {
            self.stopped = true;
            return Err(Error::sync(&self.active.segment.path)(error));
        }
        self.durable = self.next_batch - 1;
        Ok(())
    }

    /// Starts a new segment, large enough for the buffer and a checkpoint.
    fn begin_segment(&mut self, reserved: usize) -> Result<(), Error> {
        // Replay relies on all segments but the last being durable.
        if self.durable < self.next_batch - 1 {
            self.sync()?;
        }

        let content = frame::length_of(self.buffer.len() + record::CHECKPOINT_BYTES);
        let needed = (segment::HEAD_BYTES + content) as u64;
        let capacity = self.segment_bytes.max(needed.next_multiple_of(MIN_SEGMENT_BYTES));
        let spare = if capacity > self.segment_bytes {
            self.pool.create(capacity)
        } else {
            self.pool.take(reserved)
        };

        let spare = spare.map_err(|error| self.failed("create a segment in", error, capacity))?;
        let number = self.active.segment.head.number + 1;
        let head = segment::Head {
            cluster: self.cluster,
            number,
            salt: segment::salt(),
            capacity,
            first_batch: self.next_batch,
        };

        if let Err(error) = spare.file.write_all_at(&head.to_bytes(), 0) {
            let error = self.failed("write to", error, capacity);
            self.pool.put_back(spare);
            return Err(error);
        }

        let path = segment::path(&self.dir, number);
        if let Err(error) = rename_segment(&self.dir, &spare, &path) {
            // The segment may or may not have its new name, now and after a crash.
            self.stopped = true;
            return Err(error);
        }

        let segment = Segment { path, head, highest: Index(0) };
        let offset = segment::HEAD_BYTES as u64;
        let active = Active { file: spare.file, segment, offset, dirty: offset };
        self.full.push_back(std::mem::replace(&mut self.active, active).segment);
        Ok(())
    }

    /// Waits until the pool has its reserve, before entries are written. Otherwise entries could
    /// fill the last segment, which votes and compaction marks need.
    fn wait_for_reserve(&mut self, reserved: usize) -> Result<(), Error> {
        if reserved == 0 || self.pool.ready() >= reserved {
            return Ok(());
        }
        let capacity = self.segment_bytes;
        let taken = self.pool.take(reserved - 1);
        let spare = taken.map_err(|error| self.failed("create a segment in", error, capacity))?;
        self.pool.put_back(spare);
        Ok(())
    }

    /// Deletes segments that have only compacted entries, oldest first, so that there is never a
    /// gap.
    pub(crate) fn try_delete_compacted(&mut self) -> Result<(), Error> {
        while let Some(oldest) = self.full.front() {
            if oldest.highest > self.base.index {
                break;
            }
            match fs::remove_file(&oldest.path) {
                // An earlier attempt has removed it, and then failed to sync the directory.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(Error::io("remove", &oldest.path))?,
            }
            sync_dir(&self.dir)?;
            self.full.pop_front();
        }
        Ok(())
    }

    fn delete_compacted(&mut self) {
        if let Err(error) = self.try_delete_compacted() {
            warn!(%error, "cannot delete a compacted log segment; trying again later");
        }
    }

    /// Lowers every segment's highest entry after entries were overwritten or dropped.
    fn cap_highest(&mut self, highest: Index) {
        for segment in self.full.iter_mut().chain([&mut self.active.segment]) {
            segment.highest = segment.highest.min(highest);
        }
    }

    /// Converts an I/O error. Any error other than a full disk stops the log.
    fn failed(&mut self, action: &'static str, error: io::Error, needed: u64) -> Error {
        if is_full(&error) {
            return disk_full(&self.dir, needed);
        }
        self.stopped = true;
        Error::io(action, &self.active.segment.path)(error)
    }
}

/// Creates the first segment of a new log.
fn create_first(dir: &Path, cluster: ClusterId, segment_bytes: u64) -> Result<(), Error> {
    let pool = SegmentPool::start(dir, segment_bytes)?;
    let spare = pool.take(0).map_err(|error| {
        if is_full(&error) {
            disk_full(dir, segment_bytes)
        } else {
            Error::io("create a segment in", dir)(error)
        }
    })?;
    let number = 1;
    let salt = segment::salt();
    let head = segment::Head { cluster, number, salt, capacity: segment_bytes, first_batch: 1 };
    spare.file.write_all_at(&head.to_bytes(), 0).map_err(Error::io("write to", &spare.path))?;
    rename_segment(dir, &spare, &segment::path(dir, number))
}

/// Syncs the head, then gives the file its name.
fn rename_segment(dir: &Path, spare: &SpareSegment, path: &Path) -> Result<(), Error> {
    spare.file.sync_data().map_err(Error::sync(&spare.path))?;
    fs::rename(&spare.path, path).map_err(Error::io("rename", &spare.path))?;
    sync_dir(dir)
}
