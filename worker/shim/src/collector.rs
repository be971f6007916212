//! Collects the metrics of the main container. Its output is parsed as it arrives. Its files or its
//! endpoint are polled every second, and files are read once more when the replica has exited.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_agent_core::training::sanitize_text;
use muster_disk::{bytes_in, optional, unreadable, walk_inside};
use muster_model::{
    Metric, MetricsFormat, MetricsSource, MetricsSpec, Millis, StepOutputs, Timestamp,
};

use crate::metrics::{EventFile, InvalidFilter, Metrics};

/// How often files and endpoints are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const READ_CHUNK_BYTES: u64 = 4 << 20;
/// How many bytes before the read position are compared to notice that a file was written anew.
const COMPARED_BYTES: usize = 4 << 10;
/// Longer lines are not expected to contain metrics, and are not buffered.
const MAX_LINE_BYTES: usize = 64 << 10;
/// The maximum total size of the files that a pipeline step returns as output values.
const MAX_OUTPUT_VALUE_BYTES: u64 = 256 << 10;
/// A directory with this many entries or more is not listed.
const MAX_DIRECTORY_ENTRIES: usize = 1_000;
/// How many directory levels are searched for event files.
const MAX_SEARCH_DEPTH: usize = 8;

/// Returns the current wall-clock time.
pub(crate) fn wall_clock() -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Timestamp(Millis::from(now.unwrap_or_default()).0)
}

/// Reads metrics and limits the rate at which they are reported.
#[derive(Debug)]
pub(crate) struct Collector {
    pub(crate) metrics: Metrics,
    source: MetricsSource,
    report_interval: Duration,
    files: BTreeMap<PathBuf, FileCursor>,
    event_files: BTreeMap<PathBuf, EventFile>,
    /// Warnings for the job's events that have not been taken yet.
    notices: Vec<String>,
    /// When the files or the endpoint are polled next.
    next_poll: Instant,
    /// When the next report may be sent.
    next_report: Instant,
}

/// The read position in a file.
#[derive(Debug, Default)]
struct FileCursor {
    offset: u64,
    lines: Lines,
    /// The last bytes before `offset`.
    tail: Vec<u8>,
    /// The hash of all bytes before `offset`.
    hasher: DefaultHasher,
}

impl FileCursor {
    fn advance(&mut self, chunk: &[u8]) {
        self.offset += chunk.len() as u64;
        self.hasher.write(chunk);
        self.tail = chunk[chunk.len().saturating_sub(COMPARED_BYTES)..].to_vec();
    }

    /// Whether the file still has the bytes that were read last.
    fn has_same_tail(&self, path: &Path) -> bool {
        let found = read_chunk(path, self.offset - self.tail.len() as u64);
        found.is_ok_and(|found| found.unwrap_or_default().starts_with(&self.tail))
    }

    /// Whether the file still has all bytes that were read.
    fn has_same_beginning(&self, path: &Path) -> bool {
        let mut again = Self::default();
        while again.offset < self.offset {
            let Ok(Some(chunk)) = read_chunk(path, again.offset) else { return false };
            again.advance(&chunk[..chunk.len().min((self.offset - again.offset) as usize)]);
        }
        again.hasher.finish() == self.hasher.finish()
    }
}

impl Collector {
    /// # Errors
    /// Fails if a filter in the specification is not a valid regular expression.
    pub(crate) fn new(spec: &MetricsSpec) -> Result<Self, InvalidFilter> {
        let now = Instant::now();
        Ok(Self {
            metrics: Metrics::new(spec)?,
            source: spec.source.clone(),
            report_interval: Duration::from_millis(spec.interval.0),
            files: BTreeMap::new(),
            event_files: BTreeMap::new(),
            notices: Vec::new(),
            next_poll: now,
            next_report: now,
        })
    }

    /// Whether the collector needs the container's output.
    pub(crate) fn reads_output(&self) -> bool {
        matches!(self.source, MetricsSource::Output { .. } | MetricsSource::Files { .. })
    }

