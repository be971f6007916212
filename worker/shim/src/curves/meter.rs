//! Evaluations that print their progress as `Test: [4/9]  Acc@1: 50.0 (72.5)`.
//!
//! The first number is that of one batch, and the second the mean so far. Only the last mean is a
//! result, so an evaluation gives one point.

use muster_model::Timestamp;
use muster_model::curves::vocabulary;

use super::bar::Shown;
use super::printed::{self, Printed};

/// One line of such an evaluation.
pub(super) struct Reading {
    batch: u64,
    total: u64,
    values: Vec<Shown>,
}

impl Reading {
    /// Without a count of batches, a number in parentheses may as well be a deviation.
    pub(super) fn of(at: Timestamp, line: &str) -> Option<Self> {
        let (label, batch, total) = count_in(line)?;
        if !line.contains(" (") {
            return None;
        }
        // The moving average of the weights is another model.
        let is_of_average = label.split(|it: char| !it.is_alphabetic()).any(|word| word == "EMA");
        let mut values = Vec::new();
        let mut has_mean = false;
        printed::parse(line, |printed| {
            let is_evaluation =
                printed.evaluation.is_some() || vocabulary::names_an_evaluation(printed.name);
            let mean = if is_evaluation { printed.in_parentheses } else { None };
            has_mean |= mean.is_some();
            let name = format!("{}{}", if is_of_average { "EMA " } else { "" }, printed.name);
            let value = mean.unwrap_or(printed.value);
            values.push(Shown::new(at, Printed { name: &name, value, ..printed }));
        });
        has_mean.then_some(Self { batch, total, values })
    }
}

/// Returns the text before the last count such as `[ 4/9]`, and its two numbers.
fn count_in(line: &str) -> Option<(&str, u64, u64)> {
    line.rmatch_indices('[').find_map(|(start, _)| {
        let (batch, total) = line[start + 1..].split_once(']')?.0.split_once('/')?;
        Some((&line[..start], batch.trim().parse().ok()?, total.trim().parse().ok()?))
    })
}

/// Holds the latest line of an evaluation, because a program may not print its last batch.
#[derive(Debug, Default)]
pub(super) struct Meter {
    batch: u64,
    values: Vec<Shown>,
}

impl Meter {
    /// Returns the results of the evaluations that have ended with this line, or before it.
    pub(super) fn read(&mut self, reading: Reading) -> Vec<Shown> {
        let mut ended = if reading.batch < self.batch { self.take() } else { Vec::new() };
        *self = Self { batch: reading.batch, values: reading.values };
        if reading.batch >= reading.total {
            ended.append(&mut self.values);
        }
        ended
    }

    pub(super) fn take(&mut self) -> Vec<Shown> {
        std::mem::take(&mut self.values)
    }
}
