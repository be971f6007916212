//! The files with all points of a replica's curves, which lie beside its log.
//!
//! `NAME.gN.points` is a sequence of [`Record`]s of equal size, so a crash can only cut off the
//! last one. `NAME.gN.curves` holds the [`Layout`] as JSON. It is replaced before the records that
//! depend on it are appended.

mod means;
mod reader;

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use muster_model::Timestamp;
use muster_model::curves::{Axis, Point, Source};
use serde::{Deserialize, Serialize};

pub use reader::PointReader;

/// Limit for the points of all generations of a job on one node: about eleven million.
pub(crate) const MAX_POINT_BYTES: u64 = 256 << 20;
/// The coordinator remembers the nodes of this many generations.
const MAX_KEPT_GENERATIONS: usize = 32;
const RECORD_BYTES: usize = 24;
const BUFFER_BYTES: usize = 256 << 10;
const POINTS_EXTENSION: &str = "points";
const LAYOUT_EXTENSION: &str = "curves";

/// The curves by their names.
pub(super) type Layout = BTreeMap<String, CurveLayout>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CurveLayout {
    pub(super) id: u16,
    pub(super) source: Source,
    /// What the steps of its records count; `None` if they are unusable.
    pub(super) axis: Option<Axis>,
    /// Ascending in both fields.
    pub(super) rewinds: Vec<Rewind>,
}

/// The value with this number, counted from 1, replaces all earlier ones from its step on.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Rewind {
    pub(super) number: u64,
    pub(super) step: u64,
}

/// Three little-endian words: the time in milliseconds above the 16 bits of the curve's id, the
/// step, and the value.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) curve: u16,
    pub(super) at: Timestamp,
    pub(super) point: Point,
}

impl Record {
    fn encode(self, buffer: &mut Vec<u8>) {
        buffer.extend_from_slice(&(self.at.0 << 16 | u64::from(self.curve)).to_le_bytes());
        buffer.extend_from_slice(&self.point.step.to_le_bytes());
        buffer.extend_from_slice(&self.point.value().to_le_bytes());
    }

    fn curve_of(bytes: &[u8; RECORD_BYTES]) -> u16 {
        u16::from_le_bytes([bytes[0], bytes[1]])
    }

    fn decode(bytes: &[u8; RECORD_BYTES]) -> Self {
        let (words, _) = bytes.as_chunks::<8>();
        Self {
            curve: Self::curve_of(bytes),
            at: Timestamp(u64::from_le_bytes(words[0]) >> 16),
            point: Point::new(u64::from_le_bytes(words[1]), f64::from_le_bytes(words[2])),
        }
    }
}

/// Why a writer has stopped.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error("the job's points have reached their limit of {} MiB on this node", .0 >> 20)]
    Full(u64),
    #[error("its points cannot be written: {0}")]
    Io(#[from] io::Error),
}

#[derive(Debug)]
pub(super) struct PointWriter {
    log: PathBuf,
    limit_bytes: u64,
    buffer: Vec<u8>,
    state: WriterState,
}

#[derive(Debug)]
enum WriterState {
    Unopened,
    Open {
        file: File,
        /// The size of the job's points on this node.
        used_bytes: u64,
    },
    /// Values are numbered by their position, so none may follow one that is missing.
    Stopped,
}

impl PointWriter {
    pub(super) fn new(log: &Path, limit_bytes: u64) -> Self {
        Self { log: log.to_owned(), limit_bytes, buffer: Vec::new(), state: WriterState::Unopened }
    }

    pub(super) fn push(&mut self, record: Record) {
        if !self.has_stopped() {
            record.encode(&mut self.buffer);
        }
    }

    pub(super) fn is_buffer_full(&self) -> bool {
        self.buffer.len() >= BUFFER_BYTES
    }

    pub(super) fn has_stopped(&self) -> bool {
        matches!(self.state, WriterState::Stopped)
    }

    /// Writes the layout, if it has changed, and the buffered records. Only the first failure is
    /// returned.
    pub(super) fn flush(&mut self, layout: Option<&Layout>) -> Result<(), WriteError> {
        let result = self.write(layout);
        self.buffer.clear();
        if result.is_ok() || self.has_stopped() {
            return Ok(());
        }
        self.state = WriterState::Stopped;
        result
    }

    fn write(&mut self, layout: Option<&Layout>) -> Result<(), WriteError> {
        // Even after a stop, because repeated steps replace points that were written before.
        if let Some(layout) = layout {
            let unfinished = self.log.with_extension("curves-new");
            let json = serde_json::to_vec(layout).map_err(io::Error::other)?;
            create(&unfinished)?.write_all(&json)?;
            fs::rename(unfinished, self.log.with_extension(LAYOUT_EXTENSION))?;
        }
        if self.buffer.is_empty() {
            return Ok(());
        }

        if matches!(self.state, WriterState::Unopened) {
            let used_bytes = remove_old_generations(&self.log);
            let file = create(&self.log.with_extension(POINTS_EXTENSION))?;
            self.state = WriterState::Open { file, used_bytes };
        }
        if let WriterState::Open { file, used_bytes } = &mut self.state {
            *used_bytes += self.buffer.len() as u64;
            if *used_bytes > self.limit_bytes {
                return Err(WriteError::Full(self.limit_bytes));
            }
            file.write_all(&self.buffer)?;
        }
        Ok(())
    }
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Makes room for the files of one more generation. Returns the size of the remaining points.
fn remove_old_generations(log: &Path) -> u64 {
    let mut files = Vec::new();
    for entry in fs::read_dir(log.with_file_name("")).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == POINTS_EXTENSION)
            && let Ok(metadata) = entry.metadata()
        {
            files.push((path, metadata.len()));
        }
    }

    // The names differ only in the number of the generation.
    files.sort_by_key(|(path, _)| (path.as_os_str().len(), path.clone()));
    let surplus = files.len().saturating_sub(MAX_KEPT_GENERATIONS - 1);
    for (path, _) in files.drain(..surplus) {
        let _ = fs::remove_file(path.with_extension(LAYOUT_EXTENSION));
        let _ = fs::remove_file(path);
    }
    files.iter().map(|(_, bytes)| bytes).sum()
}
