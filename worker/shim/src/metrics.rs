//! Parses a program's metrics from text, JSON, Prometheus responses and TensorFlow event files.

mod assignment;
mod events;
mod json;
mod last_lines;
mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::curves::Axis;
use muster_model::{Metric, MetricsFormat, MetricsSource, MetricsSpec, Sample, Timestamp};

use crate::curves::{Recorder, is_progress_bar};
pub(crate) use assignment::split_number;
pub(crate) use events::{EventFile, Scalar};
use last_lines::LastLines;
use text::Filters;
pub(crate) use text::{InvalidFilter, without_colours};

/// How much of a line is kept to explain a missing result.
const MAX_TELLING_BYTES: usize = 200;
/// The error of the three digits that tqdm shows, for a number from 1 to 10. It is a little more
/// than half a unit, because event files have single precision.
const BAR_ROUNDING: f64 = 0.005_01;

/// Where a value was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// A name that only ends in the metric's, such as `val/loss` for `loss`.
    Suffix,
    /// A call of `muster.step`.
    Step,
    /// The metric's own name, in the source that the specification names.
    Exact,
}

/// The values of a metric all come from the greatest reporter that has any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Reporter {
    /// A rank that only prints a similar name must not hide one that reports the metric.
    has_whole_name: bool,
    local_rank: Reverse<u32>,
    origin: Origin,
}

impl Reporter {
    fn new(origin: Origin, local_rank: u32) -> Self {
        Self { has_whole_name: origin != Origin::Suffix, local_rank: Reverse(local_rank), origin }
    }
}

/// A curve as a metric.
#[derive(Debug)]
struct Followed {
    version: (u16, u64),
    /// See [`Recorder::is_exact`].
    is_exact: bool,
    metric: Metric,
}

impl Followed {
    /// Whether the curve has the exact form of a value in a progress bar. It may instead be logged
    /// only now and then, or be another quantity. The bar may lag behind it by one value.
    fn has_exact_form_of(&self, shown: &Sample) -> bool {
        let Ok(shown) = shown.value.parse::<f64>() else { return false };
        let tolerance = BAR_ROUNDING * 10_f64.powf(shown.abs().log10().floor());
        let recent = self.metric.curve.iter().rev().take(2);
        let mut values = recent.filter_map(|sample| sample.value.parse::<f64>().ok());
        self.is_exact && values.any(|value| (value - shown).abs() <= tolerance)
    }
}

/// The metrics collected so far.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// The wanted names, in the order of the specification.
    names: Vec<String>,
    by_name: BTreeMap<String, (Reporter, Metric)>,
    /// The names whose last value is from a progress bar, which rounds it.
    rounded: BTreeSet<String>,
    /// The curves with wanted names, if [`Self::follow`] is called.
    followed: BTreeMap<String, Followed>,
    filters: Filters,
    /// The end of the output of a pipeline step, which is kept instead of being parsed for metrics.
    last_lines: Option<LastLines>,
    /// The start of the last line that is not blank.
    last_line: Vec<u8>,
    /// The part of the last line that mentions the first metric, while that has no value.
    near_miss: Vec<u8>,
    changed: bool,
}

impl Metrics {
    /// # Errors
    /// Fails if a filter is not a valid regular expression.
    pub(crate) fn new(spec: &MetricsSpec) -> Result<Self, InvalidFilter> {
        let filters = match &spec.source {
            MetricsSource::Output { filters }
            | MetricsSource::File { format: MetricsFormat::Text { filters }, .. } => &filters[..],
            _ => &[],
        };
        let filters = Filters::new(filters)?;
        let last_lines =
            matches!(spec.source, MetricsSource::Files { .. }).then(LastLines::default);
        Ok(Self {
            names: spec.names.clone(),
            by_name: BTreeMap::new(),
            rounded: BTreeSet::new(),
            followed: BTreeMap::new(),
            filters,
            last_lines,
            last_line: Vec::new(),
            near_miss: Vec::new(),
            changed: false,
        })
    }

    /// Records a value, if the specification lists the metric.
    pub(crate) fn push(&mut self, name: &str, at: Timestamp, value: &str) {
        self.record(Reporter::new(Origin::Exact, 0), name, at, value);
    }

    /// Records the values of a call of `muster.step`.
    pub(crate) fn step(&mut self, at: Timestamp, values: &BTreeMap<String, String>) {
        for (name, value) in values.iter() {
            self.record(Reporter::new(Origin::Step, 0), name, at, value);
        }
    }

    /// Returns whether the value is now the metric's last.
    fn record(&mut self, reporter: Reporter, name: &str, at: Timestamp, value: &str) -> bool {
        if !self.names.iter().any(|wanted| wanted == name) {
            return false;
        }
        match self.by_name.get_mut(name) {
            Some((known, _)) if *known > reporter => return false,
            Some((known, metric)) if *known == reporter => metric.push(at, value.to_owned()),
            _ => {
                let metric = Metric::new(name.to_owned(), at, value.to_owned());
                self.by_name.insert(name.to_owned(), (reporter, metric));
            }
        }
        self.rounded.remove(name);
        self.changed = true;
        true
    }

    /// Lets the job's curves stand in for metrics that are not found otherwise, or only rounded.
    /// They are copied only if a report `is_due`.
    pub(crate) fn follow(&mut self, curves: &Recorder, is_due: bool) {
        for name in &self.names {
            let Some(version) = curves.version(name) else { continue };
            if self.followed.get(name).is_some_and(|known| known.version == version) {
                continue;
            }
            self.changed = true;
            if is_due && let Some(metric) = curves.metric(name) {
                let is_exact = curves.is_exact(name);
                self.followed.insert(name.clone(), Followed { version, is_exact, metric });
            }
        }
    }

