//! Metrics in lines of text.

use std::borrow::Cow;

use muster_model::Timestamp;
use regex::bytes::{Regex, RegexBuilder};

use super::{Origin, assignment};

const ESCAPE: u8 = 0x1b;
/// The size limit of a compiled regular expression.
const MAX_REGEX_BYTES: usize = 1 << 20;

/// A filter that does not compile as a regular expression.
#[derive(Debug, thiserror::Error)]
#[error("{filter}: {source}")]
pub(crate) struct InvalidFilter {
    filter: String,
    source: regex::Error,
}

/// Regular expressions, each with a group for the name and one for the value. Without any,
/// `name=value` is matched.
#[derive(Debug)]
pub(super) struct Filters(Vec<Regex>);

/// A value in a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) name: String,
    pub(super) value: String,
    pub(super) origin: Origin,
}

impl Filters {
    pub(super) fn new(filters: &[String]) -> Result<Self, InvalidFilter> {
        let compile = |text: &String| {
            let mut builder = RegexBuilder::new(text);
            builder.unicode(false).size_limit(MAX_REGEX_BYTES);
            builder.build().map_err(|source| InvalidFilter { filter: text.clone(), source })
        };
        filters.iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    pub(super) fn find(&self, line: &[u8], wanted: &[String]) -> Vec<Sample> {
        if self.0.is_empty() {
            return assignment::find(&String::from_utf8_lossy(line), wanted);
        }
        let text = |group: Option<regex::bytes::Match<'_>>| {
            let group = group.map(|group| String::from_utf8_lossy(group.as_bytes()));
            group.map(|group| group.trim().to_owned()).filter(|group| !group.is_empty())
        };
        let matches = self.0.iter().flat_map(|filter| filter.captures_iter(line));
        let samples = matches.filter_map(|found| {
            let name = text(found.get(1))?;
            let value = text(found.get(2))?;
            Some(Sample { name, value, origin: Origin::Exact })
        });
        samples.collect()
    }
}

/// Removes the control sequences with which terminals are given colours.
pub(crate) fn without_colours(line: &[u8]) -> Cow<'_, [u8]> {
    if !line.contains(&ESCAPE) {
        return Cow::Borrowed(line);
    }
    let mut parts = line.split(|byte| *byte == ESCAPE);
    let mut plain = parts.next().unwrap_or_default().to_vec();
    for part in parts {
        let sequence = part.strip_prefix(b"[").unwrap_or_default();
        let end = sequence.iter().position(u8::is_ascii_alphabetic);
        plain.extend_from_slice(end.map_or(part, |end| &sequence[end + 1..]));
    }
    Cow::Owned(plain)
}

/// Whether `line` contains `text`.
pub(super) fn contains(line: &[u8], text: &[u8]) -> bool {
    !text.is_empty() && line.windows(text.len()).any(|part| part == text)
}

/// Parses the timestamp at the start of a line.
pub(super) fn time_of(line: &[u8]) -> Option<Timestamp> {
    let end = line.iter().position(|byte| *byte == b' ')?;
    rfc3339(std::str::from_utf8(&line[..end]).ok()?)
}

/// Parses a timestamp given as RFC 3339 text or as seconds since the Unix epoch.
pub(super) fn time_in_json(value: &serde_json::Value) -> Option<Timestamp> {
    match value {
        serde_json::Value::String(text) => rfc3339(text),
        other => other.as_f64().filter(|seconds| *seconds >= 0.0).map(seconds),
    }
}

/// Converts seconds since the Unix epoch to a timestamp.
pub(super) fn seconds(seconds: f64) -> Timestamp {
    Timestamp((seconds * 1000.0) as u64)
}

fn rfc3339(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok().map(Timestamp)
}
