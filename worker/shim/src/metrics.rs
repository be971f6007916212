//! Parses a program's metrics from text, JSON, Prometheus responses and TensorFlow event files.

mod events;
mod last_lines;
mod text;

use std::collections::BTreeMap;

use muster_model::{Metric, MetricsFormat, MetricsSource, MetricsSpec, Timestamp};

use last_lines::LastLines;
use text::Filters;
pub(crate) use text::InvalidFilter;

/// The metrics collected so far.
#[derive(Debug)]
pub(crate) struct Metrics {
    /// The wanted names, in the order of the specification.
    names: Vec<String>,
    by_name: BTreeMap<String, Metric>,
    filters: Filters,
    /// The end of the output of a pipeline step, which is kept instead of being parsed for metrics.
    last_lines: Option<LastLines>,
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
            filters,
            last_lines,
            changed: false,
        })
    }

    /// Records a value, if the specification lists the metric.
    pub(crate) fn push(&mut self, name: &str, at: Timestamp, value: &str) {
        if !self.names.iter().any(|wanted| wanted == name) {
            return;
        }
        self.changed = true;
        match self.by_name.get_mut(name) {
            Some(metric) => metric.push(at, value.to_owned()),
            None => {
                let metric = Metric::new(name.to_owned(), at, value.to_owned());
                self.by_name.insert(name.to_owned(), metric);
            }
        }
    }

    /// Parses a line of text that was read at `at`. A timestamp at the start of the line takes
    /// precedence.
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

    /// Parses a line with a JSON object.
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

    /// Parses the complete records of a TensorFlow event file and returns the number of bytes
    /// consumed. `folder` is the file's directory, without a trailing slash.
    pub(crate) fn events(&mut self, folder: &str, bytes: &[u8]) -> usize {
        let (scalars, read) = events::read(bytes);
        for scalar in scalars {
            if let Some(name) = events::name_of(&self.names, folder, &scalar.tag) {
                self.push(&name, scalar.at, &scalar.value.to_string());
            }
        }
        read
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
        self.names.iter().filter_map(|name| self.by_name.get(name)).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
