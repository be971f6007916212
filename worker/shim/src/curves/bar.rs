//! Progress bars, which show the same values many times. Each count gives one point.
//!
//! The counts are no axis: they start again in each epoch and often after a restart, where they
//! would replace the earlier points.

use muster_model::Timestamp;
use muster_model::curves::{Axis, vocabulary};

use super::printed::{Notation, Printed};

/// One drawing of a bar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Drawing {
    count: u64,
    total: Option<u64>,
    is_of_keras: bool,
}

impl Drawing {
    /// Reads tqdm's `50%|## | 5/10 [` and `5it [`, and Keras's `5/10 ━━` and `5/10 [==`.
    pub(super) fn of(line: &str) -> Option<Self> {
        // Without a total, Lightning draws `Epoch 0: |  | 5/? [`.
        if let Some((_, bar)) = line.split_once("%|").or_else(|| line.split_once(": |")) {
            let (counts, _) = bar.split_once("| ")?.1.split_once(" [")?;
            let (count, total) = counts.split_once('/')?;
            return Some(Self { count: count.parse().ok()?, total: total.parse().ok(), ..TQDM });
        }
        if let Some((before, _)) = line.split_once("it [") {
            return Some(Self { count: before.rsplit(' ').next()?.parse().ok()?, ..TQDM });
        }

        let (counts, rest) = line.trim_start().split_once(' ')?;
        let (count, total) = counts.split_once('/')?;
        let is_bar =
            total == "Unknown" || ["━", "[=", "[>", "[."].iter().any(|it| rest.starts_with(it));
        let count = count.parse().ok()?;
        is_bar.then(|| Self { count, total: total.parse().ok(), is_of_keras: true })
    }
}

/// Whether a line of output is a drawing of a bar.
pub(crate) fn is_progress_bar(line: &[u8]) -> bool {
    Drawing::of(&String::from_utf8_lossy(line)).is_some()
}

const TQDM: Drawing = Drawing { count: 0, total: None, is_of_keras: false };

/// A value in a bar.
#[derive(Debug, Clone)]
pub(super) struct Shown {
    name: String,
    evaluation: Option<&'static str>,
    notation: Notation,
    position: Option<(Axis, u64)>,
    value: f64,
    pub(super) at: Timestamp,
    is_recorded: bool,
}

impl Shown {
    pub(super) fn new(at: Timestamp, printed: Printed<'_>) -> Self {
        let Printed { name, evaluation, notation, position, value, .. } = printed;
        let name = name.to_owned();
        Self { name, evaluation, notation, position, value, at, is_recorded: false }
    }

    pub(super) fn printed(&self) -> Printed<'_> {
        let Self { evaluation, notation, position, value, .. } = *self;
        Printed { name: &self.name, evaluation, notation, position, value, in_parentheses: None }
    }

    fn repeats(&self, earlier: &Self) -> bool {
        self.name == earlier.name && self.value.to_bits() == earlier.value.to_bits()
    }
}

/// How far Keras is, whose `evaluate` prints the names of the training.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum KerasPhase {
    #[default]
    Unknown,
    EpochAnnounced,
    Training,
    Evaluating,
}

/// The last bar that has shown values.
#[derive(Debug, Default)]
pub(super) struct Bar {
    drawing: Option<Drawing>,
    shown: Vec<Shown>,
    phase: KerasPhase,
}

impl Bar {
    /// Takes a drawing with its values. Returns those of the previous count, if that is over.
    pub(super) fn draw(&mut self, drawing: Drawing, mut values: Vec<Shown>) -> Vec<Shown> {
        if values.is_empty() && self.drawing.is_none_or(|last| last.total != drawing.total) {
            return Vec::new();
        }

        let last = self.drawing.replace(drawing);
        if drawing.is_of_keras {
            let begins_pass = last.is_none_or(|last| {
                drawing.count < last.count || last.total.is_some() && drawing.total != last.total
            });
            self.phase = match self.phase {
                KerasPhase::EpochAnnounced => KerasPhase::Training,
                KerasPhase::Training if begins_pass => KerasPhase::Evaluating,
                phase => phase,
            };
        }

        let is_redrawn = last == Some(drawing);
        let finished = if is_redrawn { Vec::new() } else { self.take() };
        for value in &mut values {
            if let Some(earlier) = self.shown.iter().find(|earlier| value.repeats(earlier)) {
                // Lightning shows the result of a validation throughout the next epoch.
                let is_stale = vocabulary::names_an_evaluation(&value.name);
                value.is_recorded = earlier.is_recorded && (is_redrawn || is_stale);
            }
            if drawing.is_of_keras && self.phase == KerasPhase::Evaluating {
                value.evaluation = Some("test");
            }
        }

        // Lightning and tqdm may draw a count again without its values.
        self.shown.retain(|old| is_redrawn && values.iter().all(|new| new.name != old.name));
        self.shown.append(&mut values);
        finished
    }

    /// Notes a line such as Keras's `Epoch 3/10`, after which the same count is a new one.
    pub(super) fn note_line(&mut self, line: &str) {
        let counts = line.strip_prefix("Epoch ").and_then(|rest| rest.trim_end().split_once('/'));
        if counts.is_some_and(|(_, total)| total.parse::<u64>().is_ok()) {
            self.phase = KerasPhase::EpochAnnounced;
            self.drawing = None;
        }
    }

    /// Returns the values that are not recorded yet.
    pub(super) fn take(&mut self) -> Vec<Shown> {
        let mut new = Vec::new();
        for value in self.shown.iter_mut().filter(|value| !value.is_recorded) {
            value.is_recorded = true;
            new.push(value.clone());
        }
        new
    }
}
