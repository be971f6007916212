//! Copies the output of the containers' processes to the log, line by line.
//!
//! Lines longer than 16 KiB are written in parts, as Kubernetes' runtimes do. An unfinished line is
//! written after a tenth of a second, so that progress bars and prompts can be seen live.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::collector::{self, wall_clock};
use crate::curves::Recorder;
use crate::exception::Tail;
use crate::log_file::LogFile;
use crate::log_line::{self, Head, Stamp, Stream, Tags};
use crate::metrics::Metrics;

/// The longest part of a line, in bytes.
const MAX_PART_BYTES: usize = 16 << 10;

/// How long an unfinished line is buffered before it is written.
const PARTIAL_LINE_DELAY: Duration = Duration::from_millis(100);

/// How much is read at once from one pipe: its default capacity.
const READ_CHUNK_BYTES: usize = 64 << 10;

/// All pipes of a replica and its log.
#[derive(Debug)]
pub(super) struct Output {
    log: LogFile,
    sources: Vec<Source>,
    chunk: Box<[u8]>,
    /// The exception of the first process of the main container that exited with one.
    pub(super) exception: Option<String>,
    /// The end of what all processes have written, if that is wanted.
    pub(super) last_output: Option<Tail>,
    /// Set if the replica records the job's curves.
    pub(super) curves: Option<Recorder>,
}

/// Who gets the lines of a process, besides the log.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Readers {
    pub(super) metrics: bool,
    pub(super) curves: bool,
    /// Decides whose metrics count if several processes print them.
    pub(super) local_rank: u32,
}

#[derive(Debug)]
struct Source {
    pipe: OwnedFd,
    lines: Lines,
    local_rank: u32,
    /// A second line splitter, if metrics are parsed from this stream.
    measured: Option<collector::Lines>,
    /// Another one, if curves are recorded from it.
    recorded: Option<collector::Lines>,
    /// The end of the stream. Kept only for the main container's standard error.
    tail: Option<Tail>,
}

impl Output {
    pub(super) fn new(log: LogFile) -> Self {
        Self {
            log,
            sources: Vec::new(),
            chunk: Box::default(),
            exception: None,
            last_output: None,
            curves: None,
        }
    }

    /// Adds the pipes of a process.
    pub(super) fn add(
        &mut self,
        stdout: OwnedFd,
        stderr: OwnedFd,
        tags: &Tags,
        readers: Readers,
    ) -> io::Result<()> {
        if self.chunk.is_empty() {
            self.chunk = vec![0; READ_CHUNK_BYTES].into_boxed_slice();
        }
        for (pipe, stream) in [(stdout, Stream::Stdout), (stderr, Stream::Stderr)] {
            let flags = rustix::fs::fcntl_getfl(&pipe)?;
            rustix::fs::fcntl_setfl(&pipe, flags | OFlags::NONBLOCK)?;
            let lines = Lines::new(stream, tags.clone());
            let measured = readers.metrics.then(collector::Lines::default);
            let recorded = readers.curves.then(collector::Lines::default);
            let tail = (stream == Stream::Stderr && tags.is_main()).then(Tail::default);
            let local_rank = readers.local_rank;
            self.sources.push(Source { pipe, lines, local_rank, measured, recorded, tail });
        }
        Ok(())
    }

    /// Forgets the exception of the main container, and looks for no other.
    pub(super) fn ignore_exceptions(&mut self) {
        self.exception = None;
        for source in &mut self.sources {
            source.tail = None;
        }
    }

    /// Returns the descriptors for the main loop to poll.
    pub(super) fn pipes(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.sources.iter().map(|source| source.pipe.as_fd())
    }

