//! The metrics of the main container: read from its output as it comes, from its files and its endpoint every second, and once
//! more when the replica has ended.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_model::{
    Metric, MetricsFormat, MetricsSource, MetricsSpec, Millis, StepOutputs, Timestamp,
};

use crate::metrics::{InvalidFilter, Metrics};

/// How often files and endpoints are looked at.
const INTERVAL: Duration = Duration::from_secs(1);
/// So much of a file is read at once.
const PIECE: u64 = 4 << 20;
/// What is longer is no line with metrics.
const LONGEST_LINE: usize = 64 << 10;
/// So much the files may have together that a program gives as values.
const VALUES: u64 = 256 << 10;
/// A folder with so many entries is not listed.
const MOST_NAMES: usize = 1_000;
/// Event files lie no deeper than this below their folder.
const DEEPEST: usize = 8;

/// The time of the machine's clock.
pub(crate) fn wall_clock() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp(Millis::from(now.unwrap_or_default()).0)
}

/// Reads metrics, and holds them back until the next report may be sent.
#[derive(Debug)]
pub(crate) struct Collector {
    pub(crate) metrics: Metrics,
    source: MetricsSource,
    every: Duration,
    files: BTreeMap<PathBuf, Tail>,
    /// When files or the endpoint are looked at next.
    look: Instant,
    /// When the next report may be sent.
    report: Instant,
}

/// How far a file has been read.
#[derive(Debug, Default)]
struct Tail {
    offset: u64,
    lines: Lines,
}

impl Collector {
    /// # Errors
    /// What cannot be read of the specification.
    pub(crate) fn new(spec: &MetricsSpec) -> Result<Self, InvalidFilter> {
        let now = Instant::now();
        Ok(Self {
            metrics: Metrics::new(spec)?,
            source: spec.source.clone(),
            every: Duration::from_millis(spec.every.0),
            files: BTreeMap::new(),
            look: now,
            report: now,
        })
    }

    /// Whether the container's output is of interest.
    pub(crate) fn reads_output(&self) -> bool {
        matches!(self.source, MetricsSource::Output { .. } | MetricsSource::Files { .. })
    }

    /// Whether files are read once the container has ended.
    pub(crate) fn reads_at_end(&self) -> bool {
        matches!(self.source, MetricsSource::Files { .. })
    }

    /// Whether they stand in files of the container.
    pub(crate) fn reads_files(&self) -> bool {
        matches!(self.source, MetricsSource::File { .. } | MetricsSource::TensorFlowEvents { .. })
    }

    /// The port and the path of the endpoint that has them.
    pub(crate) fn endpoint(&self) -> Option<(u16, &str)> {
        match &self.source {
            MetricsSource::Prometheus { port, path } => Some((*port, path)),
            _ => None,
        }
    }

    /// When there is something to do. `runs`: whether the container does.
    pub(crate) fn deadline(&self, runs: bool) -> Option<Instant> {
        let looks = runs && (self.reads_files() || self.endpoint().is_some());
        let report = self.metrics.has_changed().then_some(self.report);
        looks.then_some(self.look).into_iter().chain(report).min()
    }

    /// Whether it is time to look at files or the endpoint; then the next time is set.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.look;
        if is_due {
            self.look = now + INTERVAL;
        }
        is_due
    }

    /// Reads what has come to the files. Runs where the container sees them.
    pub(crate) fn read_files(&mut self) {
        match self.source.clone() {
            MetricsSource::File { path, format } => {
                let tail = self.files.entry(path.clone().into()).or_default();
                while let Some(piece) = read_on(Path::new(&path), tail.offset) {
                    tail.offset += piece.len() as u64;
                    tail.lines.push(&piece, |line| match format {
                        MetricsFormat::Text { .. } => self.metrics.line(wall_clock(), line),
                        MetricsFormat::Json => self.metrics.json_line(wall_clock(), line),
                    });
                }
            }
            MetricsSource::TensorFlowEvents { folder } => {
                let mut files = Vec::new();
                find(Path::new(&folder), DEEPEST, &mut files);
                for path in files {
                    let folder = path.parent().unwrap_or(&path).to_string_lossy().into_owned();
                    let tail = self.files.entry(path.clone()).or_default();
                    while let Some(piece) = read_on(&path, tail.offset) {
                        match self.metrics.events(&folder, &piece) {
                            // The rest of the record is not there yet, or it is no event file.
                            0 => break,
                            read => tail.offset += read as u64,
                        }
                    }
                }
            }
            _ => {}
        }
    }

    /// Reads the outputs of a step that has succeeded, or returns the last lines of one that has failed. `find` maps a path of
    /// the container to a path of this process.
    pub(crate) fn read_outputs(
        &self,
        succeeded: bool,
        find: impl Fn(&str) -> PathBuf,
    ) -> StepOutputs {
        let mut outputs = StepOutputs::default();
        let MetricsSource::Files { paths, .. } = &self.source else { return outputs };
        if !succeeded {
            return StepOutputs { error: Some(self.metrics.last_lines()), ..outputs };
        }
        let mut room = VALUES;
        for (name, path) in paths {
            let file = find(path);
            if let Ok(entries) = fs::read_dir(&file) {
                let names = entries.flatten().map(|one| one.file_name().display().to_string());
                let names: Vec<String> = names.take(MOST_NAMES).collect();
                // A part of the names would say that the others are missing.
                if names.len() < MOST_NAMES {
                    outputs.values.insert(name.clone(), names.join("/"));
                }
            }
            let Some(length) = fs::metadata(&file).ok().filter(fs::Metadata::is_file) else {
                continue;
            };
            let Some(rest) = room.checked_sub(length.len()) else {
                let why = format!(
                    "{path} has {} bytes, and {VALUES} are the most that a program can give as values; let it write an artifact",
                    length.len()
                );
                return StepOutputs { error: Some(why), ..outputs };
            };
            room = rest;
            if let Ok(bytes) = fs::read(&file) {
                outputs.values.insert(name.clone(), String::from_utf8_lossy(&bytes).into_owned());
            }
        }
        outputs
    }

    /// The last line of a file may have no end.
    pub(crate) fn finish_files(&mut self) {
        if let MetricsSource::File { format, .. } = &self.source {
            for tail in self.files.values_mut() {
                let rest = tail.lines.finish();
                match format {
                    MetricsFormat::Text { .. } => self.metrics.line(wall_clock(), &rest),
                    MetricsFormat::Json => self.metrics.json_line(wall_clock(), &rest),
                }
            }
        }
    }

    /// The report to send now. When the replica has ended, its last report does not wait.
    pub(crate) fn take(&mut self, now: Instant, ended: bool) -> Option<Vec<Metric>> {
        if !ended && now < self.report {
            return None;
        }
        let changed = self.metrics.take_changed()?;
        self.report = now + self.every;
        Some(changed)
    }
}