    /// Forgets the values that were read from the source.
    pub(crate) fn clear(&mut self) {
        self.by_name.retain(|_, (reporter, _)| reporter.origin == Origin::Step);
        self.changed = true;
    }

    /// Parses a line of text that was read at `at`. A timestamp at the start of the line takes
    /// precedence.
    pub(crate) fn line(&mut self, at: Timestamp, line: &[u8]) {
        self.line_of_rank(0, at, line);
    }

    /// Like [`Self::line`], for the output of one of the replica's processes.
    pub(crate) fn line_of_rank(&mut self, local_rank: u32, at: Timestamp, line: &[u8]) {
        if let Some(last_lines) = &mut self.last_lines {
            return last_lines.push(line);
        }
        let line = &*text::without_colours(line);
        if !line.trim_ascii().is_empty() {
            line[..line.len().min(MAX_TELLING_BYTES)].clone_into(&mut self.last_line);
        }
        self.note_near_miss(line);
        // Most lines have no metrics.
        if !self.names.iter().any(|name| text::contains(line, name.as_bytes())) {
            return;
        }
        let at = text::time_of(line).unwrap_or(at);
        for found in self.filters.find(line, &self.names) {
            let reporter = Reporter::new(found.origin, local_rank);
            if self.record(reporter, &found.name, at, &found.value) && is_progress_bar(line) {
                self.rounded.insert(found.name.to_string());
            }
        }
    }

    fn missing_objective(&self) -> Option<&String> {
        let is_found = |name| self.by_name.contains_key(name) || self.followed.contains_key(name);
        self.names.first().filter(|name| !name.is_empty() && !is_found(*name))
    }

    fn note_near_miss(&mut self, line: &[u8]) {
        let Some(name) = self.missing_objective() else { return };
        let is_name = |part: &[u8]| part.eq_ignore_ascii_case(name.as_bytes());
        if let Some(at) = line.windows(name.len()).position(is_name) {
            let part = &line[at.saturating_sub(MAX_TELLING_BYTES / 2)..];
            part[..part.len().min(MAX_TELLING_BYTES)].clone_into(&mut self.near_miss);
        }
    }

    /// Returns the line that best explains a trial without a result: the last one if the program
    /// has failed, and otherwise the last one that mentions the objective.
    pub(crate) fn telling_line(&self, has_failed: bool) -> Option<String> {
        let line = if has_failed {
            &self.last_line
        } else {
            self.missing_objective().map(|_| &self.near_miss)?
        };
        let line = String::from_utf8_lossy(line).replace(char::is_control, " ");
        Some(line.trim().to_owned()).filter(|line| !line.is_empty())
    }

    /// Parses a line with a JSON object.
    pub(crate) fn json_line(&mut self, at: Timestamp, line: &[u8]) {
        self.note_near_miss(line);
        let Some(object) = json::object(line) else { return };
        let at = object.get("timestamp").and_then(text::time_in_json).unwrap_or(at);
        for name in self.names.clone() {
            match object.get(&name) {
                Some(serde_json::Value::String(value)) => self.push(&name, at, value),
                Some(value @ serde_json::Value::Number(_)) => {
                    self.push(&name, at, &value.to_string());
                }
                _ => {}
            }
        }
    }

    /// Parses a response in the Prometheus text format.
    pub(crate) fn prometheus(&mut self, at: Timestamp, response: &str) {
        for line in response.lines().filter(|line| !line.starts_with('#')) {
            let end = line.find(['{', ' ', '\t']).unwrap_or(line.len());
            let (name, rest) = line.split_at(end);
            // Skip the labels, whose quoted values may contain braces.
            let rest = rest.rfind('}').map_or(rest, |end| &rest[end + 1..]);
            if let Some(value) = rest.split_whitespace().next() {
                self.push(name, at, value);
            }
        }
    }

    /// Records a value from an event file in `folder`, which has no trailing slash.
    pub(crate) fn scalar(&mut self, folder: &str, scalar: &Scalar) {
        if let Some(name) = events::name_of(&self.names, folder, &scalar.tag) {
            self.push(&name, scalar.at, &scalar.value.to_string());
        }
    }

    /// Returns the last lines of the output of a pipeline step.
    pub(crate) fn last_lines(&self) -> String {
        self.last_lines.as_ref().map(LastLines::text).unwrap_or_default()
    }

    /// Whether values have arrived since the last [`Self::take_changed`].
    pub(crate) fn has_changed(&self) -> bool {
        self.changed
    }

    /// Returns all metrics if any has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> Option<Vec<Metric>> {
        std::mem::take(&mut self.changed).then(|| self.all())
    }

    /// Returns all metrics in the order of the specification.
    pub(crate) fn all(&self) -> Vec<Metric> {
        let metric = |(index, name): (usize, &String)| {
            let followed = self.followed.get(name);
            let curve = followed.map(|followed| &followed.metric);
            let is_replaced = |metric: &Metric| {
                self.rounded.contains(name)
                    && followed.is_some_and(|curve| curve.has_exact_form_of(&metric.latest))
            };
            let found = self.by_name.get(name).map(|(_, metric)| metric);
            let found = found.filter(|metric| !is_replaced(metric));
            let metric = found.or(curve)?;
            // Only the objective is compared between trials. A single value without a step may be
            // a final result, which the first point of a running trial's curve need not beat.
            let is_single = found.is_some_and(|metric| metric.latest.number == 1);
            let steps = curve
                .and_then(|curve| curve.steps.clone())
                .filter(|steps| index == 0 && !(is_single && steps.axis == Axis::Report));
            Some(Metric { steps, ..metric.clone() })
        };
        self.names.iter().enumerate().filter_map(metric).collect()
    }
}

#[cfg(test)]
mod tests;