    /// Reads once from every pipe and drops the closed ones. Returns a notice if the log cannot be
    /// written.
    pub(super) fn read(&mut self, mut metrics: Option<&mut Metrics>) -> Option<String> {
        let now = Instant::now();
        let stamp = Stamp::now().to_rfc3339();
        let mut notice = None;
        let mut index = 0;
        while let Some(source) = self.sources.get_mut(index) {
            let out = self.log.buffer();
            match rustix::io::read(&source.pipe, &mut self.chunk[..]) {
                Ok(0) => {
                    source.lines.flush(out, &stamp);
                    source.measure_rest(metrics.as_deref_mut(), self.curves.as_mut());
                    self.exception =
                        self.exception.take().or_else(|| source.tail.as_mut()?.exception());
                    self.sources.swap_remove(index);
                    continue;
                }
                Ok(length) => {
                    source.lines.push(&self.chunk[..length], out, &stamp, now);
                    source.inspect(
                        &self.chunk[..length],
                        metrics.as_deref_mut(),
                        self.curves.as_mut(),
                    );
                    if let Some(tail) = &mut self.last_output {
                        tail.push(&self.chunk[..length]);
                    }
                }
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(_) => {
                    self.sources.swap_remove(index);
                    continue;
                }
            }

            if source.lines.is_overdue(now) {
                source.lines.flush(out, &stamp);
            }
            index += 1;
            if self.log.is_full() {
                notice = notice.or(self.log.flush());
            }
        }

        notice.or(self.log.flush())
    }

    /// Reads the rest of all pipes, once nothing writes to them any more, and closes them.
    pub(super) fn finish(&mut self, mut metrics: Option<&mut Metrics>) -> Option<String> {
        let mut notice = None;
        let stamp = Stamp::now().to_rfc3339();
        for source in &mut self.sources {
            while let Ok(length @ 1..) = rustix::io::read(&source.pipe, &mut self.chunk[..]) {
                let chunk = &self.chunk[..length];
                let out = self.log.buffer();
                source.lines.push(chunk, out, &stamp, Instant::now());
                source.inspect(chunk, metrics.as_deref_mut(), self.curves.as_mut());
                if let Some(tail) = &mut self.last_output {
                    tail.push(chunk);
                }
                if self.log.is_full() {
                    notice = notice.or(self.log.flush());
                }
            }
            source.lines.flush(self.log.buffer(), &stamp);
            source.measure_rest(metrics.as_deref_mut(), self.curves.as_mut());
            self.exception = self.exception.take().or_else(|| source.tail.as_mut()?.exception());
        }
        self.sources.clear();
        notice.or(self.log.flush())
    }

    /// Returns when the next unfinished line is written.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let since = self.sources.iter().filter_map(|source| source.lines.partial_since);
        since.min().map(|since| since + PARTIAL_LINE_DELAY)
    }
}

impl Source {
    fn inspect(
        &mut self,
        chunk: &[u8],
        metrics: Option<&mut Metrics>,
        curves: Option<&mut Recorder>,
    ) {
        if let Some(tail) = &mut self.tail {
            tail.push(chunk);
        }
        if let (Some(lines), Some(metrics)) = (&mut self.measured, metrics) {
            let now = wall_clock();
            lines.push(chunk, |line| metrics.line_of_rank(self.local_rank, now, line));
        }
        if let (Some(lines), Some(curves)) = (&mut self.recorded, curves) {
            let now = wall_clock();
            curves.read(now, lines, chunk);
        }
    }

    /// Parses metrics from the last line, which may lack a newline.
    fn measure_rest(&mut self, metrics: Option<&mut Metrics>, curves: Option<&mut Recorder>) {
        if let (Some(lines), Some(metrics)) = (&mut self.measured, metrics) {
            metrics.line_of_rank(self.local_rank, wall_clock(), &lines.finish());
        }
        if let (Some(lines), Some(curves)) = (&mut self.recorded, curves) {
            curves.last_line(wall_clock(), &lines.finish());
        }
    }
}

/// Splits a stream of bytes into lines.
#[derive(Debug)]
struct Lines {
    stream: Stream,
    tags: Tags,
    /// The unfinished line, or its last part.
    partial: Vec<u8>,
    /// When `partial` became non-empty.
    partial_since: Option<Instant>,
}

impl Lines {
    fn new(stream: Stream, tags: Tags) -> Self {
        Self { stream, tags, partial: Vec::new(), partial_since: None }
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.partial_since.is_some_and(|since| now >= since + PARTIAL_LINE_DELAY)
    }