    /// Whether files are read once the container has ended.
    pub(crate) fn reads_at_end(&self) -> bool {
        matches!(self.source, MetricsSource::Files { .. })
    }

    /// Whether the metrics are read from files in the container.
    pub(crate) fn reads_files(&self) -> bool {
        matches!(self.source, MetricsSource::File { .. } | MetricsSource::TensorFlowEvents { .. })
    }

    /// Returns the port and path of the Prometheus endpoint, if that is the source.
    pub(crate) fn endpoint(&self) -> Option<(u16, &str)> {
        match &self.source {
            MetricsSource::Prometheus { port, path } => Some((*port, path)),
            _ => None,
        }
    }

    /// Returns when the next poll or report is due.
    pub(crate) fn deadline(&self, is_running: bool) -> Option<Instant> {
        let polls = is_running && (self.reads_files() || self.endpoint().is_some());
        let next_report = self.metrics.has_changed().then_some(self.next_report);
        polls.then_some(self.next_poll).into_iter().chain(next_report).min()
    }

    /// Returns whether a poll is due, and if so schedules the next one.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_poll;
        if is_due {
            self.next_poll = now + POLL_INTERVAL;
        }
        is_due
    }

    /// Reads new data from the files. Must run in the container's mount namespace.
    pub(crate) fn read_files(&mut self) {
        self.read_new_data(false);
    }

    /// Returns the warnings about damaged files, each once.
    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    fn report_unreadable(&mut self, error: &io::Error) {
        self.notices.push(sanitize_text(&format!("its metrics may be incomplete: {error}")));
    }

    /// `is_final` says that the files no longer grow.
    fn read_new_data(&mut self, is_final: bool) {
        match self.source.clone() {
            MetricsSource::File { path, format } => {
                self.restart_unless(FileCursor::has_same_tail);
                let cursor = self.files.entry(path.clone().into()).or_default();
                loop {
                    let chunk = match read_chunk(Path::new(&path), cursor.offset) {
                        Ok(Some(chunk)) => chunk,
                        Err(error) if is_final => return self.report_unreadable(&error),
                        Ok(None) | Err(_) => return,
                    };
                    cursor.advance(&chunk);
                    cursor.lines.push(&chunk, |line| match format {
                        MetricsFormat::Text { .. } => self.metrics.line(wall_clock(), line),
                        MetricsFormat::Json => self.metrics.json_line(wall_clock(), line),
                    });
                }
            }
            MetricsSource::TensorFlowEvents { folder } => {
                let is_shallow = |path: &Path| path.iter().count() < MAX_SEARCH_DEPTH;
                let (found, errors): (Vec<_>, Vec<_>) =
                    walk_inside(Path::new(&folder)).enter_if(is_shallow).partition(Result::is_ok);
                if is_final && let Some(Err(error)) = errors.first() {
                    self.report_unreadable(error);
                }
                let files = found.into_iter().flatten().filter(|entry| entry.metadata.is_file());
                for path in BTreeSet::from_iter(files.map(|entry| entry.path)) {
                    let folder = path.parent().unwrap_or(&path).to_string_lossy().into_owned();
                    let file = self.event_files.entry(path.clone()).or_default();
                    let damage =
                        file.read(&path, is_final, |scalar| self.metrics.scalar(&folder, &scalar));

                    // The folder may hold files of other kinds, which look damaged.
                    let name = path.file_name().unwrap_or_default().to_string_lossy();
                    if let Some(damage) = damage
                        && name.contains("tfevents")
                    {
                        let text = format!(
                            "its metrics may be out of date: the event file {} {damage}",
                            path.display()
                        );
                        self.notices.push(sanitize_text(&text));
                    }
                }
            }
            _ => {}
        }
    }

    /// Reads the outputs of a step that has succeeded, or returns the last lines of one that has
    /// failed. `find` maps a path of the container to a path of this process.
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

        let mut remaining = MAX_OUTPUT_VALUE_BYTES;
        for (name, path) in paths {
            let file = find(path);
            let length = match optional(Path::new(path), fs::metadata(&file)) {
                Ok(Some(metadata)) if metadata.is_file() => metadata,
                Ok(Some(_)) => {
                    list_output_folder(name, &file, &mut outputs);
                    continue;
                }
                Ok(None) => continue,
                Err(error) => return StepOutputs { error: Some(error.to_string()), ..outputs },
            };
            let Some(rest) = remaining.checked_sub(length.len()) else {
                let reason = format!(
                    "{path} has {} bytes, and {MAX_OUTPUT_VALUE_BYTES} bytes is the limit for all \
                     output values of a step; write an artifact instead",
                    length.len()
                );
                return StepOutputs { error: Some(reason), ..outputs };
            };

            remaining = rest;
            let bytes = match fs::read(&file).map_err(|error| unreadable(Path::new(path), error)) {
                Ok(bytes) => bytes,
                Err(error) => return StepOutputs { error: Some(error.to_string()), ..outputs },
            };
            outputs.values.insert(name.clone(), String::from_utf8_lossy(&bytes).into_owned());
        }

        outputs
    }

    /// Starts over if the metrics file was written anew, because only what it holds counts.
    fn restart_unless(&mut self, is_same: fn(&FileCursor, &Path) -> bool) {
        let MetricsSource::File { path, .. } = &self.source else { return };
        let path = Path::new(path);
        if path.exists() && self.files.get(path).is_some_and(|cursor| !is_same(cursor, path)) {
            self.files.clear();
            self.metrics.clear();
        }
    }

    /// Reads the files for the last time, including a last line without a newline. Must run in the
    /// container's mount namespace.
    pub(crate) fn read_files_to_end(&mut self) {
        self.restart_unless(FileCursor::has_same_beginning);
        self.read_new_data(true);
        if let MetricsSource::File { format, .. } = &self.source {
            for cursor in self.files.values_mut() {
                let rest = cursor.lines.finish();
                match format {
                    MetricsFormat::Text { .. } => self.metrics.line(wall_clock(), &rest),
                    MetricsFormat::Json => self.metrics.json_line(wall_clock(), &rest),
                }
            }
        }
    }

    /// Whether [`Self::take`] would send the values that have changed.
    pub(crate) fn may_report(&self, now: Instant, ended: bool) -> bool {
        ended || now >= self.next_report
    }

    /// Returns the report to send now, if any. The final report (`ended`) is not rate-limited.
    pub(crate) fn take(&mut self, now: Instant, ended: bool) -> Option<Vec<Metric>> {
        if !self.may_report(now, ended) {
            return None;
        }
        let changed = self.metrics.take_changed()?;
        self.next_report = now + self.report_interval;
        Some(changed)
    }
}