/// What stands in a file from an offset on; `None`: nothing.
fn read_on(path: &Path, offset: u64) -> Option<Vec<u8>> {
    // A pipe would hold up the shim.
    let is_file = fs::metadata(path).ok()?.is_file();
    let mut file = is_file.then(|| File::open(path).ok())??;
    file.seek(SeekFrom::Start(offset)).ok()?;
    let mut piece = Vec::new();
    file.take(PIECE).read_to_end(&mut piece).ok()?;
    (!piece.is_empty()).then_some(piece)
}

fn find(folder: &Path, depth: usize, files: &mut Vec<PathBuf>) {
    let Some(deeper) = depth.checked_sub(1) else { return };
    let mut entries: Vec<_> = fs::read_dir(folder).into_iter().flatten().flatten().collect();
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => find(&entry.path(), deeper, files),
            Ok(kind) if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
}

/// Splits text into lines, of which a progress bar writes many that end with a carriage return.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    rest: Vec<u8>,
}

impl Lines {
    pub(crate) fn push(&mut self, mut piece: &[u8], mut line: impl FnMut(&[u8])) {
        while let Some(end) = piece.iter().position(|byte| matches!(byte, b'\n' | b'\r')) {
            if self.rest.is_empty() {
                line(&piece[..end]);
            } else {
                self.rest.extend_from_slice(&piece[..end]);
                line(&std::mem::take(&mut self.rest));
            }
            piece = &piece[end + 1..];
        }
        if self.rest.len() + piece.len() <= LONGEST_LINE {
            self.rest.extend_from_slice(piece);
        }
    }

    /// The last line, if it has no end.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.rest)
    }
}

#[cfg(test)]
mod tests {
    use muster_model::Rank;

    use super::*;

    fn collector(source: MetricsSource) -> Collector {
        let names = vec!["loss".into()];
        let spec = MetricsSpec { rank: Rank(0), names, source, every: Millis(60_000) };
        Collector::new(&spec).expect("there are no filters")
    }

    fn latest(metrics: &[Metric]) -> Vec<&str> {
        metrics.iter().map(|metric| &*metric.latest.value).collect()
    }

    #[test]
    fn a_file_is_read_as_it_grows_and_to_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("metrics.log");
        let path = file.display().to_string();
        let format = MetricsFormat::Text { filters: Vec::new() };
        let mut collector = collector(MetricsSource::File { path, format });
        collector.read_files();
        assert_eq!(collector.take(Instant::now(), true), None);
        for (text, value) in [("loss=3\nlo", "3"), ("loss=3\nloss=2\rloss=1\nloss=0.5", "1")] {
            fs::write(&file, text).unwrap();
            collector.read_files();
            let taken = collector.take(Instant::now(), true).expect("there is something new");
            assert_eq!(latest(&taken), [value]);
        }
        collector.finish_files();
        assert_eq!(latest(&collector.metrics.all()), ["0.5"]);
        assert_eq!(collector.metrics.all()[0].latest.number, 4);
    }

    #[test]
    fn reports_wait_for_their_time_and_the_last_one_does_not() {
        let mut collector = collector(MetricsSource::Output { filters: Vec::new() });
        let now = Instant::now();
        collector.metrics.line(Timestamp(1), b"loss=1");
        assert_eq!(latest(&collector.take(now, false).expect("the first is sent at once")), ["1"]);
        collector.metrics.line(Timestamp(2), b"loss=2");
        assert_eq!(collector.take(now, false), None);
        let deadline = collector.deadline(true).expect("a report waits");
        assert!(deadline > now + Duration::from_secs(50));
        assert_eq!(latest(&collector.take(now, true).expect("it has ended")), ["2"]);
        assert_eq!(collector.deadline(true), None);
    }

    #[test]
    fn lines_are_whole_however_they_arrive() {
        let mut lines = Lines::default();
        let mut seen = Vec::new();
        for piece in ["on", "e\ntwo\r", "3%\r4%", "\n"] {
            lines.push(piece.as_bytes(), |line| {
                seen.push(String::from_utf8(line.to_vec()).unwrap());
            });
        }
        assert_eq!(seen, ["one", "two", "3%", "4%"]);
        assert!(lines.finish().is_empty());
    }
}
