//! Reads the points of a replica for the agent. The job can have written anything to the files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use muster_model::Timestamp;
use muster_model::curves::{CurveReport, Point, Series};
use muster_privileges::untrusted;
use muster_proto::v1::{CurvePoints, PointRange};

use super::means::Means;
use super::{
    CurveLayout, LAYOUT_EXTENSION, Layout, MAX_POINT_BYTES, POINTS_EXTENSION, RECORD_BYTES, Record,
    Rewind,
};
use crate::curves::track::summarize;

const MAX_LAYOUT_BYTES: u64 = 32 << 20;
/// Also the limit for the points in one message.
const RECORDS_PER_READ: usize = 32 << 10;
const MAX_THINNED_POINTS: u32 = 8192;
/// Enough for the first, the last and the extreme points.
const LISTED_POINTS: usize = 5;

/// The points that one generation of a replica has recorded.
#[derive(Debug)]
pub struct PointReader {
    layout: Layout,
    file: File,
}

/// Follows the records of one curve.
struct Cursor<'l> {
    /// How many records were read.
    count: u64,
    /// The rewinds that are still to come.
    rewinds: &'l [Rewind],
}

impl<'l> Cursor<'l> {
    fn new(curve: &'l CurveLayout) -> Self {
        Self { count: 0, rewinds: &curve.rewinds }
    }

    /// Counts a record. Returns whether it is valid, because no later one repeats its step.
    fn advance(&mut self, step: u64) -> bool {
        self.count += 1;
        if let [next, later @ ..] = self.rewinds
            && next.number <= self.count
        {
            self.rewinds = later;
        }
        self.rewinds.first().is_none_or(|next| step < next.step)
    }
}

/// The points of a range that have been read and not yet sent.
struct Selection<'l> {
    range: &'l PointRange,
    cursor: Cursor<'l>,
    limit: Option<usize>,
    series: Series,
    /// Only with a limit.
    means: Option<Means>,
    /// Only without a limit.
    times: Vec<Timestamp>,
}

impl Selection<'_> {
    fn add(&mut self, record: Record) {
        let is_valid = self.cursor.advance(record.point.step);
        let step = match self.range.numbered_from {
            Some(first) => first.saturating_add(self.cursor.count - 1),
            None if is_valid => record.point.step,
            None => return,
        };
        if step < self.range.from || step > self.range.to {
            return;
        }

        let point = Point::new(step, record.point.value());
        if let Some(means) = &mut self.means {
            means.push(point);
        }
        if let Some(limit) = self.limit {
            self.series.push(point, limit);
        } else {
            self.series.points.push(point);
            self.times.push(record.at);
        }
    }

    fn take(&mut self) -> Option<CurvePoints> {
        if let Some(limit) = self.limit {
            self.series.thin(limit);
        }
        let points = std::mem::take(&mut self.series.points);
        (!points.is_empty()).then(|| CurvePoints {
            name: self.range.name.clone(),
            axis: String::new(),
            steps: points.iter().map(|point| point.step).collect(),
            values: points.iter().map(|point| point.value()).collect(),
            times_ms: self.times.drain(..).map(|at| at.0).collect(),
            means: self.means.take().map_or_else(Vec::new, Means::into_intervals),
        })
    }
}

impl PointReader {
    /// Opens the points that belong to a log.
    ///
    /// # Errors
    /// If the files are missing or damaged.
    pub fn open(log: &Path) -> io::Result<Self> {
        let json = untrusted::read(&log.with_extension(LAYOUT_EXTENSION), MAX_LAYOUT_BYTES)?;
        let layout = serde_json::from_slice(&json)?;
        Ok(Self { layout, file: untrusted::open(&log.with_extension(POINTS_EXTENSION))? })
    }

    /// Passes the points of the ranges to `send`, in one pass over the file.
    ///
    /// # Errors
    /// If the file cannot be read, or `send` fails.
    pub fn read(
        self,
        ranges: &[PointRange],
        mut send: impl FnMut(CurvePoints) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut selections = self.slots();
        for range in ranges {
            let Some(curve) = self.layout.get(&range.name) else { continue };
            let limit = range.limit.map(|limit| limit.min(MAX_THINNED_POINTS) as usize);
            selections[usize::from(curve.id)] = Some(Selection {
                range,
                cursor: Cursor::new(curve),
                limit,
                series: Series::default(),
                means: limit.map(Means::new),
                times: Vec::new(),
            });
        }

        self.scan(|records| {
            for bytes in records {
                if let Some(Some(selection)) = selections.get_mut(Record::curve_of(bytes) as usize)
                {
                    selection.add(Record::decode(bytes));
                }
            }
            let unlimited = selections.iter_mut().flatten().filter(|one| one.limit.is_none());
            unlimited.filter_map(Selection::take).try_for_each(&mut send)
        })?;
        selections.iter_mut().flatten().filter_map(Selection::take).try_for_each(send)
    }

    /// Returns a brief summary of every curve.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn list(self) -> io::Result<CurveReport> {
        /// Thinning rarely is much faster.
        const BUFFERED_POINTS: usize = 64;
        struct Listed<'l> {
            cursor: Cursor<'l>,
            numbered: Series,
            stepped: Series,
        }

        let mut listed = self.slots();
        for curve in self.layout.values() {
            let numbered = Series::default();
            let stepped = Series::default();
            listed[usize::from(curve.id)] =
                Some(Listed { cursor: Cursor::new(curve), numbered, stepped });
        }

        self.scan(|records| {
            for bytes in records {
                let Record { curve, point, .. } = Record::decode(bytes);
                let Some(Some(one)) = listed.get_mut(usize::from(curve)) else { continue };
                if one.cursor.advance(point.step) {
                    one.stepped.push(point, BUFFERED_POINTS);
                }
                one.numbered.push(Point::new(one.cursor.count, point.value()), BUFFERED_POINTS);
            }
            Ok(())
        })?;

        let mut report = CurveReport::default();
        for (name, curve) in &self.layout {
            if let Some(Listed { numbered, stepped, .. }) = listed[usize::from(curve.id)].take() {
                let stepped = curve.axis.map(|axis| (axis, stepped));
                let summary = summarize(curve.source, numbered, stepped, LISTED_POINTS);
                report.curves.insert(name.clone(), summary);
            }
        }
        Ok(report)
    }

    /// Returns an empty slot for the id of each curve.
    fn slots<T>(&self) -> Vec<Option<T>> {
        let count = self.layout.values().map(|curve| usize::from(curve.id) + 1).max();
        std::iter::repeat_with(|| None).take(count.unwrap_or(0)).collect()
    }

    fn scan(
        &self,
        mut visit: impl FnMut(&[[u8; RECORD_BYTES]]) -> io::Result<()>,
    ) -> io::Result<()> {
        let bytes = self.file.metadata()?.len().min(MAX_POINT_BYTES);
        let mut remaining = bytes as usize / RECORD_BYTES;
        let mut buffer = vec![[0; RECORD_BYTES]; remaining.min(RECORDS_PER_READ)];
        while remaining > 0 {
            let records = &mut buffer[..remaining.min(RECORDS_PER_READ)];
            (&self.file).read_exact(records.as_flattened_mut())?;
            visit(records)?;
            remaining -= records.len();
        }
        Ok(())
    }
}