/// Adds the names and sizes of a folder's entries, as far as they are known. A partial list would
/// wrongly imply that the other files are missing.
fn list_output_folder(name: &str, folder: &Path, outputs: &mut StepOutputs) {
    let listing: io::Result<Vec<_>> =
        fs::read_dir(folder).and_then(|listing| listing.take(MAX_DIRECTORY_ENTRIES).collect());
    let Some(listing) = listing.ok().filter(|listing| listing.len() < MAX_DIRECTORY_ENTRIES) else {
        return;
    };

    let mut names = Vec::new();
    let mut sizes = Vec::new();
    for entry in listing {
        names.push(entry.file_name().display().to_string());
        sizes.push(
            bytes_in(&entry.path()).map_or_else(|_| "unknown".to_owned(), |size| size.to_string()),
        );
    }
    outputs.values.insert(format!("{name}/"), sizes.join("/"));
    outputs.values.insert(name.to_owned(), names.join("/"));
}

/// Reads the next chunk of a file from `offset`. Returns `None` if there is no new data.
fn read_chunk(path: &Path, offset: u64) -> io::Result<Option<Vec<u8>>> {
    let read = || {
        let mut chunk = Vec::new();
        // Opening a pipe would block the shim.
        if fs::metadata(path)?.is_file() {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;
            file.take(READ_CHUNK_BYTES).read_to_end(&mut chunk)?;
        }
        Ok(chunk)
    };
    Ok(optional(path, read())?.filter(|chunk| !chunk.is_empty()))
}

