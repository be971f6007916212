//! Formats log lines with the rank's name as a prefix.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use muster_client::api;

/// Colours that read well on dark and light terminals.
const COLOURS: [u8; 8] = [36, 32, 33, 35, 34, 96, 92, 95];

/// Formats log chunks for output.
#[derive(Debug)]
pub(crate) struct LogFormatter {
    coloured: bool,
    timestamps: bool,
    /// The job name that precedes the rank's name when the logs of several jobs are mixed.
    job: Option<String>,
    /// What precedes each line in place of the names of job and rank.
    name: Option<String>,
    /// The unfinished line of each writer.
    partial_lines: BTreeMap<Writer, PartialLine>,
    /// How often a progress bar is printed, in nanoseconds.
    interval: u64,
}

/// A line whose end has not arrived yet.
#[derive(Debug, Default)]
struct PartialLine {
    /// The text so far. For a progress bar, only its current state.
    text: Vec<u8>,
    is_bar: bool,
    /// The last printed state of a progress bar, and its time.
    printed: Option<(Vec<u8>, u64)>,
}

impl PartialLine {
    /// Appends output. After a carriage return, the following text replaces the line.
    fn write(&mut self, bytes: &[u8]) {
        self.text.extend_from_slice(bytes);
        let Some(last) = self.text.iter().rposition(|byte| *byte != b'\r') else { return };
        if let Some(carriage_return) = self.text[..last].iter().rposition(|byte| *byte == b'\r') {
            self.text.drain(..=carriage_return);
            self.is_bar = true;
        }
        self.is_bar |= self.text.ends_with(b"\r");
    }

    /// Returns the text that a terminal would show.
    fn visible(&self) -> &[u8] {
        let end = self.text.iter().rposition(|byte| *byte != b'\r').map_or(0, |last| last + 1);
        &self.text[..end]
    }

    /// Whether the current state of a progress bar has already been printed.
    fn is_printed(&self) -> bool {
        self.printed.as_ref().is_some_and(|(shown, _)| shown == self.visible())
    }
}

/// How often a progress bar is printed on a terminal and elsewhere, in nanoseconds.
const PROGRESS_BAR_INTERVALS_NS: [u64; 2] = [1_000_000_000, 10_000_000_000];

/// Identifies an output stream: the replica, its generation, the source within it, and whether it
/// is stderr.
type Writer = (String, u32, String, bool);

/// An unfinished line is buffered up to this size.
const MAX_LINE_BYTES: usize = 1 << 20;

impl LogFormatter {
    /// Colours are used on a terminal, unless `NO_COLOR` is set.
    pub(crate) fn new(timestamps: bool, job: Option<String>) -> Self {
        let coloured = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none();
        let interval = PROGRESS_BAR_INTERVALS_NS[usize::from(!io::stdout().is_terminal())];
        Self { coloured, timestamps, job, name: None, partial_lines: BTreeMap::new(), interval }
    }

    /// Creates a formatter without colours.
    #[cfg(test)]
    fn plain(timestamps: bool, job: Option<String>) -> Self {
        Self { coloured: false, ..Self::new(timestamps, job) }
    }

    /// Starts each line with this name, for a job that has only one replica.
    pub(crate) fn with_name(self, name: String) -> Self {
        Self { name: Some(name), ..self }
    }

    /// Formats a log chunk. Lines that arrive in several parts are joined.
    pub(crate) fn format_chunk(&mut self, chunk: &api::LogChunk) -> Vec<u8> {
        let mut out = Vec::new();
        for line in &chunk.lines {
            let source = line.source.clone();
            let writer = (chunk.replica.clone(), chunk.generation, source, line.stderr);
            let mut pending = self.partial_lines.remove(&writer).unwrap_or_default();
            pending.write(&line.text);
            let is_complete = !line.partial || pending.text.len() >= MAX_LINE_BYTES;
            let is_due =
                pending.printed.as_ref().is_none_or(|(_, at)| line.time_ns >= at + self.interval);
            let has_changed = !pending.is_printed();
            if has_changed && (is_complete || pending.is_bar && is_due) {
                self.write_prefix(chunk, &line.source, line.time_ns, &mut out);
                out.extend_from_slice(pending.visible());
                // Break an overlong line, so that the output of two ranks never shares a line.
                out.extend_from_slice(if is_complete && line.partial { b"\\\n" } else { b"\n" });
                pending.printed = Some((pending.visible().to_vec(), line.time_ns));
            }
            if !is_complete {
                self.partial_lines.insert(writer, pending);
            }
        }
        if chunk.ended {
            self.flush_unfinished(chunk, &mut out);
        }
        out
    }

