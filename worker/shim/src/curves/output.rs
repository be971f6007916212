//! Adds the values in the output of a program to their curves.

use std::borrow::Cow;

use muster_model::Timestamp;
use muster_model::curves::vocabulary;

use super::bar::{Drawing, Shown};
use super::diagnostics::Diagnostics;
use super::meter::Reading;
use super::printed::{self, Notation, Printed};
use super::{Measurement, Recorder, Source, Track, keywords, logged_name};
use crate::collector::Lines;
use crate::metrics::without_colours;

impl Recorder {
    /// Records the values in the next chunk of a stream.
    pub(crate) fn read(&mut self, at: Timestamp, lines: &mut Lines, chunk: &[u8]) {
        let is_line_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
        // The first line may have begun in an earlier chunk.
        let first_length = chunk.iter().position(is_line_end).map_or(chunk.len(), |end| end + 1);
        let (first, mut rest) = chunk.split_at(first_length);
        lines.push(first, |line| self.line(at, line));

        // Searching is much faster than parsing.
        if matches!(self.diagnostics, Diagnostics::Outside)
            && !keywords::occur_in(rest)
            && let Some(end) = rest.iter().rposition(is_line_end)
        {
            rest = &rest[end + 1..];
        }
        lines.push(rest, |line| self.line(at, line));
    }

    /// Records the values in a line of output.
    pub(crate) fn line(&mut self, at: Timestamp, line: &[u8]) {
        if self.diagnostics.includes(line) || !keywords::occur_in(line) {
            return;
        }
        let line = without_colours(line);
        let line =
            std::str::from_utf8(&line).map_or_else(|_| String::from_utf8_lossy(&line), Cow::from);

        if let Some(drawing) = Drawing::of(&line) {
            let mut values = Vec::new();
            printed::parse(&line, |printed| values.push(Shown::new(at, printed)));
            for shown in self.bar.draw(drawing, values) {
                self.record_printed(shown.at, shown.printed());
            }
            return;
        }

        self.bar.note_line(&line);
        if let Some(reading) = Reading::of(at, &line) {
            let mut ended = self.bar.take();
            ended.extend(self.meter.read(reading));
            for shown in ended {
                self.record_printed(shown.at, shown.printed());
            }
            return;
        }

        printed::parse(&line, |printed| {
            self.record_held();
            if printed.notation == Notation::Explicit && printed.evaluation.is_none() {
                self.record_assigned(at, printed);
            } else {
                self.record_printed(at, printed);
            }
        });
    }

    /// A program that prints `accuracy=0.9` after a test does not mean the `accuracy` that its
    /// framework has logged in the training, so it takes the name unless it repeats that value.
    fn record_assigned(&mut self, at: Timestamp, printed: Printed<'_>) {
        let name = printed.name;
        let logged = self.tracks.get(name).filter(|track| track.notation == Notation::Logged);
        if logged.is_some_and(|track| !track.ends_with(printed.value)) {
            self.rename(name, logged_name(name));
        }
        self.record_printed(at, printed);
        if let Some(track) = self.tracks.get_mut(name) {
            track.is_assigned =
                (track.source, track.notation) == (Source::Output, Notation::Explicit);
        }
    }

    /// Records the end of a stream, which may lack a newline.
    pub(crate) fn last_line(&mut self, at: Timestamp, line: &[u8]) {
        self.line(at, line);
        self.record_held();
    }

    /// Records the values of a bar or an evaluation, which a later line could have replaced.
    fn record_held(&mut self) {
        for shown in self.bar.take().into_iter().chain(self.meter.take()) {
            self.record_printed(shown.at, shown.printed());
        }
    }

    /// A curve has the name that the program prints, because users ask for it by that name. It gets
    /// a word such as `val` only if it would otherwise be mixed with another.
    fn record_printed(&mut self, at: Timestamp, printed: Printed<'_>) {
        let Printed { name, evaluation, notation, position, value, .. } = printed;
        let measurement = Measurement { source: Source::Output, position, at, value };

        if let Some(track) = self.tracks.get(name)
            && track.evaluation != evaluation
        {
            // The plain name goes to the clearer notation, and otherwise to the training.
            if (notation, evaluation.is_none()) <= (track.notation, track.evaluation.is_none()) {
                self.record_as(&qualified(name, evaluation), measurement, notation, None);
                return;
            }
            self.rename(name, qualified(name, track.evaluation));
        }
        self.record_as(name, measurement, notation, evaluation);
    }

    /// Finds a curve by its name, or as the program spells it: `Test  RMSE` has the name `RMSE`, or
    /// `test RMSE` if that is taken.
    pub(super) fn find(&self, name: &str) -> Option<&Track> {
        self.tracks.get(name).or_else(|| {
            let (word, rest) = name.split_once(' ')?;
            let evaluation = Some(vocabulary::evaluation(word)?);
            let rest = rest.trim_start();
            let plain = self.tracks.get(rest).filter(|track| track.evaluation == evaluation);
            self.tracks.get(&qualified(rest, evaluation)).or(plain)
        })
    }

    fn rename(&mut self, name: &str, qualified: String) {
        if !self.tracks.contains_key(&qualified)
            && let Some(mut track) = self.tracks.remove(name)
        {
            track.evaluation = None;
            self.tracks.insert(qualified, track);
            self.has_layout_changed = true;
        }
    }
}

fn qualified(name: &str, evaluation: Option<&str>) -> String {
    format!("{} {name}", evaluation.unwrap_or("train"))
}