    fn push(&mut self, mut chunk: &[u8], out: &mut Vec<u8>, stamp: &str, now: Instant) {
        while let Some(end) = chunk.iter().position(|byte| *byte == b'\n') {
            self.extend(&chunk[..end], out, stamp);
            self.emit(true, out, stamp);
            chunk = &chunk[end + 1..];
        }
        self.extend(chunk, out, stamp);
        if !self.partial.is_empty() {
            self.partial_since = self.partial_since.or(Some(now));
        }
    }

    /// Appends to the line, and writes its full parts. A full part waits for the next byte, so that
    /// a line of exactly that length is not split.
    fn extend(&mut self, mut bytes: &[u8], out: &mut Vec<u8>, stamp: &str) {
        while self.partial.len() + bytes.len() > MAX_PART_BYTES {
            let (head, tail) = bytes.split_at(MAX_PART_BYTES - self.partial.len());
            self.partial.extend_from_slice(head);
            self.emit(false, out, stamp);
            bytes = tail;
        }
        self.partial.extend_from_slice(bytes);
    }

    /// Writes the unfinished line.
    fn flush(&mut self, out: &mut Vec<u8>, stamp: &str) {
        if !self.partial.is_empty() {
            self.emit(false, out, stamp);
        }
    }

    fn emit(&mut self, whole: bool, out: &mut Vec<u8>, stamp: &str) {
        let head = Head { stamp, stream: self.stream, tags: &self.tags };
        log_line::write(out, &head, whole, &self.partial);
        self.partial.clear();
        self.partial_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_STAMP: &str = "2025-11-23T16:06:17.123456789Z";

    /// Splits the chunks, and returns for each line whether it is complete and its text.
    fn split(chunks: &[&[u8]]) -> Vec<(bool, Vec<u8>)> {
        let mut lines = Lines::new(Stream::Stdout, Tags::default());
        let mut out = Vec::new();
        for chunk in chunks {
            lines.push(chunk, &mut out, TEST_STAMP, Instant::now());
        }
        lines.flush(&mut out, TEST_STAMP);
        out.split_inclusive(|byte| *byte == b'\n')
            .map(|line| log_line::parse(&line[..line.len() - 1]).expect("it was just written"))
            .map(|entry| (entry.whole, entry.text))
            .collect()
    }

    fn texts(chunks: &[&[u8]]) -> Vec<(bool, String)> {
        let text = |(whole, bytes)| (whole, String::from_utf8(bytes).unwrap());
        split(chunks).into_iter().map(text).collect()
    }

    #[test]
    fn lines_are_whole_however_they_arrive() {
        let expected = [(true, "one".to_owned()), (true, "two".to_owned())];
        assert_eq!(texts(&[b"one\ntwo\n"]), expected);
        assert_eq!(texts(&[b"o", b"ne", b"\nt", b"wo", b"\n"]), expected);
        assert_eq!(texts(&[b"one\n\n"])[1], (true, String::new()));
        assert_eq!(texts(&[b"end"]), [(false, "end".to_owned())]);
        assert!(texts(&[b""]).is_empty());
    }

    #[test]
    fn long_lines_are_split_into_parts() {
        for length in [
            MAX_PART_BYTES - 1,
            MAX_PART_BYTES,
            MAX_PART_BYTES + 1,
            3 * MAX_PART_BYTES,
            3 * MAX_PART_BYTES + 5,
        ] {
            let mut text = vec![b'x'; length];
            text.push(b'\n');
            let parts = split(&[&text[..7], &text[7..]]);
            assert_eq!(parts.len(), length.div_ceil(MAX_PART_BYTES), "{length}");
            let (last, before) = parts.split_last().unwrap();
            assert!(last.0 && before.iter().all(|part| !part.0));
            let sum: usize = parts.iter().map(|part| part.1.len()).sum();
            assert_eq!(sum, length);
        }
    }

    #[test]
    fn bytes_that_are_no_text_survive() {
        let odd = b"\xff\x00\x1b[31mred\x1b[0m 10%\r 20%\r";
        assert_eq!(split(&[odd, b"\n"]), [(true, odd.to_vec())]);
    }
}