    /// Writes the unfinished lines of a log that has ended.
    fn flush_unfinished(&mut self, chunk: &api::LogChunk, out: &mut Vec<u8>) {
        let is_of_chunk =
            |writer: &Writer| writer.0 == chunk.replica && writer.1 == chunk.generation;
        let unfinished: Vec<Writer> =
            self.partial_lines.keys().filter(|writer| is_of_chunk(writer)).cloned().collect();
        for writer in unfinished {
            let pending = self.partial_lines.remove(&writer).unwrap_or_default();
            if !pending.is_printed() {
                self.write_prefix(chunk, &writer.2, 0, out);
                out.extend_from_slice(pending.visible());
                out.push(b'\n');
            }
        }
    }

    fn write_prefix(&self, chunk: &api::LogChunk, source: &str, time_ns: u64, out: &mut Vec<u8>) {
        let index = chunk.index.map(|index| format!("index-{index}"));
        let replica = index.as_deref().unwrap_or(&chunk.replica);
        let mut name = match (&self.name, &self.job) {
            (Some(name), _) => name.clone(),
            (None, Some(job)) => format!("{job}/{replica}"),
            (None, None) => replica.to_owned(),
        };
        if !source.is_empty() {
            name = format!("{name} {source}");
        }
        // Writing to a vector cannot fail.
        let _ = if self.coloured {
            let colour =
                COLOURS[replica.bytes().fold(0, |sum: usize, b| sum * 31 + usize::from(b))
                    % COLOURS.len()];
            write!(out, "\x1b[{colour}m[{name}]\x1b[0m ")
        } else {
            write!(out, "[{name}] ")
        };
        if self.timestamps && time_ns > 0 {
            let time = jiff::Timestamp::from_nanosecond(i128::from(time_ns));
            let _ = write!(out, "{} ", time.map(|time| time.to_string()).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_in_several_parts_is_one_line() {
        let mut formatter = LogFormatter::plain(false, None);
        let part = |text: &'static str, partial| api::LogLine {
            text: text.into(),
            partial,
            ..Default::default()
        };
        let mut chunk = |replica: &str, lines, ended| {
            let replica = replica.to_owned();
            formatter.format_chunk(&api::LogChunk {
                replica,
                generation: 1,
                lines,
                ended,
                index: None,
            })
        };
        assert_eq!(chunk("a", vec![part("one ", true)], false), b"");
        assert_eq!(chunk("b", vec![part("other", false)], false), b"[b] other\n");
        assert_eq!(chunk("a", vec![part("two", false)], false), b"[a] one two\n");
        assert_eq!(chunk("a", vec![part("open", true)], false), b"");
        assert_eq!(chunk("a", Vec::new(), true), b"[a] open\n");
        assert_eq!(chunk("a", Vec::new(), true), b"");
    }

    #[test]
    fn a_progress_bar_moves_before_its_line_ends() {
        let mut formatter = LogFormatter { interval: 5, ..LogFormatter::plain(false, None) };
        let mut write = |text: &'static str, time_ns, partial| {
            let line = api::LogLine { text: text.into(), time_ns, partial, ..Default::default() };
            let chunk =
                api::LogChunk { replica: "a".into(), lines: vec![line], ..Default::default() };
            String::from_utf8(formatter.format_chunk(&chunk)).unwrap()
        };
        assert_eq!(write("\r10%", 10, true), "[a] 10%\n");
        assert_eq!(write("\r20%", 12, true), "");
        assert_eq!(write("\r30%\r", 15, true), "[a] 30%\n");
        assert_eq!(write("40%\r", 16, true), "");
        assert_eq!(write("\r100%", 17, false), "[a] 100%\n", "it keeps its name");
        // Some programs write the carriage return after each state, instead of before it.
        assert_eq!(write("1/2\r", 20, true), "[a] 1/2\n");
        assert_eq!(write("2/2\r", 30, true), "[a] 2/2\n");
        assert_eq!(write("", 31, false), "", "its last state has been printed");
        assert_eq!(write("a\rb\r", 32, false), "[a] b\n");
    }

    #[test]
    fn every_line_carries_its_rank() {
        let mut formatter = LogFormatter::plain(false, None);
        let line = |text: &'static str| api::LogLine { text: text.into(), ..Default::default() };
        let chunk = api::LogChunk {
            replica: "worker-0".into(),
            lines: vec![line("a"), line("b")],
            ..Default::default()
        };
        assert_eq!(formatter.format_chunk(&chunk), b"[worker-0] a\n[worker-0] b\n");
    }

    #[test]
    fn times_and_jobs_are_shown_when_asked_for() {
        let mut formatter = LogFormatter::plain(true, Some("ddp".into()));
        let line = api::LogLine {
            text: "x".into(),
            time_ns: 1_700_000_000_000_000_000,
            ..Default::default()
        };
        let chunk =
            api::LogChunk { replica: "master-0".into(), lines: vec![line], ..Default::default() };
        let text = String::from_utf8(formatter.format_chunk(&chunk)).unwrap();
        assert_eq!(text, "[ddp/master-0] 2023-11-14T22:13:20Z x\n");
    }
}