/// Splits text into lines. A carriage return also ends a line, because progress bars use it.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    rest: Vec<u8>,
}

impl Lines {
    pub(crate) fn push(&mut self, mut chunk: &[u8], mut line: impl FnMut(&[u8])) {
        while let Some(end) = chunk.iter().position(|byte| matches!(byte, b'\n' | b'\r')) {
            if self.rest.is_empty() {
                line(&chunk[..end]);
            } else {
                self.rest.extend_from_slice(&chunk[..end]);
                line(&std::mem::take(&mut self.rest));
            }
            chunk = &chunk[end + 1..];
        }
        if self.rest.len() + chunk.len() <= MAX_LINE_BYTES {
            self.rest.extend_from_slice(chunk);
        }
    }

    /// Returns the unterminated last line.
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
        let spec = MetricsSpec { rank: Rank(0), names, source, interval: Millis(60_000) };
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
        collector.read_files_to_end();
        assert_eq!(latest(&collector.metrics.all()), ["0.5"]);
        assert_eq!(collector.metrics.all()[0].latest.number, 4);
    }

    #[test]
    fn only_what_a_rewritten_file_holds_counts() {
        let padding = "-\n".repeat(COMPARED_BYTES);
        for (before, after) in [
            ("loss=0.1\n".to_owned(), "loss=0.31\n".to_owned()),
            ("loss=0.1\nloss=0.2\n".to_owned(), "loss=0.31".to_owned()),
            (format!("loss=0.11\n{padding}"), format!("loss=0.31\n{padding}")),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let path = file.path().display().to_string();
            let format = MetricsFormat::Text { filters: Vec::new() };
            let mut collector = collector(MetricsSource::File { path, format });
            for text in [before, after] {
                fs::write(&file, text).unwrap();
                collector.read_files();
            }
            collector.read_files_to_end();
            let loss = &collector.metrics.all()[0];
            assert_eq!((loss.latest.number, &*loss.latest.value), (1, "0.31"));
        }
    }

    #[test]
    fn an_event_file_that_ends_in_an_incomplete_record_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["events.out.tfevents.1.host", "notes.txt"] {
            fs::write(directory.path().join(name), "short").unwrap();
        }
        let folder = directory.path().display().to_string();
        let mut collector = collector(MetricsSource::TensorFlowEvents { folder });
        collector.read_files();
        assert!(collector.take_notices().is_empty());

        collector.read_files_to_end();
        let notices = collector.take_notices();
        assert_eq!(notices.len(), 1, "{notices:?}");
        assert!(notices[0].contains("tfevents.1.host ends in an incomplete record"), "{notices:?}");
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
        for chunk in ["on", "e\ntwo\r", "3%\r4%", "\n"] {
            lines.push(chunk.as_bytes(), |line| {
                seen.push(String::from_utf8(line.to_vec()).unwrap());
            });
        }
        assert_eq!(seen, ["one", "two", "3%", "4%"]);
        assert!(lines.finish().is_empty());
    }

    #[test]
    fn unreadable_outputs_and_metrics_are_not_missing_ones() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("output");
        let path = file.display().to_string();
        let step = collector(StepOutputs::request([("a".into(), path.clone())].into()).source);
        assert_eq!(step.read_outputs(true, |path| path.into()), StepOutputs::default());

        std::os::unix::fs::symlink(&file, &file).unwrap();
        assert!(step.read_outputs(true, |path| path.into()).error.unwrap().contains(&path));
        assert!(bytes_in(&file.join("below")).is_err());

        for source in [
            MetricsSource::File { path: path.clone(), format: MetricsFormat::Json },
            MetricsSource::TensorFlowEvents { folder: path.clone() },
        ] {
            let mut trial = collector(source);
            trial.read_files_to_end();
            assert!(trial.take_notices()[0].contains(&path));
        }
    }
}
