//! Finds the values in a line of output. Unlike a trial, a job names no metrics, so only what is
//! clearly a name and a number counts.

#[cfg(test)]
mod tests;
mod words;

use muster_model::curves::{Axis, vocabulary};
use muster_model::names_a_secret;

use self::words::{Number, Separator, Word};

/// How clearly a program has marked a number as a value. The clearest is the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Notation {
    /// `loss: 0.5` or `loss 0.5`, as ordinary messages are written too.
    Informal,
    /// `loss=0.5`, or any source other than the output.
    Explicit,
    /// Taken from the logging of a framework, before that prints it.
    Logged,
}

/// A value in a line of output.
#[derive(Debug, Clone, Copy)]
pub(super) struct Printed<'l> {
    pub(super) name: &'l str,
    /// A word such as `val` that applies to the value and is not in its name. `None` in training.
    pub(super) evaluation: Option<&'static str>,
    pub(super) notation: Notation,
    pub(super) position: Option<(Axis, u64)>,
    pub(super) value: f64,
    /// The second number of `loss: 0.5 (0.4)`.
    pub(super) in_parentheses: Option<f64>,
}

/// A word with a number after it.
struct Pair<'l> {
    word: Word<'l>,
    number: Number,
    evaluation: Option<&'static str>,
}

/// Passes each value of a line without colours to `found`.
pub(super) fn parse(line: &str, mut found: impl FnMut(Printed<'_>)) {
    let mut pairs = pairs(line);
    let assigned_position = take_position(&mut pairs, Notation::Explicit);
    let position = match (assigned_position, take_position(&mut pairs, Notation::Informal)) {
        (Some((Axis::Epoch, _)), step @ Some((Axis::Step, _))) => step,
        (assigned, informal) => assigned.or(informal),
    };
    let is_metric = |pair: &Pair<'_>| pair.is_informal_metric(position.is_some());
    let has_metric = pairs.iter().any(is_metric);

    for pair in &pairs {
        let notation = pair.notation();
        let name = match notation {
            Notation::Explicit => Some(pair.word.with_qualifier()),
            _ if is_metric(pair) || (has_metric && pair.may_join_metric()) => pair.word.phrase(),
            _ => None,
        };
        let Some(name) = name else { continue };
        let evaluation = match pair.evaluation {
            Some(_) if vocabulary::has_qualifier(name) || vocabulary::is_position(name) => None,
            evaluation => evaluation,
        };
        let Number { value, in_parentheses, .. } = pair.number;
        found(Printed { name, evaluation, notation, position, value, in_parentheses });
    }
}

fn pairs(line: &str) -> Vec<Pair<'_>> {
    let mut pairs: Vec<Pair<'_>> = Vec::new();
    let mut evaluation = None;
    let mut has_qualifier = false;
    let mut is_in_warning = false;
    let mut previous = "";
    for word in outside_backticks(line).flat_map(words::of) {
        let number = word.number();
        let is_assigned = number.is_some_and(|number| number.separator == Separator::Equals);
        if !is_assigned && vocabulary::is_qualifier(word.text()) {
            evaluation = vocabulary::evaluation(word.text());
            // The fields of a record have no order, so `split=val` also covers those before it.
            if !has_qualifier && vocabulary::names_a_split(previous) {
                for pair in &mut pairs {
                    pair.evaluation = evaluation;
                }
            }
            has_qualifier = true;
        }
        // `Error: 0.3` is a measurement.
        is_in_warning |= number.is_none_or(|number| number.is_integer)
            && vocabulary::begins_a_warning(word.text());
        previous = word.text();

        if let Some(number) = number
            && (is_assigned || !is_in_warning)
            && !looks_like_secret(word.text(), number)
        {
            pairs.push(Pair { word, number, evaluation });
        }
    }
    pairs
}

/// Returns the parts of a line around quoted code, whose numbers are settings.
fn outside_backticks(line: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(line);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        if let Some((before, code)) = text.split_once('`')
            && let Some((_, after)) = code.split_once('`')
        {
            rest = Some(after);
            return Some(before);
        }
        Some(text)
    })
}

impl Pair<'_> {
    fn notation(&self) -> Notation {
        match self.number.separator {
            Separator::Equals => Notation::Explicit,
            Separator::Colon | Separator::Blank => Notation::Informal,
        }
    }

    fn is_informal_metric(&self, has_position: bool) -> bool {
        let is_clear = match self.number.separator {
            Separator::Equals => false,
            Separator::Colon => true,
            Separator::Blank => has_position || !self.number.is_integer,
        };
        is_clear && !self.number.is_progress && vocabulary::is_metric(self.word.text())
    }

    /// Whether it counts beside a metric, as `lr: 0.01` does. Integers are mostly ids and sizes.
    fn may_join_metric(&self) -> bool {
        let Number { separator, is_integer, is_progress, .. } = self.number;
        separator == Separator::Colon && !is_integer && !is_progress
    }

    fn is_count(&self) -> bool {
        let Number { value, is_integer, is_percentage, .. } = self.number;
        // Transformers prints fractions of epochs, of which only some are whole, as `2.0`.
        let may_count = is_integer || self.notation() == Notation::Explicit;
        may_count && !is_percentage && value >= 0.0 && value.fract() == 0.0
    }
}

/// A summary is replicated, and outlives the log. Ratios and fractions are still values.
fn looks_like_secret(name: &str, number: Number) -> bool {
    let is_ratio = || name.split(['_', '-', '.', '/']).any(|word| word.eq_ignore_ascii_case("per"));
    number.is_long_integer && names_a_secret(name) && !is_ratio()
}

/// Removes the pair that says which step or epoch the line is about.
fn take_position(pairs: &mut Vec<Pair<'_>>, notation: Notation) -> Option<(Axis, u64)> {
    let counts =
        pairs.iter().enumerate().filter(|(_, pair)| pair.notation() == notation && pair.is_count());
    let positions =
        counts.filter_map(|(index, pair)| Some((vocabulary::position(pair.word.text())?, index)));
    let ((_, axis), index) = positions.min_by_key(|((precedence, _), _)| *precedence)?;
    Some((axis, pairs.remove(index).number.value as u64))
}
