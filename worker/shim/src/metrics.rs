//! The metrics of a program: found in what it writes, whichever form that has.

mod events;
mod last_lines;
mod text;

use std::collections::BTreeMap;

use muster_model::{Metric, MetricsFormat, MetricsSource, MetricsSpec, Timestamp};

use last_lines::LastLines;
use text::Filters;
pub(crate) use text::InvalidFilter;

/// All that was measured so far.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// The wanted names, in the order of the specification.
    names: Vec<String>,
    known: BTreeMap<String, Metric>,
    filters: Filters,
    /// In place of metrics, if they are not in the output.
    last_lines: Option<LastLines>,
    changed: bool,
}

impl Metrics {
    /// Nothing yet.
    ///
    /// # Errors
    /// Which regular expression cannot be read, and why.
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
            known: BTreeMap::new(),
            filters,
            last_lines,
            changed: false,
        })
    }

    /// Takes one value, if the metric is wanted.
    pub(crate) fn push(&mut self, name: &str, at: Timestamp, value: &str) {
        if !self.names.iter().any(|wanted| wanted == name) {
            return;
        }
        self.changed = true;
        match self.known.get_mut(name) {
            Some(metric) => metric.push(at, value.to_owned()),
            None => {
                let metric = Metric::new(name.to_owned(), at, value.to_owned());
                self.known.insert(name.to_owned(), metric);
            }
        }
    }

    /// Takes a line of text that was read at a time. One that begins with a time of its own has that.
    pub(crate) fn line(&mut self, at: Timestamp, line: &[u8]) {
        if let Some(last_lines) = &mut self.last_lines {
            return last_lines.push(line);
        }
        // Most lines have no metrics.
        if !self.names.iter().any(|name| text::contains(line, name.as_bytes())) {
            return;
        }
        let at = text::time_of(line).unwrap_or(at);
        for found in self.filters.find(line, &self.names) {
            self.push(&found.name, at, &found.value);
        }
    }

    /// Takes a line with a JSON object.
    pub(crate) fn json_line(&mut self, at: Timestamp, line: &[u8]) {
        let Ok(serde_json::Value::Object(object)) = serde_json::from_slice(line) else { return };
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

    /// Takes what a program answers in Prometheus' text format.
    pub(crate) fn prometheus(&mut self, at: Timestamp, answer: &str) {
        for line in answer.lines().filter(|line| !line.starts_with('#')) {
            let end = line.find(['{', ' ', '\t']).unwrap_or(line.len());
            let (name, rest) = line.split_at(end);
            // Behind the labels, whose values may contain braces in quotes.
            let rest = rest.rfind('}').map_or(rest, |end| &rest[end + 1..]);
            if let Some(value) = rest.split_whitespace().next() {
                self.push(name, at, value);
            }
        }
    }

    /// Takes the records of an event file of TensorFlow that are whole, and says how many bytes they have. `folder` is where the
    /// file lies, without a slash at its end.
    pub(crate) fn events(&mut self, folder: &str, bytes: &[u8]) -> usize {
        let (scalars, read) = events::read(bytes);
        for scalar in scalars {
            if let Some(name) = events::name_of(&self.names, folder, &scalar.tag) {
                self.push(&name, scalar.at, &scalar.value.to_string());
            }
        }
        read
    }

    /// The last lines of the output, where it has no metrics.
    pub(crate) fn last_lines(&self) -> String {
        self.last_lines.as_ref().map(LastLines::text).unwrap_or_default()
    }

    /// Whether something has come since it was taken last.
    pub(crate) fn has_changed(&self) -> bool {
        self.changed
    }

    /// Everything, if something has come since the last time.
    pub(crate) fn take_changed(&mut self) -> Option<Vec<Metric>> {
        std::mem::take(&mut self.changed).then(|| self.all())
    }

    /// Everything, in the order of the specification.
    pub(crate) fn all(&self) -> Vec<Metric> {
        self.names.iter().filter_map(|name| self.known.get(name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
